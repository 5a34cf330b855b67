"""Convert between records and the fields of the produce form."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import msgspec

from kbroker.client.decoding import plain
from kbroker.client.decoding.automatic import is_text
from kbroker.client.decoding.decoded import Decoded, Form, Origin
from kbroker.client.decoding.frames import FRAME_BYTES, in_header
from kbroker.client.decoding.names import PLAIN_FORMATS
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.protocol.record import Record, name_bytes

# URL encoding can triple a record's size, and the form is limited to 4 MiB.
EDITED_BYTES_MAX = 1 << 20
# Indentation can grow quadratically with nesting, so JSON with more objects and arrays than this is not indented.
INDENTED_BRACKETS_MAX = 500

Header = tuple[str, bytes | None]


class Draft:
    """A stored record, converted to form fields for editing.

    A binary number is shown as text, and is encoded in the same binary format again. A key or value that a browser
    would alter is shown as hex. Headers that a browser would alter are not shown, but stored in `kept`. A key or value
    that is decoded with a schema is shown as JSON with the schema's name. `decoder` may raise NotFetched.
    """

    def __init__(self, record: Record, decoder: RecordDecoder) -> None:
        self._record = record
        key, value = record.key or b"", record.value or b""
        if len(key) + len(value) + sum(len(data or b"") for _, data in record.headers) > EDITED_BYTES_MAX:
            raise ClientError(
                f"records larger than {EDITED_BYTES_MAX >> 20} MiB cannot be edited here. Download the "
                "record, and send it with `kbroker produce TOPIC FILE`"
            )
        decoded_key, decoded = decoder.key(record), decoder.value(record)
        key_schema, value_schema = _schema_of(decoded_key), _schema_of(decoded)
        # The types and meanings that an edited key and value must keep, even if another schema is entered.
        self.origins = {
            part: Origin(each.schema_id, each.type_name, each.fingerprint)
            for part, each in (("key", decoded_key), ("value", decoded))
            if each and _schema_of(each)
        }
        if key_schema:
            key = _json_of(decoded_key, indent=-1)
        # Confluent's magic byte and schema id, if the value is plain JSON after that prefix
        self.frame = b""
        if value_schema:
            value = _json_of(decoded, indent=2)
        elif (
            decoded
            and decoded.is_framed
            and decoded.form is Form.JSON
            and value[:1] == b"\0"
            and _is_editable(value[FRAME_BYTES:])
        ):
            self.frame, value = value[:FRAME_BYTES], value[FRAME_BYTES:]
        self.kept = [header for header in record.headers if not _is_a_line(header)]
        lines = [f"{each[0]}={(each[1] or b'').decode()}" for each in record.headers if _is_a_line(each)]
        key_as = "text" if _is_editable(key) and b"\n" not in key else "hex"
        value_as = "null" if record.value is None else "text" if _is_editable(value) else "hex"
        self.fields = {
            "key": key.decode() if key_as == "text" else key.hex(" "),
            "key_as": key_as,
            "value": value.decode() if value_as == "text" else value.hex(" "),
            "value_as": value_as,
            "headers": "\n".join(lines),
            "keep": "1",
            "key_schema": key_schema,
            "value_schema": value_schema,
        }
        for part, each in (("key", decoder.key(record)), ("value", decoded)):
            if each and (format := plain.format_among(each.steps)):
                self.fields |= {part: each.text, f"{part}_as": format}

    def edited(self, fields: Mapping[str, str], now_ms: int) -> tuple[Record, dict[str, str]]:
        """Return the record from the submitted form, and the schemas with which its key and value must still be encoded."""
        record, schemas = record_in(fields, now_ms), schemas_in(fields)

        def is_same(*names: str) -> bool:
            return all(fields.get(name, "") == self.fields[name] for name in names)

        headers = (*record.headers, *(self.kept if fields.get("keep") else ()))
        record = record._replace(headers=self._record.headers if is_same("headers", "keep") else headers)
        if (
            record.value is not None
            and fields.get("value_as") not in PLAIN_FORMATS
            and "value" not in schemas
        ):
            record = record._replace(value=self.frame + record.value)
        if is_same("key", "key_as", "key_schema") and self._has_frame(record, "key"):
            record = record._replace(key=self._record.key)
            schemas.pop("key", None)
        if is_same("value", "value_as", "value_schema") and self._has_frame(record, "value"):
            record = record._replace(value=self._record.value)
            schemas.pop("value", None)
        return record, schemas

    def _has_frame(self, record: Record, part: str) -> bool:
        """Return whether the stored "key" or "value" (`part`) can be reused.

        False if its schema id header was dropped or changed.
        """
        return not self.fields[f"{part}_schema"] or in_header(record, part) == in_header(self._record, part)


def schemas_in(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the schema names entered for "key" and "value". A schema is ignored unless the part's format is text."""
    names = {part: fields.get(f"{part}_schema", "").strip() for part in ("key", "value")}
    return {part: name for part, name in names.items() if name and fields.get(f"{part}_as", "text") == "text"}


def record_in(fields: Mapping[str, str], now_ms: int) -> Record:
    """Build a record from the form's fields, without applying any schema."""

    def data(field: str) -> bytes:
        text, format = fields.get(field, ""), fields.get(f"{field}_as", "text")
        if format == "hex":
            return bytes_of_hex(text, f"the {field}")
        # An empty key field means a null key, so it is not parsed as a number.
        is_plain = format in PLAIN_FORMATS and (text or field == "value")
        return plain.bytes_of(text, format, field) if is_plain else text.encode()

    headers = []
    for line in filter(str.strip, fields.get("headers", "").split("\n")):
        name, equals, text = line.partition("=")
        if not equals:
            raise ClientError(
                f"the header {line!r} is not NAME=VALUE. Enter one header per line, as in source=web"
            )
        # Spaces around the sign, as in `trace = abc`, are layout. Otherwise the value is exact, so that editing keeps it.
        headers.append((name.strip(), (text.lstrip() if name[-1:].isspace() else text).encode()))
    is_tombstone = fields.get("value_as") == "null"
    if is_tombstone and fields.get("value"):
        raise ClientError(
            "a tombstone cannot have a value. Clear the value, or change its format to text to send a "
            "regular record"
        )
    value = None if is_tombstone else data("value")
    return Record(0, now_ms, data("key") or None, value, tuple(headers))


def bytes_of_hex(text: str, what: str) -> bytes:
    """Parse hexadecimal input. `what` names the field in the error message."""
    try:
        return bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError:
        raise ClientError(f"{what} is not hex. Use two digits for each byte, as in 00 ff 1a") from None


def _schema_of(decoded: Decoded | None) -> str:
    """Return the name of the schema that can re-encode a decoded key or value without loss, or "" if there is none."""
    is_whole = decoded and not decoded.reason and len(decoded.data) <= EDITED_BYTES_MAX
    return decoded.schema_name if decoded and is_whole and "gzip" not in decoded.steps else ""


def _json_of(decoded: Decoded | None, *, indent: int) -> bytes:
    assert decoded is not None
    data = decoded.data
    if data.count(b"{") + data.count(b"[") <= INDENTED_BRACKETS_MAX or indent < 0:
        with suppress(msgspec.DecodeError, RecursionError):
            data = msgspec.json.format(data, indent=indent)
    return data.replace(b"\r", b"")


def _is_editable(data: bytes) -> bool:
    return is_text(data) and b"\r" not in data and b"\0" not in data


def _is_a_line(header: Header) -> bool:
    name, data = header
    line = name_bytes(name) + b"=" + (data or b"")
    return (
        data is not None
        and name == name.strip()
        and "=" not in name
        and _is_editable(line)
        and b"\n" not in line
    )

"""Converts JSON lines to records for `produce --input json`. `json_fields` declares the fields of a line.

A line from `kbroker consume` may have a decoded key or value. Such a line is copied exactly or refused: a part that was
decoded with a schema keeps its type and value, and any other part keeps its bytes.
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as NotBase64
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, cast

import msgspec

from kbroker import nesting
from kbroker.cli.records import kcat_lines
from kbroker.cli.records.json_fields import Line, Texts, why_not
from kbroker.cli.records.key_checks import KeyChecks
from kbroker.cli.records.old_records import LIKE_SECONDS, OldRecords
from kbroker.cli.records.sources import Encoder, now_ms, send_records
from kbroker.client.decoding import plain
from kbroker.client.decoding.decoded import SCHEMA_STEP, Origin
from kbroker.client.decoding.frames import with_schemas
from kbroker.client.decoding.names import PLAIN_FORMATS
from kbroker.client.errors import BadLine, NotEncodable
from kbroker.client.producing.producer import Producer
from kbroker.protocol.record import binary_name
from kbroker.protocol.records import Headers, Record

if TYPE_CHECKING:
    from kbroker.client.schemas.encoding import Encoder as SchemaEncoder

_UNDECODED: Final = Line()
_decode_string: Final = msgspec.json.Decoder(str).decode
_RAW_COPY = "Run consume without --schema-registry, --key-as and --value-as to copy the original bytes"


class JsonSource:
    """Sends each JSON line as a record. Accepts the output of `consume --output json` and of `kcat -J`."""

    def __init__(
        self,
        producer: Producer,
        checks: KeyChecks,
        headers: Headers,
        partition: int | None,
        old_records: OldRecords,
        *,
        repartition: bool = False,
        encoders: Sequence[Encoder] = (),
    ) -> None:
        """With `repartition`, the `partition` field of each line is ignored."""
        self._repartition, self._encoders = repartition, {each.part: each for each in encoders}
        self._producer, self._headers, self._partition = producer, tuple(headers), partition
        self._checks, self._old_records = checks, old_records
        self._decode = msgspec.json.Decoder(Line).decode
        self.notice = ""  # a warning about the input, which is shown to the user

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send each line to the partition that it specifies, or else to the partition for its key."""
        now = now_ms()
        numbered = await with_schemas(
            lambda: [
                (number, *self._read(line, number, now))
                for number, line in enumerate(lines, first)
                if line.strip()
            ]
        )
        admitted = await self._old_records.admit([record.timestamp for _, record, _ in numbered], now)
        await send_records(self._producer, numbered[:admitted], self._checks)
        if admitted < len(numbered):
            number, record, _ = numbered[admitted]
            raise self._old_records.refusal(number, record.timestamp, now)

    def _read(self, text: bytes, number: int, now: int) -> tuple[Record, int | None]:
        try:
            (key, value, headers, timestamp, partition), line = self._fields(nesting.checked(text), number)
        except RecursionError:
            raise BadLine(
                number, f"is nested deeper than {nesting.LEVELS_MAX} levels. Pass the value as a string"
            ) from None
        except (msgspec.DecodeError, NotBase64, TextAndBase64, UnicodeError, kcat_lines.NotStored) as error:
            raise BadLine(number, f"is not a valid JSON record: {why_not(text, error)}") from None
        if timestamp is None:
            timestamp = now
        if timestamp in LIKE_SECONDS and not self.notice:
            self.notice = (
                f"line {number}: timestamp {timestamp} is in the 1970s. Timestamps are in milliseconds, not "
                "seconds"
            )
        if self._repartition or self._partition is not None:
            partition = self._partition
        record = Record(-1, timestamp, key, value, self._headers + tuple(headers))
        if self._encoders or line.key_format or line.value_format:
            record = self._rebuilt(self._rebuilt(record, "key", line, number), "value", line, number)
        return record, partition

    def _fields(self, text: bytes, number: int) -> tuple[kcat_lines.Fields, Line]:
        try:
            line = self._decode(text)
        except msgspec.ValidationError:
            if not kcat_lines.is_of_kcat(text):
                raise
            if not self.notice and not kcat_lines.is_utf8(text):
                self.notice = f"line {number} is not valid UTF-8, so its bytes are sent unchanged"
            return kcat_lines.read(text), _UNDECODED
        headers = [(name, None if each is None else each.encode()) for name, each in pairs(line.headers)]
        headers += [(name, decoded(each)) for name, each in pairs(line.headers_base64)]
        for name, each in line.binary_headers:
            headers.append((binary_name(b64decode(name, validate=True)), decoded(each)))
        key, value = (
            bytes_of(line.key, line.key_base64, "key"),
            bytes_of(line.value, line.value_base64, "value"),
        )
        return (key, value, headers, line.timestamp, line.partition), line

    def _rebuilt(self, record: Record, part: str, line: Line, number: int) -> Record:
        """Return the record with the bytes of its "key" or "value" (`part`) in place of the line's text."""
        text, encoder = getattr(record, part), self._encoders.get(part)
        formats, decoded_as = getattr(line, f"{part}_format"), getattr(line, f"{part}_type")
        if text is None:
            return record
        if incomplete := getattr(line, f"{part}_incomplete"):
            raise BadLine(
                number,
                f"has a {part} that kbroker consume could not print completely, because {incomplete}. {_RAW_COPY}. "
                f"To accept the loss, remove the field {part}_incomplete",
            )
        if formats:
            format = _format_of(part, formats, encoder, number)
            encoder = plain.PlainEncoder(part, format) if format in PLAIN_FORMATS else encoder
        try:
            if encoder is None or isinstance(encoder, plain.PlainEncoder):
                return record if encoder is None else encoder.encoded(record)
            to_convert = (
                f"Specify a schema with that type, or remove the field {part}_type to convert the {part}"
            )
            origin = None
            if decoded_as and (fingerprint := getattr(line, f"{part}_fingerprint")):
                origin = Origin(
                    formats[0].removeprefix(SCHEMA_STEP) if formats else "", decoded_as, fingerprint
                )
            to_accept = f"To encode the JSON as it is, remove the field {part}_fingerprint"
            return cast("SchemaEncoder", encoder).encoded(record, decoded_as, to_convert, origin, to_accept)
        except NotEncodable as error:
            raise BadLine(number, error.words) from None


def _format_of(part: str, formats: Sequence[str], encoder: Encoder | None, number: int) -> str:
    """Return the format that reverses the decoding steps `formats`: "text", "schema" or one of `PLAIN_FORMATS`.

    Raises BadLine if there is none, or if `encoder` would write another format.
    """
    *steps, form = formats
    has_schema = bool(steps) and steps[0].startswith(SCHEMA_STEP)
    if form == "hex" and (has_schema or not steps):
        format = "hex"
    else:
        format = "schema" if has_schema else plain.format_among(steps) or ("" if steps else "text")
    chosen = encoder and (encoder.format if isinstance(encoder, plain.PlainEncoder) else "schema")
    if format and (format == chosen or (chosen is None and format != "schema")):
        return format
    convert = f"To convert the {part}, remove the field {part}_format"
    if not format:
        words = (
            f"that was decoded from {steps[0]}, which kbroker produce cannot write. Run consume with --{part}-as hex "
            f"to copy the original bytes. {convert}"
        )
    elif format == "schema":
        words = (
            f"that was decoded by kbroker consume. Pass --{part}-schema SCHEMA, or run consume with --{part}-as hex "
            "to copy the original bytes"
        )
    elif chosen == "schema":
        words = (
            f"that kbroker consume printed as {steps[0] if steps and not has_schema else form}, without a schema. "
            f"Omit --{part}-schema to copy its bytes. {convert}"
        )
    else:
        words = f"in the format {format}, not {chosen}. Omit --{part}-as to copy its bytes. {convert}"
    raise BadLine(number, f"has a {part} {words}")


class TextAndBase64(ValueError):
    """A line specifies its key or value twice, both as text and as base64."""


def bytes_of(raw: msgspec.Raw, base64: str | None, name: str) -> bytes | None:
    """Return the bytes of the key or value, from the JSON field `name` or from its base64 counterpart.

    A string is encoded as UTF-8, null becomes None, and any other JSON value is returned as its JSON text.
    """
    text = bytes(raw)
    if base64 is not None:
        if text != b"null":
            raise TextAndBase64(f"it has both {name} and {name}_base64. Remove one of them")
        return decoded(base64)
    if text == b"null":
        return None
    if text[:1] == b'"':
        return _decode_string(text).encode()
    text.decode()  # raises UnicodeError if the JSON text is not valid UTF-8
    return text


def pairs(texts: Texts) -> list[tuple[str, str | None]]:
    """Return headers as (name, value) pairs. They are given as an object, or as a list if names repeat."""
    return list(texts.items()) if isinstance(texts, dict) else texts


def decoded(base64: str | None) -> bytes | None:
    """Decode a base64 string. Raises NotBase64 if it is invalid."""
    return None if base64 is None else b64decode(base64, validate=True)

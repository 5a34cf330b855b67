"""Lines of JSON to records: what a line may hold, and what helps where it holds something else. Knows no terminal."""

from __future__ import annotations

import re
from base64 import b64decode
from binascii import Error as NotBase64
from collections.abc import Sequence
from typing import Annotated

import msgspec

from kbroker import nesting
from kbroker.cli.output import did_you_mean
from kbroker.cli.records import kcat_lines
from kbroker.cli.records.sources import Encoder, encoded, now_ms, send_records
from kbroker.client.decoding import plain
from kbroker.client.errors import BadLine, NotEncodable
from kbroker.client.producer import Producer
from kbroker.protocol.records import Headers, Record

# Milliseconds that are rather seconds: as such they are between 1973 and 5138, as what they are before April 1973.
# They are sent as they stand, since a copy of records must have the same times.
LIKE_SECONDS = range(10**8, 10**11)

Texts = dict[str, str | None] | list[tuple[str, str | None]]


class Line(msgspec.Struct, forbid_unknown_fields=True):
    """A record as a line of JSON. What is not a string in `value` or `key` is sent as JSON text.

    A name that is none of these is refused: of a mistyped `value` a record without one would be made, a tombstone.
    """

    value: msgspec.Raw = msgspec.Raw(b"null")
    key: msgspec.Raw = msgspec.Raw(b"null")
    value_base64: str | None = None
    key_base64: str | None = None
    headers: Texts = msgspec.field(default_factory=dict)
    headers_base64: Texts = msgspec.field(default_factory=dict)
    partition: int | None = None
    timestamp: Annotated[int, msgspec.Meta(ge=-1, le=(1 << 63) - 1)] | None = (
        None  # -1: none, as Kafka has it
    )
    # `consume` writes them; where a record goes does not depend on them
    topic: msgspec.Raw = msgspec.Raw(b"null")
    offset: msgspec.Raw = msgspec.Raw(b"null")


class DecodedLine(Line):
    """A line that `consume` has decoded. Its texts become bytes again, by a schema or by a plain format."""

    key_format: list[str] = msgspec.field(default_factory=list)
    value_format: list[str] = msgspec.field(default_factory=list)


# Other programs' names for a field.
ELSEWHERE = {
    **dict.fromkeys(("payload", "message", "data", "body"), "value"),
    **dict.fromkeys(("ts", "time"), "timestamp"),
}


class JsonSource:
    """Each line is an object; `consume --output json` writes the same. Lines of `kcat -J` are read too."""

    def __init__(
        self,
        producer: Producer,
        headers: Headers,
        partition: int | None,
        *,
        repartition: bool = False,
        encoders: Sequence[Encoder] = (),
    ) -> None:
        """With `repartition` the partitions that lines name do not count."""
        self._repartition, self._encoders = repartition, encoders
        self._producer, self._headers, self._partition = producer, tuple(headers), partition
        self._decode = msgspec.json.Decoder(DecodedLine if encoders else Line).decode
        self.notice = ""  # what the user may not expect of what was sent

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send lines, each to the partition it names, else its key's."""
        now = now_ms()
        await send_records(
            self._producer,
            (
                (number, *self._read(line, number, now))
                for number, line in enumerate(lines, first)
                if line.strip()
            ),
        )

    def _read(self, text: bytes, number: int, now: int) -> tuple[Record, int | None]:
        try:
            key, value, headers, timestamp, partition = self._fields(nesting.checked(text), number)
        except RecursionError:
            raise BadLine(
                number, f"is nested deeper than {nesting.LEVELS_MAX} levels: give the value as a string"
            ) from None
        except (msgspec.DecodeError, NotBase64, TextAndBase64, UnicodeError, kcat_lines.NotStored) as error:
            raise BadLine(number, f"is not a record in JSON: {why_not(text, error)}") from None
        if timestamp is None:
            timestamp = now
        if timestamp in LIKE_SECONDS and not self.notice:
            self.notice = (
                f"line {number}: timestamp {timestamp} is in the 1970s: it counts milliseconds, not seconds"
            )
        if self._repartition or self._partition is not None:
            partition = self._partition
        record = Record(-1, timestamp, key, value, (*self._headers, *headers))
        return encoded(record, number, self._encoders), partition

    def _fields(self, text: bytes, number: int) -> kcat_lines.Fields:
        try:
            line = self._decode(text)
        except msgspec.ValidationError:
            if not kcat_lines.is_of_kcat(text):
                raise
            if not self.notice and not kcat_lines.is_utf8(text):
                self.notice = f"line {number} is not in UTF-8: its bytes are sent as they are"
            return kcat_lines.read(text)
        headers = [(name, None if each is None else each.encode()) for name, each in pairs(line.headers)]
        headers += [(name, decoded(each)) for name, each in pairs(line.headers_base64)]
        key, value = (
            bytes_of(line.key, line.key_base64, "key"),
            bytes_of(line.value, line.value_base64, "value"),
        )
        if isinstance(line, DecodedLine):
            key = self._restored("key", key, line.key_format, number)
            value = self._restored("value", value, line.value_format, number)
        return key, value, headers, line.timestamp, line.partition

    def _restored(self, part: str, text: bytes | None, formats: list[str], number: int) -> bytes | None:
        """Return a part for its encoder, or without one its stored bytes. Refuse a text that does not give them."""
        has_encoder = any(encoder.part == part for encoder in self._encoders)
        if text is None or ("hex" not in formats and (has_encoder or not formats[1:])):
            return text
        if has_encoder:
            raise BadLine(
                number,
                f"has a {part} that consume has printed as hex: leave --{part}-schema and --{part}-as out, "
                "so that its bytes are copied",
            )
        format = "hex" if formats[-1] == "hex" and "gzip" not in formats else plain.format_among(formats[:-1])
        if format is None:
            raise BadLine(
                number,
                f"has a {part} that consume has decoded: give --{part}-schema SCHEMA, or copy its bytes by giving "
                f"consume --{part}-as hex",
            )
        try:
            return plain.bytes_of(text.decode(errors="replace"), format, part)
        except NotEncodable as error:
            raise BadLine(number, error.words) from None


def why_not(text: bytes, error: Exception) -> str:
    """Return why a line is not a record in JSON, and how to correct it."""
    if isinstance(error, kcat_lines.NotStored):
        return str(error)
    try:
        text.decode()
    except UnicodeDecodeError as wrong:
        byte = f"0x{text[wrong.start]:02x}"
        return f"it is not in UTF-8 (byte {byte}; Latin-1 or Windows-1252?): save the file as UTF-8"
    text = text.strip()
    if text.startswith(b"["):
        return "an array begins here; `jq -c '.[]' FILE` writes each of its objects in one line"
    if not text.startswith(b"{"):
        return 'it is no object, as in {"value": "x"}; where lines are values, leave out --input json'
    unknown = re.fullmatch(r"Object contains unknown field `(.*)`", str(error), re.DOTALL)
    if unknown is not None:
        if unknown[1] == "tstype":
            return (
                'a line of kcat -J needs its payload, and no value beside it; a tombstone has "payload": null'
            )
        if b'"tstype"' in text:
            return f"kcat -J writes no field {unknown[1]!r}: leave it out"
        if unknown[1] in ("key_format", "value_format"):
            return (
                f"its {unknown[1]} says that consume has decoded it: give --value-schema or --key-as to encode it again, "
                "or copy the bytes by consume without --schema-registry, --key-as and --value-as"
            )
        if unknown[1] in ELSEWHERE:
            return f"there is no field {unknown[1]!r}: it is called {ELSEWHERE[unknown[1]]} here"
        names = Line.__struct_fields__
        near = did_you_mean(unknown[1], names, otherwise=", ".join(names))
        return f"there is no field {unknown[1]!r}{near}"
    if isinstance(error, NotBase64):
        return f"what stands in a field of base64 is none ({error})"
    if re.search(rb"[:,\[]\s*-?(NaN|Infinity)\b", text):
        return "JSON has no NaN and no Infinity: write null, or a string"
    if "$.headers" in str(error):
        return 'a header is a name and a string, as in {"headers": {"name": "1"}}, or [["name", "1"]]'
    if "truncated" in str(error) and _is_json(text):
        return r"half a character stands in a string: an escape such as \ud83d needs its other half behind it"
    if "truncated" in str(error):
        return "the object goes on in the next line; `jq -c . FILE` writes each in one line"
    if "trailing characters" in str(error):
        if text.endswith(b","):
            return "a comma stands behind the object: leave it out"
        return "more stands behind the object; `jq -c . FILE` writes each in a line of its own"
    if "$.timestamp" in str(error) or "$.ts`" in str(error):
        return "timestamp is a number of milliseconds since 1970, without a fraction"
    if re.match(rb"\{\s*('|\xe2\x80\x9c)", text):
        return 'names and texts stand in straight double quotes, as in {"value": "x"}'
    return str(error)


def _is_json(text: bytes) -> bool:
    """Whether a parser that takes halves of characters reads it."""
    import json

    try:
        json.loads(text)
    except ValueError:
        return False
    return True


class TextAndBase64(ValueError):
    """A line gives a key or a value as text and as base64: which one is meant is not known."""


def bytes_of(raw: msgspec.Raw, base64: str | None, name: str) -> bytes | None:
    """A key or value: text, null, base64, or any JSON as it stands. `name` is the field's."""
    text = bytes(raw)
    if base64 is not None:
        if text != b"null":
            raise TextAndBase64(f"it has {name} and {name}_base64: leave one out")
        return decoded(base64)
    if text == b"null":
        return None
    if text[:1] == b'"':
        return msgspec.json.decode(text, type=str).encode()
    text.decode()  # UnicodeError where it is no JSON after all
    return text


def pairs(texts: Texts) -> list[tuple[str, str | None]]:
    """Names and texts of an object, or of a list where names come twice."""
    return list(texts.items()) if isinstance(texts, dict) else texts


def decoded(base64: str | None) -> bytes | None:
    """Bytes of their base64. NotBase64 where it is not."""
    return None if base64 is None else b64decode(base64, validate=True)

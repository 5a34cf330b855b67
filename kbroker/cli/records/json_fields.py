"""The fields of a line of `produce --input json`, and the explanation of why a line is invalid."""

from __future__ import annotations

import re
from binascii import Error as NotBase64
from typing import Annotated

import msgspec

from kbroker.cli.records import kcat_lines
from kbroker.cli.terminal.output import did_you_mean

Texts = dict[str, str | None] | list[tuple[str, str | None]]


class Line(msgspec.Struct, forbid_unknown_fields=True):
    """A record as a line of JSON. A `value` or `key` that is neither a string nor null is sent as JSON text.

    Unknown fields are rejected, because a misspelled `value` would otherwise produce a tombstone.
    """

    value: msgspec.Raw = msgspec.Raw(b"null")
    key: msgspec.Raw = msgspec.Raw(b"null")
    value_base64: str | None = None
    key_base64: str | None = None
    headers: Texts = msgspec.field(default_factory=dict)
    headers_base64: Texts = msgspec.field(default_factory=dict)
    binary_headers: tuple[tuple[str, str | None], ...] = ()  # both the names and the values are in base64
    partition: int | None = None
    # As in Kafka, -1 means that the record has no timestamp.
    timestamp: Annotated[int, msgspec.Meta(ge=-1, le=(1 << 63) - 1)] | None = None
    # `topic` and `offset` are accepted because `consume` writes them, but they are ignored.
    topic: msgspec.Raw = msgspec.Raw(b"null")
    offset: msgspec.Raw = msgspec.Raw(b"null")
    # For a decoded key or value, `consume` adds the decoding steps, the name of the type within the schema, that
    # type's fingerprint, and the reason if the text does not represent all of the data.
    key_format: tuple[str, ...] = ()
    value_format: tuple[str, ...] = ()
    key_type: str = ""
    value_type: str = ""
    key_fingerprint: str = ""
    value_fingerprint: str = ""
    key_incomplete: str = ""
    value_incomplete: str = ""


# The suffixes of the fields that people do not write.
_DESCRIPTIONS = ("_format", "_type", "_fingerprint", "_incomplete")

# Field names that other tools use, mapped to the name that the error message suggests instead.
ELSEWHERE = {
    **dict.fromkeys(("payload", "message", "data", "body"), "value"),
    **dict.fromkeys(("ts", "time"), "timestamp"),
}


def why_not(text: bytes, error: Exception) -> str:
    """Return why a line is not a record in JSON, and how to correct it."""
    if isinstance(error, kcat_lines.NotStored):
        return str(error)
    try:
        text.decode()
    except UnicodeDecodeError as wrong:
        byte = f"0x{text[wrong.start]:02x}"
        return (
            f"it is not valid UTF-8 (byte {byte}), and may be Latin-1 or Windows-1252. Save the file as UTF-8"
        )
    text = text.strip()
    if text.startswith(b"["):
        return "it starts an array. To put each object on its own line, run `jq -c '.[]' FILE`"
    if not text.startswith(b"{"):
        return 'expected an object such as {"value": "x"}. If each line is a plain value, omit --input json'
    unknown = re.fullmatch(r"Object contains unknown field `(.*)`", str(error), re.DOTALL)
    if unknown is not None:
        if unknown[1] == "tstype":
            return (
                "a line from kcat -J must have a payload field and no value field. For a tombstone, use "
                '"payload": null'
            )
        if b'"tstype"' in text:
            return f"the kcat -J format has no field {unknown[1]!r}. Remove the field"
        if unknown[1] in Line.__struct_fields__:  # only kcat's format does not have such a field
            return (
                f"a line with a payload field is read as output of kcat -J, which has no field {unknown[1]!r}. "
                'Rename payload to value, as in {"value": "x", "timestamp": 1795522981822}'
            )
        if unknown[1] in ELSEWHERE:
            return f"there is no field {unknown[1]!r}. Use {ELSEWHERE[unknown[1]]} instead"
        names = [each for each in Line.__struct_fields__ if not each.endswith(_DESCRIPTIONS)]
        near = did_you_mean(unknown[1], names, otherwise=", ".join(names))
        return f"there is no field {unknown[1]!r}{near}"
    if isinstance(error, NotBase64):
        return f"a base64 field contains invalid base64 ({error})"
    if re.search(rb"[:,\[]\s*-?(NaN|Infinity)\b", text):
        return "JSON does not support NaN or Infinity. Use null or a string"
    if "$.headers" in str(error):
        return (
            'each header must have a name and a string value, as in {"headers": {"name": "1"}}, or '
            '[["name", "1"]]'
        )
    if "truncated" in str(error) and _is_json(text):
        return (
            "a string contains an unpaired surrogate. An escape such as \\ud83d must be followed by the "
            "second half of its pair"
        )
    if "truncated" in str(error):
        return "the object continues on the next line. To put each object on one line, run `jq -c . FILE`"
    if "trailing characters" in str(error):
        if text.endswith(b","):
            return "the object is followed by a comma. Remove the comma"
        return "there is extra text after the object. To put each object on its own line, run `jq -c . FILE`"
    if "$.timestamp" in str(error) or "$.ts`" in str(error):
        return "timestamp must be a whole number of milliseconds since 1970"
    if re.match(rb"\{\s*('|\xe2\x80\x9c)", text):
        return 'names and strings must be in straight double quotes, as in {"value": "x"}'
    return str(error)


def _is_json(text: bytes) -> bool:
    """Return whether the standard library can parse `text`. Unlike msgspec, it accepts unpaired surrogates."""
    import json

    try:
        json.loads(text)
    except ValueError:
        return False
    return True

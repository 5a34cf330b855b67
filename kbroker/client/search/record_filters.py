"""Filters records by text, key, header or JMESPath expression.

No filter runs user-supplied code or regular expressions.

A filter evaluates records as its `RecordDecoder` displays them. `matches` returns `Unjudged` if the filter
cannot be evaluated on a record.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Protocol
from uuid import UUID

from kbroker.client.decoding import json_text
from kbroker.client.decoding.decoded import Decoded, Form, visible
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.producing.partitioners import PARTITIONERS, partition_of
from kbroker.client.search.text_matching import Needle, folded
from kbroker.client.search.verdicts import (
    Obstacle,
    SchemaMarks,
    Unjudged,
    Verdict,
    may_be_long,
    unread,
    worse,
)
from kbroker.protocol.records import Record, varint

FIELDS = ("key", "value", "headers", "partition", "offset", "timestamp")
EXAMPLE = "value.total > `100` && headers.source == 'web'"
EXPRESSION_LENGTH_MAX = 500
# The maximum number of lists, objects, to_string() and join() calls in an expression. Each of them can multiply the
# size of its input.
GROWING_PARTS_MAX = 2
# The maximum factor by which an expression's lists, objects and join() calls may enlarge a record. It is the product of
# the item counts of the lists and objects, and of each join() separator's length plus one.
GROWTH_MAX = 20
_CHAINS = ("subexpression", "index_expression", "projection", "filter_projection", "value_projection", "pipe")
_TEXT_FUNCTIONS = ("starts_with", "ends_with", "contains", "length")
_STRING_OR_SPACES = re.compile(r'("(?:[^"\\]|\\.)*+"?)|\s+')
_INTEGER = re.compile(r"-?[0-9]{1,19}")
_NAME_AFTER_A_DOT = re.compile(r"\.([^\W\d]\w*(?:-\w+)*)")


class Filter(Protocol):
    """Selects the records that a search returns."""

    def may_match(self, body: bytes) -> bool:
        """Return False if a batch's decompressed records (`body`) cannot contain a match, and need not be decoded."""

    def matches(self, partition: int, record: Record) -> Verdict:
        """Return whether a record matches, or why the filter cannot be evaluated on it."""


class ByText:
    """Matches records whose decoded key, value or headers contain a text. `only_value` searches only the value."""

    def __init__(self, text: str, decoder: RecordDecoder, *, only_value: bool = False) -> None:
        self._needle, self._decoder, self._only_value = Needle(text), decoder, only_value
        # Eight bytes that may be an integer or Avro data can hide a number, but hardly a word.
        self._is_number = _INTEGER.fullmatch(text.strip()) is not None
        parts = ["value"] if only_value else ["key", "value"]
        self._marks = SchemaMarks(decoder, parts, with_longs=self._is_number)

    def may_match(self, body: bytes) -> bool:
        """Return whether a record in this batch body may contain the text after decoding."""
        return (
            not self._decoder.goes_by_marks
            or self._needle.may_be_in_batch(body)
            or self._marks.may_be_in_batch(body)
        )

    def matches(self, partition: int, record: Record) -> Verdict:
        """Return whether the decoded record contains the text.

        Return `Unjudged` if it was not found but a part was undecodable.
        """
        needle, decoder = self._needle, self._decoder
        stored = [record.value or b""]
        if not self._only_value:
            stored.append(record.key or b"")
            for name, data in record.headers:
                stored += (name.encode(), data or b"")
        if decoder.goes_by_marks and not needle.may_be_in_parts(stored) and not self._marks.are_in(record):
            return False
        unjudged = None
        for name, part in self._parts_of(record):
            if part is None:
                continue
            if needle.is_in(part):
                return True
            if (found := unread(decoder, record, name, part)) is not None and self._is_hidden(part, found):
                unjudged = worse(unjudged, found)
        if not self._only_value and any(needle.is_in_text(name) for name, _ in record.headers):
            return True
        return False if unjudged is None else unjudged

    def _is_hidden(self, part: Decoded, found: Unjudged) -> bool:
        """Return whether a part that was not decoded completely may contain the text."""
        if found.obstacle is Obstacle.NO_REGISTRY:
            return True
        return part.form is Form.HEX and (self._is_number or not may_be_long(part))

    def _parts_of(self, record: Record) -> Iterator[tuple[str, Decoded | None]]:
        """Decode one part at a time, so that a record's parts are never in memory together."""
        yield "value", self._decoder.value(record)
        if not self._only_value:
            yield "key", self._decoder.key(record)
            yield from (("header", self._decoder.header(data)) for _, data in record.headers)


class ByKey:
    """Records with exactly this key."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def may_match(self, body: bytes) -> bool:
        """Return whether the key's bytes occur anywhere in a batch's decompressed records."""
        return self._key in body

    def matches(self, partition: int, record: Record) -> bool:
        """Tell whether the record has the key."""
        return record.key == self._key

    def usual_partitions(self, count: int) -> set[int]:
        """Return the partitions that Java's producer (murmur2) and librdkafka (CRC32) choose for the key."""
        return {partition_of(self._key, count, each) for each in PARTITIONERS}


class ByShownKey:
    """Matches records whose stored or decoded key equals a text. For example, "1003" also matches Java's binary integer."""

    def __init__(self, text: str, decoder: RecordDecoder) -> None:
        self._text, self._folded, self._decoder = text, folded(text).strip(), decoder
        self._stored = _encodings_of(text)
        self._binary = self._stored - {text.encode()}
        self._needle = Needle(text)
        # Eight bytes that may be an integer or Avro data are compared as an integer. They can hide the key only if it
        # may be Avro data of three bytes.
        self._may_be_short = not _INTEGER.fullmatch(text) or len(text) <= 2 or len(varint(int(text))) == 3
        self._marks = SchemaMarks(decoder, ["key"], with_longs=self._may_be_short)

    def may_match(self, body: bytes) -> bool:
        """Return whether a batch's decompressed records may contain a matching key."""
        return (
            not self._decoder.goes_by_marks
            or self._needle.may_be_in_batch(body)
            or any(each in body for each in self._binary)
            or self._marks.may_be_in_batch(body)
        )

    def matches(self, partition: int, record: Record) -> Verdict:
        """Return whether the record's key matches, or `Unjudged` if the key cannot be decoded.

        For a JSON key, whitespace outside strings is ignored.
        """
        if record.key in self._stored:
            return True
        decoder = self._decoder
        if (
            decoder.goes_by_marks
            and not self._needle.may_be_in_parts([record.key or b""])
            and not self._marks.are_in(record)
        ):
            return False
        key = decoder.key(record)
        if key is None:
            return False
        text = visible(key.text)
        if key.form is Form.JSON and folded(text).strip() == self._folded:
            # The comparison is case-sensitive.
            return _compact(text) == _compact(self._text)
        # A schema's string type is displayed with JSON quotes.
        if text == self._text or (key.schema_name and text == f'"{self._text}"'):
            return True
        found = unread(decoder, record, "key", key)
        return False if found is None or (may_be_long(key) and not self._may_be_short) else found


def _compact(text: str) -> str:
    return _STRING_OR_SPACES.sub(r"\1", text)


def _encodings_of(text: str) -> set[bytes]:
    """Return the bytes that common serializers produce for `text` as a string and, if valid, as an integer or a UUID."""
    found = {text.encode()}
    if re.fullmatch(r"0|-?[1-9][0-9]{0,18}", text):
        for size in (4, 8):
            with suppress(OverflowError):
                found.add(int(text).to_bytes(size, signed=True))
    if re.fullmatch(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}", text):
        found.add(UUID(text).bytes)
    return found


class ByHeader:
    """Matches records with a header `name` whose stored or decoded value equals `text`.

    If `text` is None, any value matches.
    """

    def __init__(self, name: str, text: str | None) -> None:
        self._name, self._text = name, text
        self._stored = set() if text is None else _encodings_of(text)
        # Always detect the header's format, regardless of the value's format.
        self._header = RecordDecoder().header

    def may_match(self, body: bytes) -> bool:
        """Return whether the header's name occurs anywhere in a batch's decompressed records."""
        return self._name.encode() in body

    def matches(self, partition: int, record: Record) -> bool:
        """Return whether the record has a matching header. If the header name repeats, one match is enough."""
        return any(name == self._name and self._is_wanted(data) for name, data in record.headers)

    def _is_wanted(self, data: bytes | None) -> bool:
        if self._text is None or data in self._stored:
            return True
        shown = self._header(data)
        return shown is not None and visible(shown.text) == self._text


class Combined:
    """Records that match all of several filters, or with `needs_all=False` any of them."""

    def __init__(self, filters: Sequence[Filter], *, needs_all: bool = True) -> None:
        self._filters, self._needs_all = filters, needs_all

    def may_match(self, body: bytes) -> bool:
        """Return whether a batch's decompressed records may contain a match for the combined filters."""
        return (all if self._needs_all else any)(each.may_match(body) for each in self._filters)

    def matches(self, partition: int, record: Record) -> Verdict:
        """Combine the filters' verdicts. Return `Unjudged` if the outcome depends on such a verdict."""
        unjudged = None
        for each in self._filters:
            found = each.matches(partition, record)
            if found is self._needs_all:
                continue
            if not isinstance(found, Unjudged):
                return found
            unjudged = worse(unjudged, found)
        return self._needs_all if unjudged is None else unjudged


class ByExpression:
    """Matches records for which a JMESPath expression over `FIELDS` is true. An invalid expression raises ClientError."""

    def __init__(self, text: str, decoder: RecordDecoder) -> None:
        import jmespath
        from jmespath import exceptions

        if len(text) > EXPRESSION_LENGTH_MAX:
            raise ClientError(
                f"an expression can have at most {EXPRESSION_LENGTH_MAX} characters. Shorten it"
            )
        try:
            self._expression = jmespath.compile(text)
        except (exceptions.JMESPathError, RecursionError) as error:
            at = getattr(error, "lex_position", getattr(error, "lexer_position", 0))
            raise ClientError(
                f"this is not valid JMESPath (at character {at + 1}). {_advice(text, at)}"
            ) from None
        tree = self._expression.parsed
        _check(tree)
        # Always detect the header's format, regardless of the value's format.
        self._header = RecordDecoder().header
        named = (
            FIELDS
            if any(node["type"] == "current" for node in _nodes(tree))
            else set(_fields_at_the_top(tree))
        )
        self._parts = [each for each in (("key", decoder.key), ("value", decoder.value)) if each[0] in named]
        self._decoder, self._names_headers = decoder, "headers" in named
        self._opened, self._texts = set(_opened_fields(tree)), set(_fields_used_as_text(tree))
        self._names_envelope = any(
            node["type"] == "field" and node["value"] in ("payload", "schema") for node in _nodes(tree)
        )
        self._wrong_call = (exceptions.UnknownFunctionError, exceptions.ArityError)

    def may_match(self, body: bytes) -> bool:
        """Return True, because an expression can only be evaluated on decoded records."""
        return True

    def matches(self, partition: int, record: Record) -> Verdict:
        """Evaluate the expression.

        Return `Unjudged` if the result depends on a key or value that could not be decoded as JSON.
        """
        values: dict[str, Any] = {
            "partition": partition,
            "offset": record.offset,
            "timestamp": record.timestamp,
        }
        unjudged = None
        opaque = set()  # fields whose members the expression accesses, but that are not JSON
        for name, decode in self._parts:
            if (part := decode(record)) is None:
                continue
            value = values[name] = self._parsed(name, part)
            found = unread(self._decoder, record, name, part)
            needs_registry = found is not None and found.obstacle is Obstacle.NO_REGISTRY
            is_opaque = name in self._opened and (needs_registry or isinstance(value, str))
            if is_opaque:
                opaque.add(name)
            if needs_registry or is_opaque or (isinstance(value, str) and part.form is Form.HEX):
                unjudged = worse(unjudged, _not_json(name) if found is None else found)
            elif self._names_envelope and part.steps == ("connect",):
                values[name] = _with_envelope(value, getattr(record, name))
        if self._names_headers:
            headers = ((name, self._header(data)) for name, data in record.headers)
            values["headers"] = {name: each and each.text for name, each in headers}
        is_true = self._is_true(self._expression, values)
        if unjudged is None or (is_true and not opaque):
            return is_true
        if not is_true:
            return unjudged
        try:
            return self._verdict(self._expression.parsed, values, opaque) or unjudged
        except RecursionError:
            return unjudged

    def _verdict(self, node: Any, values: dict[str, Any], opaque: set[str]) -> bool | None:
        """Evaluate logical operators with SQL's three-valued logic.

        A condition that accesses a field in `opaque` is None.
        """
        if node["type"] not in ("not_expression", "and_expression", "or_expression"):
            condition = type(self._expression)("", node)
            return self._is_true(condition, values) if opaque.isdisjoint(_opened_fields(node)) else None
        verdicts = [self._verdict(child, values, opaque) for child in node["children"]]
        if node["type"] == "not_expression":
            return None if verdicts[0] is None else not verdicts[0]
        decisive = node["type"] == "or_expression"
        return decisive if decisive in verdicts else None if None in verdicts else not decisive

    def _is_true(self, expression: Any, values: dict[str, Any]) -> bool:
        try:
            result = expression.search(values)
        except self._wrong_call as error:
            raise ClientError(f"the expression cannot be evaluated: {error}") from None
        except (ValueError, TypeError, ArithmeticError, RecursionError):
            return False
        # In JMESPath, 0 is true.
        return result is not None and result is not False and result not in ("", [], {})

    def _parsed(self, name: str, part: Decoded) -> Any:
        """Return a key or value as parsed JSON, or else as text.

        A number stays text if the expression uses it as a string.
        """
        try:
            value = json_text.parsed(part.data)
        except (ValueError, RecursionError):
            return part.data.decode(errors="replace")
        return part.data.decode() if name in self._texts and isinstance(value, int | float) else value


def _not_json(part: str) -> Unjudged:
    return Unjudged(Obstacle.OTHER_FORMAT, part, "it is not JSON")


def _with_envelope(payload: Any, stored: bytes) -> Any:
    """Merge a Kafka Connect payload with its envelope, so that both `value.x` and `value.payload.x` work."""
    try:
        return json_text.parsed(stored) | (payload if isinstance(payload, dict) else {})
    except (ValueError, RecursionError):
        return payload


def _advice(text: str, at: int) -> str:
    for name in _NAME_AFTER_A_DOT.finditer(text):
        if name.start() <= at <= name.end() and _as_name(name[1]) != name[1]:
            kind = "a dash" if "-" in name[1] else "non-ASCII letters"
            return f"Put a name with {kind} in double quotes, as in {_as_name(name[1])}"
    return f"Put numbers in backticks and strings in single quotes, as in {EXAMPLE}"


def _as_name(name: str) -> str:
    """Return a field name as a JMESPath identifier, quoted if necessary."""
    return name if name.isascii() and name.isidentifier() else json.dumps(name, ensure_ascii=False)


def _check(tree: Any) -> None:
    for name in _fields_at_the_top(tree):
        if name in ("true", "false", "null"):
            raise ClientError(f"JMESPath reads {name} as a field name. Write `{name}` in backticks")
        if name not in FIELDS:
            raise ClientError(
                f"a record has no field {name!r}, only {', '.join(FIELDS)}. Write value.{_as_name(name)} for a "
                f"field of the value, or '{name}' in single quotes for a string"
            )
    growing = sum(
        node["type"].startswith("multi_select")
        or (node["type"] == "function_expression" and node["value"] in ("to_string", "join"))
        for node in _nodes(tree)
    )
    joins = any(node["type"] == "function_expression" and _joins_by_data(node) for node in _nodes(tree))
    if growing > GROWING_PARTS_MAX or joins:
        raise ClientError(
            f"an expression can use [a, b], {{a: b}}, to_string() and join() at most {GROWING_PARTS_MAX} "
            "times in total. Also, the separator of join() must be a literal. Simplify the expression"
        )
    if math.prod(map(_width, _nodes(tree))) > GROWTH_MAX:
        raise ClientError(
            f"the lists, objects and join() calls in this expression can copy a record more than {GROWTH_MAX} "
            'times. Simplify it, or write a list of constants in backticks, as in `["a", "b"]`'
        )


def _width(node: Any) -> int:
    if node["type"].startswith("multi_select"):
        return len(node["children"])
    if node["type"] == "function_expression" and node["value"] == "join" and node["children"]:
        return 1 + len(str(node["children"][0]["value"]))
    return 1


def _joins_by_data(call: Any) -> bool:
    return call["value"] == "join" and any(each["type"] != "literal" for each in call["children"][:1])


def _nodes(node: Any) -> Iterator[Any]:
    yield node
    for child in node["children"]:
        if isinstance(child, dict):  # a slice's children are numbers, not nodes
            yield from _nodes(child)


def _opened_fields(tree: Any) -> Iterator[str]:
    """Yield the top-level fields whose members the expression accesses, such as `value` in `value.total`."""
    for node in _nodes(tree):
        if node["type"] in _CHAINS and (
            node["type"] != "pipe" or any(_fields_at_the_top(node["children"][1]))
        ):
            yield from _fields_at_the_top(node)


def _fields_used_as_text(tree: Any) -> Iterator[str]:
    """Yield the fields that the expression compares with a string literal, or passes to a string function."""
    for node in _nodes(tree):
        if node["type"] == "comparator":
            is_text = any(
                each["type"] == "literal" and isinstance(each["value"], str) for each in node["children"]
            )
        else:
            is_text = node["type"] == "function_expression" and node["value"] in _TEXT_FUNCTIONS
        if is_text:
            yield from (each["value"] for each in node["children"] if each["type"] == "field")


def _fields_at_the_top(node: Any) -> Iterator[str]:
    if node["type"] == "field":
        yield node["value"]
    elif node["type"] not in ("expref", "slice"):
        for child in node["children"][:1] if node["type"] in _CHAINS else node["children"]:
            yield from _fields_at_the_top(child)

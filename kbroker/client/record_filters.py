"""Filters of records by text, key or JMESPath expression. None runs a program or a regular expression."""

from __future__ import annotations

import json
import math
import zlib
from collections.abc import Iterator
from typing import Any

import msgspec

from kbroker.client.batches import ConsumedRecord
from kbroker.client.errors import ClientError
from kbroker.client.producer import murmur2

FIELDS = ("key", "value", "headers", "partition", "offset", "timestamp")
EXAMPLE = "value.total > `100` && headers.source == 'web'"
EXPRESSION_LENGTH_MAX = 500
# Each list, object, to_string() and join() of an expression can multiply the size of its input. More are refused.
GROWING_PARTS_MAX = 2
# The product of their widths: the items of a list or object, and the characters that join() puts between texts.
GROWTH_MAX = 20
_CHAINS = ("subexpression", "index_expression", "projection", "filter_projection", "value_projection", "pipe")


class ByText:
    """Records with a text in the key, the value or a header, in capitals or not, also with JSON's escapes."""

    def __init__(self, text: str) -> None:
        self._is_ascii = text.isascii()
        forms = {text, text.lower(), text.upper(), text.capitalize()}
        escaped = (json.dumps(form)[1:-1] for form in forms)
        self._needles = {each.lower().encode() for each in (text, *escaped)}

    def may_match(self, body: bytes) -> bool:
        """Tell whether the text is in these bytes."""
        lower = body.lower() if self._is_ascii else body.decode(errors="replace").lower().encode()
        return any(needle in lower for needle in self._needles)

    def matches(self, partition: int, record: ConsumedRecord) -> bool:
        """Tell whether the text is in a part of the record."""
        parts = [record.value, record.key]
        for name, value in record.headers:
            parts += (name.encode(), value)
        return any(part and self.may_match(part) for part in parts)


class ByKey:
    """Records with exactly this key."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def may_match(self, body: bytes) -> bool:
        """Tell whether the key is in these bytes."""
        return self._key in body

    def matches(self, partition: int, record: ConsumedRecord) -> bool:
        """Tell whether the record has the key."""
        return record.key == self._key

    def usual_partitions(self, count: int) -> set[int]:
        """Return the partitions that Java's producer (murmur2) and librdkafka (CRC32) choose for the key."""
        return {(murmur2(self._key) & 0x7FFFFFFF) % count, zlib.crc32(self._key) % count}


class ByExpression:
    """Records for which a JMESPath expression over `FIELDS` is true. ClientError says what is wrong with one."""

    def __init__(self, text: str) -> None:
        import jmespath
        from jmespath import exceptions

        if len(text) > EXPRESSION_LENGTH_MAX:
            raise ClientError(f"an expression has at most {EXPRESSION_LENGTH_MAX} characters: shorten it")
        try:
            self._expression = jmespath.compile(text)
        except (exceptions.JMESPathError, RecursionError) as error:
            at = getattr(error, "lex_position", getattr(error, "lexer_position", 0))
            raise ClientError(
                f"this is no JMESPath, from character {at + 1} on: numbers stand in backticks and texts in single "
                f"quotes, as in {EXAMPLE}"
            ) from None
        _check(self._expression.parsed)
        self._wrong_call = (exceptions.UnknownFunctionError, exceptions.ArityError)

    def may_match(self, body: bytes) -> bool:
        """Return True: only the decoded record tells."""
        return True

    def matches(self, partition: int, record: ConsumedRecord) -> bool:
        """Evaluate the expression. A record whose types do not fit it does not match."""
        headers = {name: value and value.decode(errors="replace") for name, value in record.headers}
        values = (_parsed(record.key), _parsed(record.value), headers, partition, *record[:2])
        try:
            result = self._expression.search(dict(zip(FIELDS, values, strict=True)))
        except self._wrong_call as error:
            raise ClientError(f"the expression cannot be evaluated: {error}") from None
        except (ValueError, TypeError, ArithmeticError, RecursionError):
            return False
        return result is not None and result is not False and result not in ("", [], {})  # 0 is true


def _parsed(data: bytes | None) -> Any:
    """Return the JSON in a key or value, else its text."""
    if data is None:
        return None
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return data.decode(errors="replace")


def _check(tree: Any) -> None:
    for name in _fields_at_the_top(tree):
        if name in ("true", "false", "null"):
            raise ClientError(f"JMESPath reads {name} as the name of a field: write `{name}` in backticks")
        if name not in FIELDS:
            raise ClientError(
                f"a record has no field {name!r}, only {', '.join(FIELDS)}: write value.{name} for a field of the value, "
                f"or '{name}' in single quotes for a text"
            )
    growing = sum(
        node["type"].startswith("multi_select")
        or (node["type"] == "function_expression" and node["value"] in ("to_string", "join"))
        for node in _nodes(tree)
    )
    joins = any(node["type"] == "function_expression" and _joins_by_data(node) for node in _nodes(tree))
    if growing > GROWING_PARTS_MAX or joins:
        raise ClientError(
            f"an expression has at most {GROWING_PARTS_MAX} of [a, b], {{a: b}}, to_string() and join(), and joins "
            "by a literal: simplify it"
        )
    if math.prod(map(_width, _nodes(tree))) > GROWTH_MAX:
        raise ClientError(
            f"the lists, objects and join() of this expression can copy a record more than {GROWTH_MAX} times: "
            'simplify it, or write a list of constants in backticks, as in `["a", "b"]`'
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
        if isinstance(child, dict):  # those of a slice are numbers
            yield from _nodes(child)


def _fields_at_the_top(node: Any) -> Iterator[str]:
    if node["type"] == "field":
        yield node["value"]
    elif node["type"] not in ("expref", "slice"):
        for child in node["children"][:1] if node["type"] in _CHAINS else node["children"]:
            yield from _fields_at_the_top(child)

"""Converts the JSON of a Protobuf message for another version of that message.

JSON identifies fields and enum values by name, but deserializers identify them by number. If a name has got another
number, the two disagree about the record's content, so a value that uses the name is refused.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, NamedTuple

from google.protobuf.descriptor import FieldDescriptor

from kbroker.schemas.data.codec import NotExact
from kbroker.schemas.data.conversion import NUMBERS, Rule, number_rule, refuse
from kbroker.schemas.data.protobuf_json import WELL_KNOWN, shape_of

_ANY = "google.protobuf.Any"
_MEANINGS = {
    FieldDescriptor.TYPE_STRING: "string",
    FieldDescriptor.TYPE_BYTES: "bytes",
    FieldDescriptor.TYPE_BOOL: "bool",
    FieldDescriptor.TYPE_FLOAT: "float",
    FieldDescriptor.TYPE_DOUBLE: "double",
    FieldDescriptor.TYPE_ENUM: "enum",
    FieldDescriptor.TYPE_MESSAGE: "message",
    FieldDescriptor.TYPE_GROUP: "message",
}


class _Pair(NamedTuple):
    """A field in the original message and in the target message. For a map, `old` and `new` describe its values."""

    old: Any
    new: Any
    shape: str
    rule: Rule | None
    change: str  # the difference, in words
    # The JSON values that the decoder prints if the field is not stored, and that the target must not store either.
    unset: tuple[Any, ...]


def outline_of(root: Any) -> list[object]:
    """Return everything that determines the meaning of a message's JSON."""
    outlines: dict[str, object] = {}
    pending = [root]
    while pending:
        message = pending.pop()
        if message.full_name in outlines:
            continue
        fields = sorted(_fields_of(message).items())
        outlines[message.full_name] = [
            (
                name,
                each.number,
                _type_of(each),
                shape_of(each),
                each.has_presence,
                sorted(_numbers_of(each).items()),
            )
            for name, each in fields
        ]
        pending += [each.message_type for _, each in fields if each.message_type]
        if message.full_name == _ANY:
            pending += _visible_from(root.file)
    return [*sorted(outlines.items())]


def needs_conversion(original: Any, target: Any) -> bool:
    """Return whether the target message could misread any JSON of the original message."""
    pending, seen = [(original, target)], set()
    while pending:
        old, new = messages = pending.pop()
        if messages in seen:
            continue
        seen.add(messages)
        if old.full_name == _ANY:
            return True  # only the value names the message
        for pair in _pairs_of(old, new).values():
            if pair.rule or pair.unset:
                return True
            if pair.old.message_type:
                pending.append((pair.old.message_type, pair.new.message_type))
    return False


def converted(original: Any, target: Any, value: Any, path: str = "") -> Any:
    """Return a message's parsed JSON for the target. Raises NotExact. Invalid JSON is left for the encoder to reject."""
    if not isinstance(value, dict):
        return value
    if original.full_name == _ANY:
        name = str(value.get("@type")).rpartition("/")[2]
        with suppress(KeyError):
            original, target = (each.file.pool.FindMessageTypeByName(name) for each in (original, target))
            if name == _ANY and "value" in value:
                return value | {"value": converted(original, target, value["value"], path)}
    if original.full_name in WELL_KNOWN:
        return value
    pairs, result = _pairs_of(original, target), {}
    for name, content in value.items():
        pair = pairs.get(name)
        if pair is None or content is None:
            result[name] = content
        elif content not in pair.unset or repr(content) == "-0.0":
            convert = partial(_value, pair, f"{path}{name}")
            if pair.shape == "list" and isinstance(content, list):
                result[name] = list(map(convert, content))
            elif pair.shape == "map" and isinstance(content, dict):
                result[name] = {key: convert(each) for key, each in content.items()}
            else:
                result[name] = convert(content)
    return result


def _value(pair: _Pair, path: str, value: Any) -> Any:
    if pair.rule is None:
        inner = pair.old.message_type
        return converted(inner, pair.new.message_type, value, f"{path}.") if inner else value
    try:
        value = pair.rule(value)
    except (ValueError, OverflowError):
        raise NotExact(path, pair.change) from None
    if isinstance(value, Decimal):
        return int(value) if _meaning_of(pair.new) == "integer" and value % 1 == 0 else float(value)
    return value


@lru_cache(maxsize=512)  # bounded, because each entry keeps two descriptor pools in memory
def _pairs_of(original: Any, target: Any) -> dict[str, _Pair]:
    """Return the fields that two messages share, by each name that JSON may use."""
    targets = {each.json_name: each for each in target.fields}
    targets, pairs = _fields_of(target) | targets, {}
    for name, old in _fields_of(original).items():
        if (new := targets.get(name)) is not None:
            pairs[name] = _pair(old, new)
            pairs.setdefault(old.json_name, pairs[name])
    return pairs


def _pair(old: Any, new: Any) -> _Pair:
    shape, change = shape_of(old), f"from {_type_of(old)} to {_type_of(new)}"
    defaults = () if old.has_presence else _defaults_of(old)
    if old.number != new.number:
        return _Pair(old, new, shape, refuse, f"its number from {old.number} to {new.number}", defaults)
    if shape != shape_of(new):
        return _Pair(old, new, shape, refuse, "between a single value, a list and a map", defaults)
    if shape == "map":
        (old_key, old), (new_key, new) = old.message_type.fields, new.message_type.fields
        if _meaning_of(old_key) != _meaning_of(new_key):
            return _Pair(old, new, shape, refuse, "the type of its keys", defaults)
        change = f"from {_type_of(old)} to {_type_of(new)}"
    if old.enum_type and new.enum_type:
        change = f"the numbers of {_type_of(new)}"
    rule = _rule_of(old, new)
    return _Pair(
        old, new, shape, rule, change, defaults if rule or (shape == "one" and new.has_presence) else ()
    )


def _rule_of(original: Any, target: Any) -> Rule | None:
    old, new = _meaning_of(original), _meaning_of(target)
    if old in NUMBERS and new in NUMBERS:
        return number_rule(old, new)
    if old == new == "enum":
        before, after = _numbers_of(original), _numbers_of(target)
        moved = [name for name, number in before.items() if after.get(name, number) != number]
        return (lambda value: refuse(value) if value in moved else value) if moved else None
    if old == new or (old, new) == ("integer", "enum"):
        return None
    if (old, new) == ("string", "bytes"):
        return lambda text: b64encode(text.encode()).decode() if isinstance(text, str) else text
    if (old, new) == ("bytes", "string"):
        return lambda text: b64decode(text, validate=True).decode() if isinstance(text, str) else text
    return refuse


def _defaults_of(field: Any) -> tuple[Any, ...]:
    if shape_of(field) != "one":
        return [], {}
    if field.enum_type:
        return tuple(name for name, number in _numbers_of(field).items() if number == 0)
    return ("",) if _meaning_of(field) in ("string", "bytes") else (0,)


def _meaning_of(field: Any) -> str:
    if field.message_type and field.message_type.full_name in WELL_KNOWN:
        return str(field.message_type.full_name)
    return _MEANINGS.get(field.type, "integer")


def _type_of(field: Any) -> str:
    named = field.message_type or field.enum_type
    return str(named.full_name) if named else _meaning_of(field)


def _numbers_of(field: Any) -> dict[str, int]:
    return {each.name: each.number for each in field.enum_type.values} if field.enum_type else {}


def _fields_of(message: Any) -> dict[str, Any]:
    """Return a message's fields and extensions by the names that the decoder prints."""
    extensions = message.file.pool.FindAllExtensions(message) if message.extension_ranges else ()
    return {each.name: each for each in message.fields} | {f"[{each.full_name}]": each for each in extensions}


def _visible_from(root: Any) -> Iterator[Any]:
    """Yield the messages that an Any can contain: those of a file and of its imports."""
    files, seen = [root], {root.name}
    while files:
        file = files.pop()
        files += [each for each in file.dependencies if each.name not in seen]
        seen.update(each.name for each in file.dependencies)
        messages = list(file.message_types_by_name.values())
        while messages:
            yield (message := messages.pop())
            messages += message.nested_types

"""Encode JSON in Avro's binary encoding. Accepts the output of `avro_reading`, and unions in Avro's JSON encoding.

The writer does not recurse, because compiled functions raise no RecursionError, and a thread may have a small stack.
Each record, array, map and union is written by a generator, its *task*. A task writes scalars itself. For any other
value it yields that value's task, and `_run` resumes it when that task has ended, or throws that task's mismatch into it.
"""

from __future__ import annotations

import difflib
import json
import math
import re
from collections.abc import Generator
from decimal import Decimal
from typing import Any, Final

from kbroker import nesting
from kbroker.protocol.records import append_varint
from kbroker.schemas.avro.types import NO_DEFAULT, PRIMITIVES
from kbroker.schemas.data.avro_evolution import branch_for, name_of, rule_of
from kbroker.schemas.data.avro_nodes import Member, Node
from kbroker.schemas.data.codec import (
    DOUBLE,
    FLOAT,
    NOT_FINITE,
    TOO_DEEP,
    BadData,
    NotExact,
    TypeMismatch,
    handle_signals,
    short,
)

# Limit on the values written or attempted for one input. Nested unions multiply the attempts, and nested defaults
# multiply the values.
STEPS_MIN: Final = 20_000
STEPS_PER_CHARACTER: Final = 8
# One step may copy a default as large as the schema, and compiled code runs no signal handlers by itself. The
# handlers of Ctrl-C and of the caller's time limit are run after this many steps.
STEPS_PER_SIGNAL_CHECK: Final = 32
# Limit on the unfinished tasks, which recursive defaults can reach. Each level of JSON needs up to two tasks.
TASKS_MAX: Final = 2 * nesting.LEVELS_MAX + 2
# The maximum length, in characters, of the list of enum symbols in an error message.
SYMBOLS_SHOWN_MAX: Final = 200

_UNNAMED: Final = PRIMITIVES | {"array", "map"}
# Java's deserializer needs the hyphens.
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_KINDS: Final[dict[type, str]] = {
    type(None): "null",
    bool: "boolean",
    str: "string",
    list: "array",
    dict: "object",
    **dict.fromkeys((int, float, Decimal), "number"),
}


_Task = Generator[Any, None, None]  # yields other tasks


class _Mismatch(Exception):
    """A value does not match its type. `path` collects the field path as the error propagates, innermost step first."""

    def __init__(self, reason: str, unknown: str = "", missing: tuple[str, ...] = ()) -> None:
        super().__init__(reason)
        # An unknown field name in the input, and the omitted fields of which it may be a misspelling.
        self.unknown, self.missing = unknown, missing
        self.path: list[str] = []


class _Ambiguous(_Mismatch):
    """A value matches several branches of a union, so trying other branches further out would not help."""


class _Changed(_Mismatch):
    """A value cannot be converted from the type that decoded it."""

    def __init__(self, original: Node, target: Node) -> None:
        names = [name_of(each.type) for each in (target.inner if target.kind == "union" else [target])]
        super().__init__(f"from {name_of(original.type)} to {' or '.join(names)}")


def bytes_of(
    schema: Node, value: Any, characters: int, decoded_as: str = "", original: Node | None = None
) -> bytes:
    """Encode a parsed JSON value, whose non-integer numbers are Decimals, as Avro.

    `characters` is the length of the JSON text, and determines how much work the encoder may do. `decoded_as` is as
    in `Codec.encode`, and `original` is the type of that name, if the value must be converted from it.
    """
    writer = _Writer(STEPS_MIN + STEPS_PER_CHARACTER * characters, may_guess=not decoded_as)
    try:
        _run(
            writer.begin_as(decoded_as, schema, value, original)
            if decoded_as
            else writer.begin(schema, value)
        )
    except _Mismatch as error:
        path = "".join(reversed(error.path)).lstrip(".")
        if isinstance(error, _Changed):
            raise NotExact(path, str(error)) from None
        near = difflib.get_close_matches(error.unknown, error.missing, n=1)
        reason = f"{error}: did you mean {near[0]}?" if near else str(error)
        raise BadData(f"{short(path, 200)}: {reason}" if path else reason) from None
    return bytes(writer.out)


def _run(first: _Task | None) -> None:
    """Run a task and all tasks that it yields."""
    tasks = [] if first is None else [first]
    failure: _Mismatch | None = None
    while tasks:
        try:
            inner = next(tasks[-1], None) if failure is None else tasks[-1].throw(failure)
            failure = None
        except StopIteration:
            inner = failure = None
        except _Mismatch as error:
            if len(tasks) == 1:
                raise
            inner, failure = None, error
        if inner is None:
            tasks.pop()
        elif len(tasks) < TASKS_MAX:
            tasks.append(inner)
        else:
            raise BadData(TOO_DEEP)


class _Writer:
    """Encodes one key or value into the buffer `out`.

    If a value matches several branches of a union, the first is written with `may_guess`, and otherwise it is an error.
    """

    def __init__(self, steps: int, *, may_guess: bool) -> None:
        self.out, self._steps_left, self._may_guess = bytearray(), steps, may_guess
        # True while a field's default is written. Defaults give logical types as raw values and do not label union
        # branches.
        self._is_default = False

    def begin_as(self, name: str, schema: Node, value: Any, original: Node | None) -> _Task | None:
        """Begin a value as the type `name`, which must be the schema itself or one of its branches."""
        is_union = schema.kind == "union"
        types = schema.inner if is_union else [schema]
        found = [each for each in types if each.label == name] + [
            each for each in types if name in each.type.aliases
        ]
        if not found and name not in _UNNAMED:
            raise TypeMismatch(name, f"the schema has only {', '.join(each.label for each in types)}")
        if isinstance(value, dict) and len(value) == 1:
            (key,) = value
            is_field = bool(found) and _may_have(found[0], key)
            if key == name and (not is_field or (is_union and schema.named_branches[types.index(found[0])])):
                value = value[key]  # the decoder has wrapped the value in its name
            elif is_union and not is_field and any(each.label == key for each in types):
                found, original = [], None  # the user has named another branch
        if found and is_union:
            self._long(types.index(found[0]))
        # An unnamed type that is not found may have been promoted, as from int to long.
        return self.begin(found[0] if found else schema, value, original)

    def begin(self, schema: Node, value: Any, original: Node | None = None) -> _Task | None:
        """Write a scalar, or return the task that writes any other value.

        `original` is the type that decoded the value, if it may have to be converted.
        """
        self._steps_left -= 1
        if self._steps_left < 0:
            raise BadData(
                "matching it to the schema takes too many attempts. Specify the union branches, as in "
                '{"shop.Order": {...}}'
            )
        if self._steps_left % STEPS_PER_SIGNAL_CHECK == 0:
            handle_signals()
        if original is not None:
            schema, value, original = self._converted(schema, value, original)
        if schema.is_scalar:
            try:
                self._scalar(schema, value)
            except (ValueError, TypeError, OverflowError):
                raise _not_of_type(schema, value) from None
            return None
        kind = schema.kind
        if kind == "record" and isinstance(value, dict):
            return self._record(schema, value, original)
        if kind == "union":
            return self._union(schema, value)
        if kind == "array" and isinstance(value, list):
            return self._items(schema, value, None, original)
        if kind == "map" and isinstance(value, dict):
            return self._items(schema, list(value.values()), list(value), original)
        raise _not_of_type(schema, value)

    def _converted(self, schema: Node, value: Any, original: Node) -> tuple[Node, Any, Node | None]:
        """Return the arguments of `begin` after the conversion from `original`. For a union, write the branch's index.

        A value that the original type cannot have printed was edited for the new schema, and is not converted.
        """
        content = value
        if original.kind == "union":
            if (branch := self._printed_branch(original, value)) is None:
                return schema, value, None
            original, content = branch
        elif schema.kind == "union" and isinstance(value, dict) and len(value) == 1:
            (key,) = value
            if not _may_have(original, key) and any(each.label == key for each in schema.inner):
                if key != original.label:
                    return schema, value, None
                content = value[key]
        if not _may_print(original, content):
            return schema, value, None
        if schema.kind == "union":
            if (index := branch_for(original.type, schema.type)) is None:
                raise _Changed(original, schema)
            self._long(index)
            schema = schema.inner[index]
        rule = rule_of(original.type, schema.type)
        try:
            return schema, rule(content) if rule else content, original
        except (ValueError, OverflowError):
            raise _Changed(original, schema) from None

    def _printed_branch(self, union: Node, value: Any) -> tuple[Node, Any] | None:
        """Return the branch for which the decoder prints a value, and the unwrapped value. None if it is unclear."""
        found = [
            (union.inner[index], content, is_likely)
            for index, content, is_likely in self._attempts(union, value)
            if _may_print(union.inner[index], content)
        ]
        if not found:
            return None
        (branch, content, _), *others = found
        has_rival = content is value and any(
            is_likely and _is_rival(rival, each, value) for rival, each, is_likely in others
        )
        return None if has_rival else (branch, content)

    def _scalar(self, schema: Node, value: Any) -> None:
        kind, logical = schema.kind, None if self._is_default else schema.logical
        if logical is not None and not (schema.bits and type(value) is int):
            value = logical.stored(value)
        elif kind in ("bytes", "fixed") and isinstance(value, str):
            value = value.encode("latin-1")
        if kind == "string" and isinstance(value, str):
            if schema.is_uuid and not _UUID.fullmatch(value):
                raise ValueError
            self._sized(value.encode())
        elif schema.bits:
            number = _whole(schema, value)
            if schema.logical is not None:
                schema.logical.shown(
                    number
                )  # raises OverflowError if deserializers cannot convert the number
            self._long(number)
        elif kind == "null" and value is None:
            return
        elif kind == "boolean" and isinstance(value, bool):
            self.out.append(value)
        elif kind in ("float", "double"):
            self.out.extend((FLOAT if kind == "float" else DOUBLE).pack(_real(value)))
        elif kind == "bytes" and isinstance(value, bytes):
            self._sized(value)
        elif kind == "fixed" and isinstance(value, bytes) and len(value) == schema.type.size:
            self.out.extend(value)
        elif kind == "enum" and value in schema.symbol_indexes:
            self._long(schema.symbol_indexes[value])
        else:
            raise TypeError

    def _record(self, schema: Node, value: dict[str, Any], original: Node | None) -> _Task:
        for name in value:
            if name not in schema.fields_by_name and not self._is_default:
                raise _unknown_field(schema, value, name)
        for field in schema.fields:
            if field.name in value:
                before = original.fields_by_name.get(field.name) if original else None
                try:
                    task = self.begin(field.node, value[field.name], before.node if before else None)
                    if task is not None:
                        yield task
                except _Mismatch as error:
                    error.path.append(f".{field.name}")
                    raise
            elif field.default is not NO_DEFAULT:
                yield self._default(field)
            elif field.node.kind == "union" and "null" in field.node.inner_kinds:
                yield self.begin(field.node, None)
            else:
                raise _Mismatch(
                    f"the field {field.name!r} of {schema.type.name} is missing, and has no default"
                )

    def _default(self, field: Member) -> _Task:
        before, self._is_default = self._is_default, True
        try:
            if (task := self.begin(field.node, field.default)) is not None:
                yield task
        except _Mismatch:
            raise _Mismatch(f"the default of the field {field.name!r} is invalid. Specify a value") from None
        finally:
            self._is_default = before

    def _items(self, schema: Node, values: list[Any], keys: list[str] | None, original: Node | None) -> _Task:
        """Write the items of an array, or with `keys` the entries of a map."""
        item, before = schema.inner[0], original.inner[0] if original else None
        if values:
            self._long(len(values))
        for index, value in enumerate(values):
            if keys is not None:
                self._key(keys[index])
            try:
                if (task := self.begin(item, value, before)) is not None:
                    yield task
            except _Mismatch as error:
                error.path.append(f"[{index}]" if keys is None else f".{keys[index]}")
                raise
        self._long(0)

    def _key(self, key: str) -> None:
        try:
            self._sized(key.encode())
        except UnicodeError:
            raise _Mismatch(f"the key {short(key)!a} contains an unpaired surrogate") from None

    def _union(self, schema: Node, value: Any) -> _Task:
        """Write the first branch that matches `value`. If none matches, raise the error with the longest field path.

        If the writer may not guess, it also tries the later branches for which a decoder could have printed `value`.
        """
        chosen: Node | None = None
        deepest: _Mismatch | None = None
        for index, content, is_likely in self._attempts(schema, value):
            branch, start = schema.inner[index], len(self.out)
            if chosen is not None and not (is_likely and _is_rival(branch, content, value)):
                continue
            try:
                self._long(index)
                if (task := self.begin(branch, content)) is not None:
                    yield task
            except _Ambiguous:
                raise
            except _Mismatch as error:
                del self.out[start:]
                if is_likely and (deepest is None or len(error.path) > len(deepest.path)):
                    deepest = error
                continue
            if chosen is not None:
                raise _Ambiguous(
                    f"{_shown(value)} matches both {chosen.label} and {branch.label}. Use the "
                    f"record's original schema, or specify the branch, as in {branch.wrapper} ...}}"
                )
            # A value that names its branch was unwrapped, and is not a guess.
            if content is not value or self._may_guess or self._is_default:
                return
            chosen = branch
        if chosen is None:
            raise deepest or _not_of_type(schema, value)

    def _attempts(self, union: Node, value: Any) -> list[tuple[int, Any, bool]]:
        """Return the branches to try, in order, as (branch index, value to write, whether a match is likely)."""
        branches, kind = union.inner, _KINDS[type(value)]
        alike: list[tuple[int, Any, bool]] = []
        others: list[tuple[int, Any, bool]] = []
        for index, branch in enumerate(branches):
            is_alike = branch.json_kind == kind
            (alike if is_alike or self._is_default else others).append((index, value, is_alike))
        if self._is_default or kind != "object" or len(value) != 1:
            return alike + others
        ((name, content),) = value.items()
        named = [(index, content, True) for index, branch in enumerate(branches) if branch.label == name]
        if alike and len(union.inner_kinds) == len(branches) and _may_have(branches[alike[0][0]], name):
            # This union's objects need no {"name": value} wrapper. If the single key can be a map key or a field name
            # of the object branch, try that branch before treating the key as a branch name.
            return alike + named
        return named + alike

    def _sized(self, data: bytes) -> None:
        self._long(len(data))
        self.out.extend(data)

    def _long(self, number: int) -> None:
        append_varint(self.out, number)


def _may_have(schema: Node, key: str) -> bool:
    """Return whether a JSON object of this type can have a key."""
    return schema.kind == "map" or key in schema.fields_by_name


def _is_rival(branch: Node, content: Any, value: Any) -> bool:
    """Return whether a decoder could have printed `value` for the `content` of a branch, although another one matches.

    Such a union wraps only exceptional values, so other objects of that form belong to the branch that matches.
    """
    return content is value or branch.fallback_kind == _KINDS[type(content)]


def _may_print(schema: Node, value: Any) -> bool:
    """Return whether the decoder prints values of this JSON type for a type that is not a union."""
    if isinstance(value, str) and schema.kind in ("float", "double"):
        return value in NOT_FINITE
    return _KINDS[type(value)] in (schema.json_kind, schema.fallback_kind)


def _whole(schema: Node, value: Any) -> int:
    if _KINDS.get(type(value)) != "number" or not schema.lowest <= value <= schema.highest:
        raise ValueError
    number = int(value)
    if number != value:
        raise ValueError
    return number


def _real(value: Any) -> float:
    if isinstance(value, str) and value in NOT_FINITE:
        return NOT_FINITE[value]
    if _KINDS[type(value)] != "number" or (isinstance(value, Decimal) and math.isinf(float(value))):
        raise ValueError
    return float(value)


def _unknown_field(record: Node, value: dict[str, Any], name: str) -> _Mismatch:
    missing = tuple(each for each in record.fields_by_name if each not in value)
    return _Mismatch(f"{record.type.name} has no field {short(name)!r}", short(name), missing)


def _not_of_type(schema: Node, value: Any) -> _Mismatch:
    if schema.kind == "union":
        labels = ", ".join(each.label for each in schema.inner)
        return _Mismatch(f"{_shown(value)} does not match any of {short(labels, 200)}")
    return _Mismatch(f"{_shown(value)} is not {_expected(schema)}")


def _shown(value: Any) -> str:
    if isinstance(value, list | dict):
        return "an array" if isinstance(value, list) else "an object"
    return short(str(value) if isinstance(value, Decimal) else json.dumps(value, ensure_ascii=False))


def _expected(schema: Node) -> str:
    if logical := schema.logical:
        return logical.example
    if schema.is_uuid:
        return 'a UUID such as "95b11a16-6e11-49f6-a331-3cf50d71d3ef"'
    if schema.bits:
        return f"a {schema.bits}-bit integer"
    if schema.kind == "enum":
        return f"one of {short(', '.join(schema.symbol_indexes), SYMBOLS_SHOWN_MAX)}"
    if schema.kind in ("bytes", "fixed"):
        count = f"{schema.type.size} " if schema.kind == "fixed" else ""
        return f"a string of {count}bytes, each a character from \\u0000 to \\u00ff"
    words = {"null": "null", "boolean": "true or false", "array": "an array", "object": "an object"}
    return words.get(schema.json_kind, f"a {schema.kind}")

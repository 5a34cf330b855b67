"""Encode JSON in Avro's binary encoding. Accepts the output of `avro_reading`, and unions in Avro's JSON encoding."""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from kbroker.schemas.avro.types import NO_DEFAULT, PRIMITIVES, Field, Type
from kbroker.schemas.data.avro_evolution import branch_for, name_of, rule_of
from kbroker.schemas.data.avro_types import (
    fallback_kind_of,
    is_uuid_string,
    kind_of,
    logical_of,
    named_branches,
)
from kbroker.schemas.data.codec import (
    DOUBLE,
    FLOAT,
    NOT_FINITE,
    TOO_DEEP,
    BadData,
    NotExact,
    TypeMismatch,
    quoted,
    short,
    zigzag,
)

# Limit on the values written or attempted for one input. Nested unions multiply the attempts, and nested defaults
# multiply the values.
STEPS_MIN, STEPS_PER_CHARACTER = 20_000, 8
# The maximum length, in characters, of the list of enum symbols in an error message.
SYMBOLS_SHOWN_MAX = 200

_UNNAMED = PRIMITIVES | {"array", "map"}
# Java's deserializer needs the hyphens.
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_BITS = {"int": 32, "long": 64}
_KINDS = {
    type(None): "null",
    bool: "boolean",
    str: "string",
    list: "array",
    dict: "object",
    **dict.fromkeys((int, float, Decimal), "number"),
}


class _Mismatch(Exception):
    """A value does not match its type. `path` collects the field path as the error propagates, innermost step first."""

    def __init__(self, reason: str, unknown: str = "", missing: Iterable[str] = ()) -> None:
        super().__init__(reason)
        # An unknown field name in the input, and the omitted fields of which it may be a misspelling.
        self.unknown, self.missing = unknown, missing
        self.path: list[str] = []


class _Ambiguous(_Mismatch):
    """A value matches several branches of a union, so trying other branches further out would not help."""


class _Changed(_Mismatch):
    """A value cannot be converted from the type that decoded it."""

    def __init__(self, original: Type, target: Type) -> None:
        names = map(name_of, target.inner if target.kind == "union" else [target])
        super().__init__(f"from {name_of(original)} to {' or '.join(names)}")


def bytes_of(
    schema: Type, value: Any, characters: int, decoded_as: str = "", original: Type | None = None
) -> bytes:
    """Encode a parsed JSON value, whose non-integer numbers are Decimals, as Avro.

    `characters` is the length of the JSON text, and determines how much work the encoder may do. `decoded_as` is as
    in `Codec.encode`, and `original` is the type of that name, if the value must be converted from it.
    """
    writer = _Writer(STEPS_MIN + STEPS_PER_CHARACTER * characters, may_guess=not decoded_as)
    try:
        if decoded_as:
            writer.write_as(decoded_as, schema, value, original)
        else:
            writer.write(schema, value)
    except _Mismatch as error:
        path = "".join(reversed(error.path)).lstrip(".")
        if isinstance(error, _Changed):
            raise NotExact(path, str(error)) from None
        near = difflib.get_close_matches(error.unknown, error.missing, n=1)
        reason = f"{error}: did you mean {near[0]}?" if near else str(error)
        raise BadData(f"{short(path, 200)}: {reason}" if path else reason) from None
    except RecursionError:
        raise BadData(TOO_DEEP) from None
    return bytes(writer.out)


class _Writer:
    """Encodes one key or value into the buffer `out`.

    If a value matches several branches of a union, the first is written with `may_guess`, and otherwise it is an error.
    """

    def __init__(self, steps: int, *, may_guess: bool) -> None:
        self.out, self._steps_left, self._may_guess = bytearray(), steps, may_guess
        # True while a field's default is written. Defaults give logical types as raw values and do not label union
        # branches.
        self._is_default = False

    def write_as(self, name: str, schema: Type, value: Any, original: Type | None) -> None:
        """Write a value as the type `name`, which must be the schema itself or one of its branches."""
        is_union = schema.kind == "union"
        types = schema.inner if is_union else [schema]
        found = [each for each in types if each.label == name] + [
            each for each in types if name in each.aliases
        ]
        if not found and name not in _UNNAMED:
            raise TypeMismatch(name, f"the schema has only {', '.join(each.label for each in types)}")
        if isinstance(value, dict) and len(value) == 1:
            (key,) = value
            is_field = bool(found) and _may_have(found[0], key)
            if key == name and (not is_field or (is_union and named_branches(schema)[types.index(found[0])])):
                value = value[key]  # the decoder has wrapped the value in its name
            elif is_union and not is_field and any(each.label == key for each in types):
                found, original = [], None  # the user has named another branch
        if found and is_union:
            self._long(types.index(found[0]))
        # An unnamed type that is not found may have been promoted, as from int to long.
        self.write(found[0] if found else schema, value, original)

    def write(self, schema: Type, value: Any, original: Type | None = None) -> None:
        """Write a value. `original` is the type that decoded the value, if it may have to be converted."""
        self._steps_left -= 1
        if self._steps_left < 0:
            raise BadData(
                "matching it to the schema takes too many attempts. Specify the union branches, as in "
                '{"shop.Order": {...}}'
            )
        if original is not None:
            schema, value, original = self._converted(schema, value, original)
        kind = schema.kind
        if kind == "union":
            self._union(schema, value)
        elif kind == "record" and isinstance(value, dict):
            self._record(schema, value, original)
        elif kind == "array" and isinstance(value, list):
            self._items(schema.inner[0], enumerate(value), len(value), original and original.inner[0])
        elif kind == "map" and isinstance(value, dict):
            self._items(schema.inner[0], value.items(), len(value), original and original.inner[0])
        else:
            try:
                self._scalar(schema, value)
            except (ValueError, TypeError, OverflowError):
                raise _Mismatch(f"{_shown(value)} is not {_expected(schema)}") from None

    def _converted(self, schema: Type, value: Any, original: Type) -> tuple[Type, Any, Type | None]:
        """Return the arguments of `write` after the conversion from `original`. For a union, write the branch's index.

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
            if (index := branch_for(original, schema)) is None:
                raise _Changed(original, schema)
            self._long(index)
            schema = schema.inner[index]
        rule = rule_of(original, schema)
        try:
            return schema, rule(content) if rule else content, original
        except (ValueError, OverflowError):
            raise _Changed(original, schema) from None

    def _printed_branch(self, union: Type, value: Any) -> tuple[Type, Any] | None:
        """Return the branch for which the decoder prints a value, and the unwrapped value. None if it is unclear."""
        found = [
            (union.inner[index], content, is_likely)
            for index, content, is_likely in self._attempts(union.inner, value)
            if _may_print(union.inner[index], content)
        ]
        if not found:
            return None
        (branch, content, _), *others = found
        has_rival = content is value and any(
            is_likely and (each is value or fallback_kind_of(rival) == _KINDS[type(each)])
            for rival, each, is_likely in others
        )
        return None if has_rival else (branch, content)

    def _scalar(self, schema: Type, value: Any) -> None:
        kind, logical = schema.kind, None if self._is_default else logical_of(schema)
        if logical and not (kind in _BITS and type(value) is int):
            value = logical.stored(value)
        elif kind in ("bytes", "fixed") and isinstance(value, str):
            value = value.encode("latin-1")
        _check_readable(schema, value)
        if kind == "null" and value is None:
            return
        if kind == "boolean" and isinstance(value, bool):
            self.out.append(value)
        elif kind in _BITS and _KINDS.get(type(value)) == "number":
            self._long(_whole(value, _BITS[kind]))
        elif kind in ("float", "double"):
            self.out += (FLOAT if kind == "float" else DOUBLE).pack(_real(value))
        elif kind == "string" and isinstance(value, str):
            self._sized(value.encode())
        elif kind == "bytes" and isinstance(value, bytes):
            self._sized(value)
        elif kind == "fixed" and isinstance(value, bytes) and len(value) == schema.size:
            self.out += value
        elif kind == "enum":
            self._long(list(schema.symbols).index(value))
        else:
            raise TypeError

    def _record(self, schema: Type, value: dict[str, Any], original: Type | None) -> None:
        names = schema.fields.keys()
        for name in value:
            if name not in names and not self._is_default:
                missing = (each for each in names if each not in value)
                raise _Mismatch(f"{schema.name} has no field {short(name)!r}", short(name), missing)
        for field in schema.fields.values():
            if field.name in value:
                before = original.fields.get(field.name) if original else None
                self._inside(f".{field.name}", field.type, value[field.name], before.type if before else None)
            elif field.default is not NO_DEFAULT:
                self._default(field)
            elif field.type.kind == "union" and any(each.kind == "null" for each in field.type.inner):
                self.write(field.type, None)
            else:
                raise _Mismatch(f"the field {field.name!r} of {schema.name} is missing, and has no default")

    def _default(self, field: Field) -> None:
        before, self._is_default = self._is_default, True
        try:
            self.write(field.type, field.default)
        except _Mismatch:
            raise _Mismatch(f"the default of the field {field.name!r} is invalid. Specify a value") from None
        finally:
            self._is_default = before

    def _items(
        self, schema: Type, items: Iterable[tuple[int | str, Any]], count: int, original: Type | None
    ) -> None:
        if count:
            self._long(count)
        for place, value in items:
            if isinstance(place, str):
                self._key(place)
            self._inside(f".{place}" if isinstance(place, str) else f"[{place}]", schema, value, original)
        self._long(0)

    def _key(self, key: str) -> None:
        try:
            self._sized(key.encode())
        except UnicodeError:
            raise _Mismatch(f"the key {short(key)!a} contains an unpaired surrogate") from None

    def _inside(self, step: str, schema: Type, value: Any, original: Type | None) -> None:
        try:
            self.write(schema, value, original)
        except _Mismatch as error:
            error.path.append(step)
            raise

    def _union(self, schema: Type, value: Any) -> None:
        """Write the first branch that matches `value`. If none matches, raise the error with the longest field path."""
        start, errors, attempts = len(self.out), [], self._attempts(schema.inner, value)
        for at, (index, content, is_likely) in enumerate(attempts):
            if (error := self._try(schema, index, content)) is None:
                # A value that names its branch was unwrapped, and is not a guess.
                if content is value and not (self._may_guess or self._is_default):
                    self._refuse_rivals(schema, index, value, attempts[at + 1 :])
                return
            del self.out[start:]
            if is_likely:
                errors.append(error)
        if errors:
            raise max(errors, key=lambda error: len(error.path))
        raise _Mismatch(
            f"{_shown(value)} does not match any of "
            f"{short(', '.join(each.label for each in schema.inner), 200)}"
        )

    def _try(self, union: Type, index: int, value: Any) -> _Mismatch | None:
        """Write `value` as one branch of a union, and return the error if it does not match."""
        try:
            self._long(index)
            self.write(union.inner[index], value)
        except _Ambiguous:
            raise
        except _Mismatch as error:
            return error
        return None

    def _refuse_rivals(
        self, union: Type, chosen: int, value: Any, others: list[tuple[int, Any, bool]]
    ) -> None:
        """Raise if a decoder could also have printed `value` for one of the `others`."""
        end = len(self.out)
        for index, content, is_likely in others:
            rival = union.inner[index]
            # This union wraps only exceptional values, so other objects of that form belong to the chosen branch.
            is_plausible = content is value or fallback_kind_of(rival) == _KINDS[type(content)]
            if is_likely and is_plausible and self._try(union, index, content) is None:
                raise _Ambiguous(
                    f"{_shown(value)} matches both {union.inner[chosen].label} and {rival.label}. Use the "
                    f"record's original schema, or specify the branch, as in {{{quoted(rival.label)}: ...}}"
                )
            del self.out[end:]

    def _attempts(self, branches: list[Type], value: Any) -> list[tuple[int, Any, bool]]:
        """Return the branches to try, in order, as (branch index, value to write, whether a match is likely)."""
        kinds, kind = [kind_of(branch) for branch in branches], _KINDS[type(value)]
        alike = [(index, value, True) for index, each in enumerate(kinds) if each == kind]
        others = [(index, value, False) for index, each in enumerate(kinds) if each != kind]
        if self._is_default:
            return sorted(alike + others, key=lambda attempt: attempt[0])
        if kind != "object" or len(value) != 1:
            return alike + others
        ((name, content),) = value.items()
        named = [(index, content, True) for index, branch in enumerate(branches) if branch.label == name]
        if alike and len(set(kinds)) == len(kinds) and _may_have(branches[alike[0][0]], name):
            # This union's objects need no {"name": value} wrapper. If the single key can be a map key or a field name
            # of the object branch, try that branch before treating the key as a branch name.
            return alike + named
        return named + alike

    def _sized(self, data: bytes) -> None:
        self._long(len(data))
        self.out += data

    def _long(self, number: int) -> None:
        self.out += zigzag(number)


def _may_have(schema: Type, key: str) -> bool:
    """Return whether a JSON object of this type can have a key."""
    return schema.kind == "map" or key in schema.fields


def _may_print(schema: Type, value: Any) -> bool:
    """Return whether the decoder prints values of this JSON type for a type that is not a union."""
    if isinstance(value, str) and schema.kind in ("float", "double"):
        return value in NOT_FINITE
    return _KINDS[type(value)] in (kind_of(schema), fallback_kind_of(schema))


def _check_readable(schema: Type, stored: Any) -> None:
    """Raise ValueError, TypeError or OverflowError if deserializers cannot convert a value to its logical type."""
    if not schema.properties:
        return
    if schema.kind in _BITS and (logical := logical_of(schema)):
        logical.shown(_whole(stored, _BITS[schema.kind]))
    elif is_uuid_string(schema) and not _UUID.fullmatch(stored):
        raise ValueError


def _whole(value: Any, bits: int) -> int:
    if not -(1 << bits - 1) <= value < 1 << bits - 1 or value != int(value):
        raise ValueError
    return int(value)


def _real(value: Any) -> float:
    if isinstance(value, str) and value in NOT_FINITE:
        return NOT_FINITE[value]
    if _KINDS[type(value)] != "number" or (isinstance(value, Decimal) and math.isinf(float(value))):
        raise ValueError
    return float(value)


def _shown(value: Any) -> str:
    if isinstance(value, list | dict):
        return "an array" if isinstance(value, list) else "an object"
    return short(str(value) if isinstance(value, Decimal) else quoted(value))


def _expected(schema: Type) -> str:
    if logical := logical_of(schema):
        return logical.example
    if is_uuid_string(schema):
        return 'a UUID such as "95b11a16-6e11-49f6-a331-3cf50d71d3ef"'
    if schema.kind in _BITS:
        return f"a {_BITS[schema.kind]}-bit integer"
    if schema.kind == "enum":
        return f"one of {short(', '.join(schema.symbols), SYMBOLS_SHOWN_MAX)}"
    if schema.kind in ("bytes", "fixed"):
        count = f"{schema.size} " if schema.kind == "fixed" else ""
        return f"a string of {count}bytes, each a character from \\u0000 to \\u00ff"
    words = {"null": "null", "boolean": "true or false", "array": "an array", "object": "an object"}
    return words.get(kind_of(schema), f"a {schema.kind}")

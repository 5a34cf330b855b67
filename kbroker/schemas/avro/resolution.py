"""Avro's schema resolution rules, which decide whether a reader schema can read data written with a writer schema."""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.schemas.avro.types import NAMED, NO_DEFAULT, PROMOTIONS, Type
from kbroker.schemas.comparison import Comparison, Reasons, below
from kbroker.schemas.json_text import shown
from kbroker.schemas.model import Incompatibility


def compare(reader: Type, writer: Type) -> Reasons:
    return _Resolution().reasons(reader, writer, below("", reader.name or reader.kind))


class _Resolution:
    def __init__(self) -> None:
        self._comparison = Comparison()
        self._steps = self._comparison.steps
        self._branches: dict[Type, dict[str, list[Type]]] = {}

    def reasons(self, reader: Type, writer: Type, path: str) -> Reasons:
        return self._comparison.judge((reader, writer), lambda: self._find(reader, writer, path))

    def _find(self, reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
        if writer.kind == "union":
            for branch in writer.inner:
                yield from self.reasons(reader, branch, path)
        elif reader.kind == "union":
            yield from self._union(reader, writer, path)
        elif reader.kind != writer.kind:
            if reader.kind not in PROMOTIONS.get(writer.kind, ()):
                reason = f"the reader's {_described(reader)} cannot read the writer's {_described(writer)}"
                yield Incompatibility("TYPE_MISMATCH", path, reason)
        elif reader.inner:
            yield from self.reasons(reader.inner[0], writer.inner[0], below(path, "[]"))
        else:
            self._steps.take(len(reader.aliases) + len(writer.symbols))
            yield from _names(reader, writer, path)
            yield from _values(reader, writer, path)
            yield from _decimals(reader, writer, path)
            yield from self._fields(reader, writer, path)

    def _union(self, reader: Type, writer: Type, path: str) -> Reasons:
        """Return an empty list if a branch of the reader's union can read `writer`, else the closest branch's errors."""
        by_name = self._branches_by_name(reader)
        keys = (writer.name, writer.label) if writer.kind in NAMED else ("",)
        closest: Reasons = []
        for key in keys:
            for branch in by_name.get(key, ()):
                reasons = self.reasons(branch, writer, path)
                if not reasons:
                    return []
                if branch.kind == writer.kind:
                    closest = closest or reasons
        reason = f"the reader's union has no branch for the writer's {_described(writer)}"
        return closest or [Incompatibility("MISSING_UNION_BRANCH", path, reason)]

    def _branches_by_name(self, union: Type) -> dict[str, list[Type]]:
        """Return a union's branches by name and alias, so that comparing two large unions does not take quadratic time."""
        if union not in self._branches:
            index = self._branches[union] = {}
            for branch in union.inner:
                self._steps.take(1 + len(branch.aliases))
                for key in (branch.name, *branch.aliases):
                    index.setdefault(key, []).append(branch)
        return self._branches[union]

    def _fields(self, reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
        for field in reader.fields.values():
            self._steps.take(1 + len(field.aliases))
            place = below(path, f".{field.name}")
            written = [name for name in dict.fromkeys((field.name, *field.aliases)) if name in writer.fields]
            if len(written) > 1:
                reason = f"the field's name and aliases match several fields of the writer: {shown(written)}"
                yield Incompatibility("AMBIGUOUS_ALIAS", place, reason)
            elif written:
                yield from self.reasons(field.type, writer.fields[written[0]].type, place)
            elif field.default is NO_DEFAULT:
                reason = "the writer does not have this field, and the reader has no default for it"
                yield Incompatibility("READER_FIELD_MISSING_DEFAULT_VALUE", place, reason)


def _names(reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
    if reader.name != writer.name and writer.label not in reader.aliases:
        reason = f"the reader's {_described(reader)} has no alias for the writer's {_described(writer)}"
        yield Incompatibility("NAME_MISMATCH", path, reason)


def _values(reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
    if reader.size != writer.size:
        reason = f"the reader's fixed type has {reader.size} bytes, but the writer's has {writer.size}"
        yield Incompatibility("FIXED_SIZE_MISMATCH", path, reason)
    missing = [symbol for symbol in writer.symbols if symbol not in reader.symbols]
    if missing and reader.default_symbol is None:
        reason = f"the reader's enum has no default, and is missing the writer's symbols {shown(missing)}"
        yield Incompatibility("MISSING_ENUM_SYMBOLS", path, reason)


def _decimals(reader: Type, writer: Type, path: str) -> Iterator[Incompatibility]:
    """Report decimals with different scales, which would read 12.50 as 1.250. Avro's Java library does not check this."""
    if not all(each.properties.get("logicalType") == "decimal" for each in (reader, writer)):
        return
    read, written = (each.properties.get("scale", 0) for each in (reader, writer))
    if (
        reader.kind in ("bytes", "fixed")
        and isinstance(read, int)
        and isinstance(written, int)
        and read != written
    ):
        reason = f"the reader's decimal has the scale {shown(read)}, but the writer's has {shown(written)}"
        yield Incompatibility("DECIMAL_SCALE_MISMATCH", path, reason)


def _described(described: Type) -> str:
    return f"{described.kind} {shown(described.label)}" if described.kind in NAMED else described.kind

"""Lists the formats that brokers store and send to each other, as the code declares them.

A format is a constant whose name has VERSION, HEADER or MAGIC, the feature level, or the fields that a module-level
MessagePack or JSON decoder reads. Nothing is registered. A call of `msgspec.msgpack.decode` is not seen, so stored data
needs such a decoder.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

SOURCES = Path(__file__).resolve().parent.parent / "kbroker"
FOLDERS = ("bucket", "cluster", "coordination", "groups", "peers", "replication", "storage", "transactions")
# The messages of this module go only to a child process of the same version.
PRIVATE = SOURCES / "storage/compaction/process.py"

_ASSIGNED = re.compile(r"^(\w+)(?::[^=\n]+)? = ", re.MULTILINE)
_FORMAT_NAME = re.compile(r"[A-Z_]*(VERSION[A-Z_]*|HEADER|MAGIC)|LEVEL")


def declared() -> list[str]:
    """Return one line for each format, sorted. A file that moves inside its top folder keeps its lines."""
    lines = set()
    for folder in FOLDERS:
        for path in (SOURCES / folder).rglob("[!_]*.py"):
            if '\nassert sys.platform == "linux"' in path.read_text():  # no format depends on the system
                continue
            if path == PRIVATE:
                continue
            module = importlib.import_module(".".join(path.relative_to(SOURCES.parent).with_suffix("").parts))
            for name in _ASSIGNED.findall(path.read_text()):
                value = getattr(module, name, None)
                if isinstance(value, msgspec.msgpack.Decoder | msgspec.json.Decoder):
                    lines.update(_layouts(msgspec.inspect.type_info(value.type)))
                elif _FORMAT_NAME.fullmatch(name) and isinstance(value, int | str | bytes | range):
                    lines.add(f"{folder} {path.stem}.{name.lstrip('_')} = {value!r}")
    return sorted(lines)


def _layouts(part: object) -> Iterator[str]:
    """Yield the tag and fields of each record type inside a type."""
    if isinstance(
        part, msgspec.inspect.StructType | msgspec.inspect.NamedTupleType | msgspec.inspect.DataclassType
    ):
        tag = getattr(part, "tag", None)
        fields = ", ".join(field.encode_name for field in part.fields)
        yield f"{part.cls.__name__}({fields})" + ("" if tag is None else f" tag {tag}")
    if isinstance(part, msgspec.Struct):
        part = msgspec.structs.astuple(part)
    if isinstance(part, tuple):
        for inner in part:
            yield from _layouts(inner)

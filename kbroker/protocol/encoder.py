"""Compiles encoders: generated Python functions that each write one message class at one version.

Adjacent fixed-width fields (a *run*) and a short length after them are written by one `pack` call. Large records become
separate parts, and are never read. Values are not validated, so a value that does not fit raises Python's own error.
"""

from __future__ import annotations

from struct import Struct as Layout
from struct import pack
from typing import Any

from kbroker.cooperative import PAUSE
from kbroker.protocol.arrays import FrozenArray, UniformArray
from kbroker.protocol.decoder import has_records
from kbroker.protocol.layout import (
    Source,
    fields_at,
    is_fixed,
    is_flexible,
    layout,
    layout_name,
    struct_of,
    tagged_at,
)
from kbroker.protocol.wire import (
    ARRAY,
    FIXED,
    INT32,
    RECORDS,
    STRING,
    STRING_BYTES_MAX,
    STRUCT,
    Field,
    Message,
    Struct,
)

# Records below this size are copied into the surrounding bytes, which is cheaper than passing the kernel another buffer.
JOINED_BYTES_MAX = 1024
PLAIN = frozenset({bytes, bytearray, memoryview})
# This many elements of a `UniformArray` take about as long to encode as one struct.
UNIFORM_PER_STRUCT = 16

BYTE = tuple(bytes((value,)) for value in range(128))


def uvarint(value: int) -> bytes:
    if value < 0x80:
        return BYTE[value]
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def string_size(size: int) -> bytes:
    """Encode the length prefix of a compact string. `size` is the string's length in bytes plus 1."""
    if size > STRING_BYTES_MAX + 1:
        raise ValueError(f"string of {size - 1} bytes exceeds the limit of {STRING_BYTES_MAX}")
    return uvarint(size)


def tagged(tags: dict[int, bytes]) -> bytes:
    """Encode all tagged fields of a struct, in ascending order."""
    parts = [uvarint(len(tags))]
    for tag in sorted(tags):
        value = tags[tag]
        parts += (uvarint(tag), uvarint(len(value)), value)
    return b"".join(parts)


class ArrayLayouts(dict[tuple[int, ...], tuple[Any, ...]]):
    """A cache for adjacent fields that include numeric arrays, which are written by one `pack` call.

    The key is the lengths of the arrays. The value is the `pack` function, followed by each array's encoded length.
    """

    # The cache is cleared at this size. Replica lists have few distinct lengths, so that is rare.
    KEPT_MAX = 1_000

    def __init__(self, letters: list[str], *, flexible: bool) -> None:
        super().__init__()
        self.letters = letters
        self.flexible = flexible

    def __missing__(self, lengths: tuple[int, ...]) -> tuple[Any, ...]:
        counts = [uvarint(n + 1) if self.flexible else n.to_bytes(4, "big") for n in lengths]
        numbers = iter(zip(counts, lengths, strict=True))
        whole = ""
        for letter in self.letters:
            if letter.startswith("*"):
                count, length = next(numbers)
                whole += f"{len(count)}s{length}{letter[1:]}"
            else:
                whole += letter
        if len(self) >= self.KEPT_MAX:
            self.clear()
        found = self[lengths] = (Layout(">" + whole).pack, *counts)
        return found


def _shares(cls: type[Struct]) -> bool:
    """Return whether several structs in a message may hold the same list."""
    return any(
        field.shared or (isinstance(field.of, type) and _shares(struct_of(field))) for field in cls.FIELDS
    )


def compile_encoder(cls: type[Message], version: int) -> Any:
    """Return `encode(message) -> bytes`. For a class with records, it returns a `list[Part]` that starts with bytes."""
    return _Encoder(cls, version).compile()


def compile_sliced_encoder(cls: type[Message], version: int, elements: int) -> Any:
    """Return the encoder as a generator function that pauses after every `elements` array elements."""
    return _Encoder(cls, version, slice_elements=elements).compile()


class _Encoder:
    """Generates the source of the encoder for one message class at one version."""

    def __init__(self, cls: type[Message], version: int, *, slice_elements: int = 0) -> None:
        self.cls = cls
        self.slice_elements = slice_elements  # array elements between pauses, or 0 for no pauses
        self.version = version
        self.flexible = is_flexible(cls, version)
        self.parts = has_records(cls)
        self.writer = "w"
        self.source = Source()
        # The pending fixed-width writes, as (value expression, `struct` format letter).
        self.run: list[tuple[str, str]] = []
        self.source.scope.update(
            BYTE=BYTE, PLAIN=PLAIN, uvarint=uvarint, string_size=string_size, tagged=tagged, pack=pack
        )

    def compile(self) -> Any:
        source = self.source
        source.add("o = []", "w = o.append")
        if self.parts:
            source.add("parts = []")
        if _shares(self.cls):
            source.add("known = {}")
        if self.slice_elements:
            source.add(f"k = {self.slice_elements}", "if not k:", f" yield {PAUSE}")
            if not self.parts:
                source.add("done = []")
        self.write_struct(self.cls, "m")
        if self.parts:
            source.add("if o:", " parts.append(b''.join(o))", "return parts")
        elif self.slice_elements:
            source.add("done.append(b''.join(o))", "return b''.join(done)")
        else:
            source.add("return b''.join(o)")
        return source.compile("encode(m)", f"<{self.cls.__name__} v{self.version} encoder>")

    def write_struct(self, cls: type[Struct], target: str) -> None:
        for field in cls.FIELDS:
            if not field.is_in(self.version) or (field.tag is not None and not self.flexible):
                self.check_absent(cls, field, target)
        for field in fields_at(cls, self.version):
            self.write_field(field, f"{target}.{field.name}")
        if self.flexible:
            self.write_tags(cls, target)
        else:
            self.flush()

    def check_absent(self, cls: type[Struct], field: Field, target: str) -> None:
        """Emit a check that raises ValueError if a field that this version does not have is set, unless it is ignorable.

        Without the check, the field's value would be lost.
        """
        if field.ignorable:
            return
        self.source.add(f"if {self.is_set(field, f'{target}.{field.name}')}:")
        what = (
            f"{cls.__name__}.{field.name} is set, but this version of {self.cls.__name__} does not support it"
        )
        self.source.add(f" raise ValueError({what!r})")

    def is_set(self, field: Field, value: str) -> str:
        """Return the source of an expression that is true if the field's value differs from its default."""
        if field.type == STRUCT and field.tag is not None and field.is_nullable(self.version):
            # Kafka's default for a nullable tagged struct is an empty struct, so even null has to be written.
            return "True"
        if field.default is None:
            return f"{value} is not None"
        if field.default == ():
            return value
        return f"{value} != {self.source.name(field.default, 'K')}"

    def write_field(self, field: Field, value: str) -> None:
        nullable = field.is_nullable(self.version)
        if is_fixed(field.type):
            self.run.append((value, FIXED[field.type]))
        elif field.type == STRUCT:
            self.write_struct_field(field, value, nullable=nullable)
        elif field.type == ARRAY:
            self.write_array(field, value, nullable=nullable)
        elif field.type == RECORDS:
            self.write_records(value, nullable=nullable)
        else:
            self.write_sized(field.type, value, nullable=nullable)

    def flush(self, *more: tuple[str, str]) -> None:
        """Emit one `pack` call for the pending fixed-width fields, followed by the fields in `more`."""
        run = [*self.run, *more]
        self.run.clear()
        if any(letter.startswith("*") for _, letter in run):
            self.write_run_with_arrays(run)
        elif run == [("0", "B")]:
            self.source.add(f"{self.writer}(BYTE[0])")
        elif run:
            pack_run = self.source.name(layout("".join(letter for _, letter in run)).pack, "p")
            self.source.add(f"{self.writer}({pack_run}({', '.join(value for value, _ in run)}))")

    def write_run_with_arrays(self, run: list[tuple[str, str]]) -> None:
        """Emit one `pack` call for fields that include numeric arrays (letter "*i").

        The `struct` format depends on the lengths of the arrays, so it is looked up in an `ArrayLayouts` cache.
        """
        source = self.source
        arrays = [value for value, letter in run if letter.startswith("*")]
        layouts = source.fresh("l")
        source.scope[layouts] = ArrayLayouts([letter for _, letter in run], flexible=self.flexible)
        pack_run = source.fresh("p")
        counts = iter([source.fresh("c") for _ in arrays])
        values, named = [], []
        for value, letter in run:
            if letter.startswith("*"):
                named.append(next(counts))
                values.append(named[-1])
            values.append(f"*{value}" if letter.startswith("*") else value)
        lengths = "".join(f"len({array}), " for array in arrays)
        source.add(f"{pack_run}, {', '.join(named)} = {layouts}[({lengths})]")
        source.add(f"{self.writer}({pack_run}({', '.join(values)}))")

    def write_count(self, wide: str, letter: str, *, often_long: bool = False) -> None:
        """Emit code that writes the length or count in `n`, along with the pending fixed-width fields.

        A non-flexible version writes `n` with the `struct` format `letter`. A flexible version writes a varint, and `n` is
        already the length + 1. `wide` names the function that encodes a varint of several bytes. With `often_long`, a
        two-byte varint is packed together with the pending fields instead.
        """
        source = self.source
        if not self.flexible:
            self.flush(("n", letter))
        elif self.run:
            run = list(self.run)
            source.add("if n < 128:")
            source.depth += 1
            self.flush(("n", "B"))
            source.depth -= 1
            if often_long:
                source.add("elif n < 16384:")
                source.depth += 1
                self.run = list(run)
                self.flush(("n & 127 | 128", "B"), ("n >> 7", "B"))
                source.depth -= 1
            source.add("else:")
            source.depth += 1
            self.run = run
            self.flush()
            source.add(f"{self.writer}({wide}(n))")
            source.depth -= 1
        else:
            source.add(f"{self.writer}(BYTE[n] if n < 128 else {wide}(n))")

    def write_sized(self, kind: str, value: str, *, nullable: bool) -> None:
        source = self.source
        encoded = f"{value}.encode()" if kind == STRING else value
        size = "len(s) + 1" if self.flexible else "len(s)"
        if nullable:
            null = "0" if self.flexible else "-1"
            source.add(f"if {value} is None:", " s = b''", f" n = {null}")
            source.add("else:", f" s = {encoded}", f" n = {size}")
        else:
            source.add(f"s = {encoded}", f"n = {size}")
        self.write_count("string_size" if kind == STRING else "uvarint", "h" if kind == STRING else "i")
        source.add(f"{self.writer}(s)")

    def write_records(self, value: str, *, nullable: bool) -> None:
        source = self.source
        size = "len(s) + 1" if self.flexible else "len(s)"
        source.add(f"s = {value}")
        if nullable:
            source.add("if s is None:", f" n = {0 if self.flexible else -1}", "else:", f" n = {size}")
        else:
            source.add(f"n = {size}")
        self.write_count("uvarint", "i", often_long=True)
        empty = 1 if self.flexible else 0
        source.add(f"if n > {JOINED_BYTES_MAX} or (n > {empty} and type(s) not in PLAIN):")
        source.add(" parts.append(b''.join(o))", " o.clear()", " parts.append(s)")
        source.add(f"elif n > {empty}:", " w(s)")

    def write_struct_field(self, field: Field, value: str, *, nullable: bool) -> None:
        source = self.source
        local = source.fresh("x")
        source.add(f"{local} = {value}")
        if nullable:
            self.flush()
            null = b"\xff" if field.tag is None else b"\0"
            source.add(f"if {local} is None:", f" {self.writer}({null!r})", "else:")
            source.depth += 1
            self.run.append(("1", "b"))
        self.write_struct(struct_of(field), local)
        if nullable:
            source.depth -= 1

    def write_array(self, field: Field, value: str, *, nullable: bool) -> None:
        source = self.source
        items = source.fresh("a")
        if isinstance(field.of, str) and is_fixed(field.of) and not nullable:
            source.add(f"{items} = {value}")
            self.run.append((items, "*" + FIXED[field.of]))
            return
        source.add(f"{items} = {value}")
        size = f"len({items})"
        if field.uniform:  # avoid calling `UniformArray.__len__`, which is Python code
            size = f"len({items}.indexes if type({items}) is {source.name(UniformArray, 'C')} else {items})"
        if self.flexible:
            size += " + 1"
        if nullable:
            null = "0" if self.flexible else "-1"
            source.add(f"n = {null} if {items} is None else {size}")
        else:
            source.add(f"n = {size}")
        self.write_count("uvarint", "i")
        if nullable:
            source.add(f"if {items}:")
            source.depth += 1
        self.write_elements(field, items)
        if nullable:
            source.depth -= 1

    def write_elements(self, field: Field, items: str) -> None:
        source = self.source
        of = field.of
        if isinstance(of, str) and is_fixed(of):
            source.add(f"{self.writer}(pack('>%d{FIXED[of]}' % len({items}), *{items}))")
            return
        if field.shared:
            self.write_shared(field, items)
        elif field.uniform:
            self.write_uniform(field, items)
        else:
            self.write_each(field, items)

    def write_shared(self, field: Field, items: str) -> None:
        """Emit an array whose elements are encoded once, even if several structs of the message hold the same list."""
        source = self.source
        cache, key = source.fresh("d"), source.fresh("y")
        source.add(f"if type({items}) is {source.name(FrozenArray, 'C')}:")
        source.add(f" {cache}, {key} = {items}.encodings, {self.layout_key(field)}")
        source.add("else:", f" {cache}, {key} = known, id({items})")
        done = self.encode_once(field, items, cache, key)
        source.add(f"{self.writer}({done})")

    def write_uniform(self, field: Field, items: str) -> None:
        """Emit an array that may be a `UniformArray`, for which the model's bytes are repeated after each index."""
        source, index = self.source, layout(FIXED[INT32])
        assert fields_at(struct_of(field), self.version)[0].type == INT32
        source.add(f"if type({items}) is not {source.name(UniformArray, 'C')}:")
        source.depth += 1
        self.write_each(field, items)
        source.depth -= 1
        source.add(f"elif {items}.indexes:")
        source.depth += 1
        model = self.encode_once(field, f"{items}.model", f"{items}.model.encodings", self.layout_key(field))
        source.add(f"s = {model}[{index.size}:]")
        source.add(f"{self.writer}(s.join(map({source.name(index.pack, 'p')}, {items}.indexes)))")
        source.add(f"{self.writer}(s)")
        if self.slice_elements:
            source.add(f"k -= len({items}.indexes) // {UNIFORM_PER_STRUCT}")
        source.depth -= 1

    def layout_key(self, field: Field) -> str:
        """Return the source of the key in `FrozenArray.encodings` for an array's elements at this version."""
        return repr(layout_name(struct_of(field), self.version, flexible=self.flexible))

    def encode_once(self, field: Field, items: str, cache: str, key: str) -> str:
        """Emit code that encodes an array's elements unless `cache[key]` has them. Return the variable for the bytes."""
        source, outer = self.source, self.writer
        done, out, self.writer = source.fresh("s"), source.fresh("o"), source.fresh("w")
        source.add(f"{done} = {cache}.get({key})", f"if {done} is None:")
        source.depth += 1
        source.add(f"{out} = []", f"{self.writer} = {out}.append")
        self.write_each(field, items)
        source.add(f"{done} = {cache}[{key}] = b''.join({out})")
        source.depth -= 1
        self.writer = outer
        return done

    def write_each(self, field: Field, items: str) -> None:
        source, of = self.source, field.of
        item = source.fresh("x")
        source.add(f"for {item} in {items}:")
        source.depth += 1
        if self.slice_elements:
            done = "parts" if self.parts else "done"
            source.add("k -= 1", "if k <= 0:", f" {done}.append(b''.join(o))", " o.clear()")
            source.add(f" k = {self.slice_elements}", f" yield {PAUSE}")
        if isinstance(of, type):
            self.write_struct(of, item)
        else:
            self.write_sized(str(of), item, nullable=False)
        source.depth -= 1

    def write_tags(self, cls: type[Struct], target: str) -> None:
        """Emit the tagged fields that end a struct.

        Usually there are none, and the 0 is packed with the preceding fields.
        """
        source = self.source
        known = tagged_at(cls, self.version, flexible=True)
        conditions = [f"{target}.unknown_tags is not None"]
        conditions += [self.is_set(field, f"{target}.{field.name}") for field in known]
        source.add(f"if {' or '.join(conditions)}:")
        run = list(self.run)
        source.depth += 1
        self.flush()
        self.write_known_tags(known, target)
        source.depth -= 1
        source.add("else:")
        source.depth += 1
        self.run = run
        self.flush(("0", "B"))
        source.depth -= 1

    def write_known_tags(self, known: list[Field], target: str) -> None:
        source = self.source
        if not known:
            source.add(f"{self.writer}(tagged({target}.unknown_tags))")
            return
        tags = source.fresh("t")
        source.add(f"{tags} = dict({target}.unknown_tags or ())")
        outer = self.writer
        for field in known:
            value = f"{target}.{field.name}"
            condition = self.is_set(field, value)
            if field.type == STRUCT:
                condition += f" and {value} != {source.name(struct_of(field), 'C')}()"
            source.add(f"if {condition}:")
            source.depth += 1
            out, self.writer = source.fresh("o"), source.fresh("w")
            source.add(f"{out} = []", f"{self.writer} = {out}.append")
            self.write_field(field, value)
            self.flush()
            source.add(f"{tags}[{field.tag}] = b''.join({out})")
            source.depth -= 1
            self.writer = outer
        source.add(f"{outer}(tagged({tags}))")

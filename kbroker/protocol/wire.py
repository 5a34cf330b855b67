"""The wire types of Kafka's protocol, and how a message is declared with them.

A message is a class; its fields carry wire type, versions, nullability, default and tag as in Kafka's own schemas
(KIP-482). One class serves all versions. `codec` compiles the declarations into encoders and decoders.

    class Broker(Struct):
        node_id: int = int32()
        rack: str | None = string("1+", nullable="1+", default=None, ignorable=True)

Topic and directory ids are 16 plain bytes, because building a `uuid.UUID` costs more than decoding the rest of a topic.
`ZERO_UUID` means no id. A nested struct is None when it was not sent.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, TypeAlias, TypeVar, dataclass_transform

ZERO_UUID = bytes(16)
# The tag of kbroker's own fields. Kafka and older kbroker versions skip it. It is far above Kafka's tags, which start at 0.
OWN_TAG = 100

# The limits on the elements of one array and the tagged fields of one struct, as in Kafka 4.4. ARRAY_ELEMENTS_MAX also
# limits the total of variable-width array elements and tagged fields in a message.
ARRAY_ELEMENTS_MAX = 1_000_000
TAGGED_FIELDS_MAX = 10_000
STRING_BYTES_MAX = 32_767

INT8 = "int8"
INT16 = "int16"
INT32 = "int32"
INT64 = "int64"
UINT16 = "uint16"
FLOAT64 = "float64"
BOOL = "bool"
UUID = "uuid"
STRING = "string"
BYTES = "bytes"
RECORDS = "records"
STRUCT = "struct"
ARRAY = "array"

# The `struct` format letters of the fixed-width types. Adjacent fields of these types are packed in one call.
FIXED = {INT8: "b", INT16: "h", INT32: "i", INT64: "q", UINT16: "H", FLOAT64: "d", BOOL: "?", UUID: "16s"}


class Sized(Protocol):
    """Bytes of a known size that are read only when they are sent, such as a region of a file."""

    def __len__(self) -> int: ...


Part: TypeAlias = bytes | bytearray | memoryview | Sized
# Record batches. They are decoded as a view of the frame, and encoded as a separate part if they are large.
Records: TypeAlias = Part

ALWAYS = (0, 32_767)


def parse_versions(text: str) -> tuple[int, int]:
    """Return the first and the last version of "3+", "0-12" or "7"."""
    first, dash, last = text.partition("-")
    if dash:
        return int(first), int(last)
    if text.endswith("+"):
        return int(text[:-1]), ALWAYS[1]
    return int(text), int(text)


class Field:
    """One declared field. A tagged field is tagged in all its versions."""

    __slots__ = (
        "default",
        "ignorable",
        "name",
        "nullable",
        "of",
        "shared",
        "tag",
        "type",
        "uniform",
        "versions",
    )

    def __init__(
        self,
        kind: str,
        versions: str,
        default: Any,
        *,
        of: str | type[Struct] | None = None,
        nullable: str | None = None,
        ignorable: bool = False,
        tag: int | None = None,
        shared: bool = False,
        uniform: bool = False,
    ) -> None:
        self.name = ""  # set by the class it is declared in
        self.type = kind
        # The class of a STRUCT field, or the element type of an ARRAY field (a struct class or a type name).
        self.of = of
        self.versions = parse_versions(versions)
        self.nullable = parse_versions(nullable) if nullable is not None else None
        self.default = default
        # If True, the value is silently dropped in versions that do not have this field.
        self.ignorable = ignorable
        self.tag = tag
        # If True, several structs of a message may hold the same list, whose elements are then encoded only once.
        # An `arrays.FrozenArray` is not encoded again for later messages either.
        self.shared = shared
        # If True, the value may be an `arrays.UniformArray`.
        self.uniform = uniform

    def is_in(self, version: int) -> bool:
        return self.versions[0] <= version <= self.versions[1]

    def is_nullable(self, version: int) -> bool:
        return self.nullable is not None and self.nullable[0] <= version <= self.nullable[1]


def int8(versions: str = "0+", *, default: int = 0, ignorable: bool = False, tag: int | None = None) -> Any:
    return Field(INT8, versions, default, ignorable=ignorable, tag=tag)


def int16(versions: str = "0+", *, default: int = 0, ignorable: bool = False, tag: int | None = None) -> Any:
    return Field(INT16, versions, default, ignorable=ignorable, tag=tag)


def int32(versions: str = "0+", *, default: int = 0, ignorable: bool = False, tag: int | None = None) -> Any:
    return Field(INT32, versions, default, ignorable=ignorable, tag=tag)


def int64(versions: str = "0+", *, default: int = 0, ignorable: bool = False, tag: int | None = None) -> Any:
    return Field(INT64, versions, default, ignorable=ignorable, tag=tag)


def uint16(versions: str = "0+", *, default: int = 0, ignorable: bool = False, tag: int | None = None) -> Any:
    return Field(UINT16, versions, default, ignorable=ignorable, tag=tag)


def float64(versions: str = "0+", *, default: float = 0.0, ignorable: bool = False) -> Any:
    return Field(FLOAT64, versions, default, ignorable=ignorable)


def boolean(
    versions: str = "0+", *, default: bool = False, ignorable: bool = False, tag: int | None = None
) -> Any:
    return Field(BOOL, versions, default, ignorable=ignorable, tag=tag)


def uuid(versions: str = "0+", *, ignorable: bool = False, tag: int | None = None) -> Any:
    """Declare a UUID field of 16 bytes. Its default is `ZERO_UUID`."""
    return Field(UUID, versions, ZERO_UUID, ignorable=ignorable, tag=tag)


def string(
    versions: str = "0+",
    *,
    nullable: str | None = None,
    default: str | None = "",
    ignorable: bool = False,
    tag: int | None = None,
) -> Any:
    """Declare a UTF-8 string field of at most 32,767 bytes."""
    return Field(STRING, versions, default, nullable=nullable, ignorable=ignorable, tag=tag)


def binary(versions: str = "0+", *, nullable: str | None = None, ignorable: bool = False) -> Any:
    """Declare a bytes field. Decoding copies its value out of the frame."""
    return Field(BYTES, versions, b"", nullable=nullable, ignorable=ignorable)


def records(versions: str = "0+", *, nullable: str | None = None) -> Any:
    """Declare a field of record batches. It is decoded as a view of the frame, and any `Part` can be encoded."""
    return Field(RECORDS, versions, None, nullable=nullable)


def struct(
    of: type[Struct], versions: str = "0+", *, nullable: str | None = None, tag: int | None = None
) -> Any:
    """Declare a nested struct field. Its value is None if the struct was not sent, or was sent as null."""
    return Field(STRUCT, versions, None, of=of, nullable=nullable, tag=tag)


def array(
    of: str | type[Struct],
    versions: str = "0+",
    *,
    nullable: str | None = None,
    default: tuple[()] | None = (),
    ignorable: bool = False,
    tag: int | None = None,
    shared: bool = False,
    uniform: bool = False,
) -> Any:
    """Declare an array of structs, or of a primitive type such as INT32. Its default is an empty list."""
    return Field(
        ARRAY,
        versions,
        default,
        of=of,
        nullable=nullable,
        ignorable=ignorable,
        tag=tag,
        shared=shared,
        uniform=uniform,
    )


@dataclass_transform(kw_only_default=True)
class StructMeta(type):
    """The metaclass that turns a class body of fields into a slotted class with `FIELDS` and a keyword constructor."""

    def __new__(
        mcs,
        name: str,
        bases: tuple[type, ...],
        namespace: dict[str, Any],
        *,
        key: int | None = None,
        valid: str | None = None,
        flexible: int | None = None,
        extensible: bool = False,
    ) -> StructMeta:
        fields = []
        for attribute, field in namespace.items():
            if isinstance(field, Field):
                field.name = attribute
                fields.append(field)
        for field in fields:
            del namespace[field.name]
        namespace.setdefault("__slots__", tuple(field.name for field in fields))
        namespace["FIELDS"] = tuple(fields)
        if valid is not None:
            namespace.update(
                VALID=parse_versions(valid),
                FLEXIBLE=flexible,
                EXTENSIBLE=extensible,
                DECODERS={},
                ENCODERS={},
            )
        if key is not None:
            namespace.update(API_KEY=key)
        return super().__new__(mcs, name, bases, namespace)

    def __init__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **_: Any) -> None:
        super().__init__(name, bases, namespace)


class Struct(metaclass=StructMeta):
    """The base of all messages and their parts: fields by name, a keyword constructor, equality."""

    __slots__ = ("unknown_tags",)

    FIELDS: ClassVar[tuple[Field, ...]] = ()

    if TYPE_CHECKING:
        # Unknown tagged fields, which are kept and encoded again.
        unknown_tags: dict[int, bytes] | None = None
    else:

        def __init__(self, **values: Any) -> None:
            # Compile the constructor when the first instance is created, so that importing message classes stays cheap.
            cls = type(self)
            cls.__init__ = compile_constructor(cls)
            cls.__init__(self, **values)

    __hash__ = None  # type: ignore[assignment]  # mutable

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        names = (*type(self).__slots__, "unknown_tags")
        return all(getattr(self, name) == getattr(other, name) for name in names)

    def __repr__(self) -> str:
        """Show only the size of bytes fields, because they may be large or contain a password."""
        shown = []
        for field in self.FIELDS:
            value = getattr(self, field.name)
            if field.type in (BYTES, RECORDS) and value is not None:
                value = f"<{len(value)} bytes>"
            shown.append(
                f"{field.name}={value}" if field.type in (BYTES, RECORDS) else f"{field.name}={value!r}"
            )
        return f"{type(self).__name__}({', '.join(shown)})"


class Message(Struct):
    """A request or a response: `class XRequest(Message, key=0, valid="3-13", flexible=9)`.

    Messages without an API (keys and values of records in internal topics) are declared without `key`.
    """

    __slots__ = ()

    API_KEY: ClassVar[int]
    # First and last version.
    VALID: ClassVar[tuple[int, int]]
    # First version with compact lengths and tagged fields.
    FLEXIBLE: ClassVar[int | None]
    # If True, later versions only append fields, so the decoder ignores trailing bytes.
    EXTENSIBLE: ClassVar[bool]
    DECODERS: ClassVar[dict[int, Any]]  # by version, filled by `codec` on first use
    ENCODERS: ClassVar[dict[int, Any]]


_FRESH_LIST = object()


def compile_constructor(cls: type[Struct]) -> Any:
    """Compile an `__init__` with one keyword per field, as fast as one written by hand."""
    scope: dict[str, Any] = {"fresh": _FRESH_LIST}
    parameters, body = [], []
    for field in cls.FIELDS:
        name = field.name
        if field.default == ():
            parameters.append(f"{name}=fresh")
            body.append(f" self.{name} = {name} if {name} is not fresh else []\n")
        else:
            parameters.append(f"{name}={field.default!r}")
            body.append(f" self.{name} = {name}\n")
    star = ", *, " if parameters else ""
    source = f"def __init__(self{star}{', '.join(parameters)}):\n{''.join(body)} self.unknown_tags = None\n"
    exec(source, scope)
    constructor = scope["__init__"]
    constructor.__qualname__ = f"{cls.__qualname__}.__init__"
    return constructor


S = TypeVar("S", bound=Struct)


def compile_builder(cls: type[S], *names: str) -> Callable[..., S]:
    """Compile a function that builds a struct from positional values for the fields `names`. Other fields get defaults.

    It takes a third of the time of the keyword constructor, which matters for structs that occur once per partition.
    """
    lines = [f"def build({', '.join(names)}):", " self = new(cls)"]
    for field in cls.FIELDS:
        default = "[]" if field.default == () else repr(field.default)
        lines.append(f" self.{field.name} = {field.name if field.name in names else default}")
    scope: dict[str, Any] = {"new": object.__new__, "cls": cls}
    exec("\n".join([*lines, " self.unknown_tags = None", " return self"]), scope)
    build: Callable[..., S] = scope["build"]
    return build

"""Print a descriptor as .proto text that protoc compiles back to the same descriptor.

A record identifies its message type by index, and the entry types generated for map fields take up indexes too. To
preserve the indexes, a nested message is printed before any map field whose entry type follows it in the descriptor.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any

from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pool import DescriptorPool

from kbroker.schemas.protobuf.literals import quoted, without_plus
from kbroker.schemas.protobuf.options import assignments

_FIELD_NUMBER_MAX = 2**29 - 1
_ENUM_NUMBER_MAX = 2**31 - 1
_VISIBILITY = ("", "local ", "export ")  # the keyword for each `visibility` value, added in edition 2024

Lines = Iterator[str]


def printed(
    file: FileDescriptorProto, pool: DescriptorPool, *, normalize: bool, is_rooted: bool = False
) -> str:
    """Return the .proto text of `file`. `normalize` sorts the imports, fields, and reserved numbers and names.

    `is_rooted` puts a dot before the names of custom options, so that protoc looks them up in the outermost scope.
    """
    return "\n".join(_Printer(file, pool, normalize, is_rooted).file()).rstrip() + "\n"


def type_name(field: Field) -> str:
    return field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower()


def default_json_name(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(each[:1].upper() + each[1:] for each in others)


class _Scope:
    """Tracks which messages of a file or parent message remain to be printed.

    Map entry types and groups are `inline`: their field declares them, so they are not printed separately.
    """

    def __init__(self, name: str, messages: Sequence[DescriptorProto], fields: Iterable[Field]) -> None:
        self.name = name
        groups = {each.type_name for each in fields if each.type == Field.TYPE_GROUP}
        self.has_groups = bool(groups)
        self.inline = {
            full: each
            for each in messages
            if (full := f"{name}.{each.name}") in groups or each.options.map_entry
        }
        self._waiting = deque(messages)

    def take_before(self, fields: Iterable[Field]) -> Iterator[DescriptorProto]:
        """Yield the messages that must be printed before `fields` to keep their indexes."""
        for field in fields:
            if field.type_name in self.inline:
                while self._waiting and not self._is_inline(message := self._waiting.popleft()):
                    yield message

    def take_rest(self) -> list[DescriptorProto]:
        return [each for each in self._waiting if not self._is_inline(each)]

    def _is_inline(self, message: DescriptorProto) -> bool:
        return f"{self.name}.{message.name}" in self.inline


class _Printer:
    def __init__(
        self, file: FileDescriptorProto, pool: DescriptorPool, normalize: bool, is_rooted: bool
    ) -> None:
        self._file = file
        self._pool = pool
        self._normalize = normalize
        self._is_rooted = is_rooted
        self._syntax = file.syntax or "proto2"

    def file(self) -> Lines:
        file = self._file
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        scope = _Scope(f".{file.package}" if file.package else "", file.message_type, file.extension)
        parts: list[Iterable[str]] = [self._imports(), self._option_lines(file.options)]
        parts.append(list(self._extensions(file.extension, scope)))
        parts += [self._message(each, scope) for each in scope.take_rest()]
        parts += [*map(self._enum, file.enum_type), *map(self._service, file.service)]
        for part in parts:
            if lines := list(part):
                yield from ("", *lines)

    def _imports(self) -> Lines:
        file = self._file
        words = dict.fromkeys(file.public_dependency, "public ") | dict.fromkeys(
            file.weak_dependency, "weak "
        )
        yield from self._sorted(
            f"import {words.get(at, '')}{quoted(name)};" for at, name in enumerate(file.dependency)
        )
        yield from self._sorted(
            f"import option {quoted(name)};" for name in getattr(file, "option_dependency", ())
        )

    def _message(self, message: DescriptorProto, outer: _Scope) -> Lines:
        return _block(f"{_visibility(message)}message {message.name}", self._body(message, outer))

    def _body(self, message: DescriptorProto, outer: _Scope) -> Lines:
        scope = _Scope(
            f"{outer.name}.{message.name}", message.nested_type, [*message.field, *message.extension]
        )
        yield from self._option_lines(message.options)
        yield from self._reserved(message, end_offset=1, number_max=_FIELD_NUMBER_MAX)
        for fields in self._field_blocks(message, keeps_order=scope.has_groups):
            for nested in scope.take_before(fields):
                yield from self._message(nested, scope)
            lines = [line for each in fields for line in self._field(each, scope)]
            if _is_in_oneof(fields[0]):
                oneof = message.oneof_decl[fields[0].oneof_index]
                lines = list(_block(f"oneof {oneof.name}", [*self._option_lines(oneof.options), *lines]))
            yield from lines
        for span in message.extension_range:
            numbers = _range(span.start, span.end - 1, _FIELD_NUMBER_MAX)
            yield f"extensions {numbers}{self._brackets(span.options)};"
        yield from self._extensions(message.extension, scope)
        for nested in scope.take_rest():
            yield from self._message(nested, scope)
        for enum in message.enum_type:
            yield from self._enum(enum)

    def _field_blocks(self, message: DescriptorProto, *, keeps_order: bool) -> list[list[Field]]:
        """Group the fields for printing: one list for each oneof, and a single-item list for every other field."""
        fields = list(message.field)
        if self._normalize and not keeps_order:
            fields.sort(key=lambda each: each.number)
        blocks: dict[int, list[Field]] = {}
        for field in fields:
            blocks.setdefault(-field.oneof_index if _is_in_oneof(field) else field.number, []).append(field)
        return list(blocks.values())

    def _extensions(self, extensions: Iterable[Field], scope: _Scope) -> Lines:
        for extendee, same in groupby(extensions, lambda each: each.extendee):
            lines: list[str] = []
            for field in same:
                before = [line for each in scope.take_before([field]) for line in self._message(each, scope)]
                if before and lines:
                    yield from _block(f"extend {extendee}", lines)
                    lines = []
                yield from before
                lines += self._field(field, scope)
            yield from _block(f"extend {extendee}", lines)

    def _field(self, field: Field, scope: _Scope) -> Lines:
        rest = f"= {field.number}{self._brackets(field.options, *_pseudo_options(field))}"
        inline = scope.inline.get(field.type_name)
        if inline is not None and field.type == Field.TYPE_GROUP:
            yield from _block(f"{self._label(field)}group {inline.name} {rest}", self._body(inline, scope))
        elif inline is not None and inline.options.map_entry:
            yield f"map<{', '.join(map(type_name, inline.field))}> {field.name} {rest};"
        else:
            yield f"{self._label(field)}{type_name(field)} {field.name} {rest};"

    def _label(self, field: Field) -> str:
        if field.label == Field.LABEL_REPEATED:
            return "repeated "
        if field.label == Field.LABEL_REQUIRED:
            return "required "
        return (
            "optional "
            if field.proto3_optional or (self._syntax == "proto2" and not _is_in_oneof(field))
            else ""
        )

    def _enum(self, enum: EnumDescriptorProto) -> Lines:
        """Print an enum. The values are never sorted, because the first value is the default."""
        lines = [
            *self._option_lines(enum.options),
            *self._reserved(enum, end_offset=0, number_max=_ENUM_NUMBER_MAX),
        ]
        lines += [f"{each.name} = {each.number}{self._brackets(each.options)};" for each in enum.value]
        return _block(f"{_visibility(enum)}enum {enum.name}", lines)

    def _service(self, service: descriptor_pb2.ServiceDescriptorProto) -> Lines:
        lines = self._option_lines(service.options)
        for method in service.method:
            takes = "stream " * method.client_streaming + method.input_type
            returns = "stream " * method.server_streaming + method.output_type
            head, options = (
                f"rpc {method.name}({takes}) returns ({returns})",
                self._option_lines(method.options),
            )
            lines += _block(head, options) if options else [f"{head};"]
        return _block(f"service {service.name}", lines)

    def _reserved(
        self, owner: DescriptorProto | EnumDescriptorProto, *, end_offset: int, number_max: int
    ) -> Lines:
        spans = self._sorted((each.start, each.end - end_offset) for each in owner.reserved_range)
        if spans:
            yield f"reserved {', '.join(_range(first, last, number_max) for first, last in spans)};"
        if names := self._sorted(owner.reserved_name):
            yield f"reserved {', '.join(map(str if self._syntax == 'editions' else quoted, names))};"

    def _option_lines(self, options: Any) -> list[str]:
        return [f"option {each};" for each in assignments(options, self._pool, is_rooted=self._is_rooted)]

    def _brackets(self, options: Any, *first: str) -> str:
        every = [*first, *assignments(options, self._pool, is_rooted=self._is_rooted)]
        return f" [{', '.join(every)}]" if every else ""

    def _sorted(self, values: Iterable[Any]) -> list[Any]:
        return sorted(values, key=_sort_key) if self._normalize else list(values)


def _sort_key(value: Any) -> Any:
    # The protobuf library returns a name that is not valid UTF-8 as bytes. Encoding keeps the order of the other names.
    return value.encode() if isinstance(value, str) else value


def _pseudo_options(field: Field) -> Iterator[str]:
    if field.HasField("default_value"):
        value = field.default_value
        if field.type == Field.TYPE_STRING:
            value = quoted(value)
        elif field.type == Field.TYPE_BYTES:  # the descriptor stores a bytes default already escaped
            value = f'"{value}"'
        yield f"default = {without_plus(value)}"
    if field.HasField("json_name") and field.json_name != default_json_name(field.name):
        yield f"json_name = {quoted(field.json_name)}"


def _is_in_oneof(field: Field) -> bool:
    return field.HasField("oneof_index") and not field.proto3_optional


def _visibility(declared: DescriptorProto | EnumDescriptorProto) -> str:
    return _VISIBILITY[getattr(declared, "visibility", 0)]


def _range(first: int, last: int, number_max: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last == number_max else last}"


def _block(head: str, lines: Iterable[str]) -> Lines:
    yield f"{head} {{"
    yield from (f"  {line}" for line in lines)
    yield "}"

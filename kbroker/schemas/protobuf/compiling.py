"""Compile a schema and its references, each given as .proto text or as a base64 descriptor, into validated descriptors.

Reference names are user input, so they are never used as paths. Each reference gets a numbered file name, and the
imports are rewritten to match. If protoc rejects a text, the compilation is repeated with the repairs of `repairs.py`.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from kbroker.schemas.errors import INVALID_REFERENCE, UNDEFINED, InvalidSchema, SchemaTooLarge
from kbroker.schemas.json_text import shown
from kbroker.schemas.protobuf import built_in, repairs
from kbroker.schemas.protobuf.evolution import descriptors
from kbroker.schemas.protobuf.java_text import Translation, translate
from kbroker.schemas.protobuf.literals import COMMENT, STRING, unquoted
from kbroker.schemas.protobuf.protoc import PROTOC

_MAIN = "schema.proto"
# The file passed to protoc. It only imports the main file, which may be a descriptor instead of a text file.
_ROOT = "root.proto"
# The maximum number of protoc runs for one compilation. protoc reports only a few errors at a time, so each run may reveal
# another shadowed option name. After the last run, its errors are reported.
_RUNS_MAX = 6
_BASE64 = re.compile(r"[A-Za-z0-9+/\r\n]++={0,2}")
_GAP = rf"(?:\s|{COMMENT})*+"
_IMPORT = re.compile(rf"{COMMENT}|{STRING}|(?<!\w)(import{_GAP}(?:(?:public|weak|option){_GAP})?)({STRING})")
_META_OPTION = re.compile(r"\(\.?confluent\.\w+_meta\)")
_NUMBERED = re.compile(r"\b(?:texts/)?(reference-\d+|schema)\.proto(?::(\d+):\d+)?")
# Maps phrases in protoc's error messages, which may quote the schema, to descriptions that do not (`SchemaError.rule`).
_RULES = {
    'Expected ";"': "a semicolon is missing",
    "Expected ": "the syntax is wrong",
    "is not defined": UNDEFINED,
    "already defined": "a name is defined twice",
    "already been used": "a field's number is used twice",
    "reserved": "a reserved name or number is used",
}


def is_descriptor(text: str) -> bool:
    return _BASE64.fullmatch(text.strip()) is not None


class Compiled(NamedTuple):
    """A compiled schema. In `files`, each file follows the files that it imports, so the schema's own file is last."""

    files: list[FileDescriptorProto]
    translation: Translation  # the result of `java_text.translate` for the schema's own text
    has_shadowed_options: bool  # whether protoc accepted the schema's own text only after dots were added


def compile_files(text: str, references: Mapping[str, str], *, is_stored: bool) -> Compiled:
    """Compile a schema. `is_stored` means that a registry has already stored the text, as it has all references."""
    try:
        return _Compilation(references).run(text)
    except InvalidSchema:
        repaired = {name: repairs.from_karapace(each) for name, each in references.items()}
        own = repairs.from_karapace(text) if is_stored else text
        if (own, repaired) == (text, references):
            raise
    return _Compilation(repaired).run(own)


class _Compilation:
    def __init__(self, references: Mapping[str, str]) -> None:
        self._references = references
        # The file path and the first word of each shadowed option name.
        self._shadowed: set[tuple[str, str]] = set()
        self._paths: dict[str, str] = {}  # import name -> the path that protoc sees
        self._waiting: list[tuple[str, str]] = []
        self._texts = {_ROOT: f'syntax = "proto3"; import public "{_MAIN}";'.encode()}
        self._descriptors = FileDescriptorSet()
        self._translation = Translation("", {})

    def run(self, text: str) -> Compiled:
        if not text.strip():
            raise InvalidSchema("the text is empty")
        self._waiting.append((_MAIN, text))
        while self._waiting:
            self._add(*self._waiting.pop())
        names = {path: name for name, path in self._paths.items()}
        try:
            files = list(FileDescriptorSet.FromString(self._compile()).file)[:-1]
        except InvalidSchema as error:
            raise _refusal(str(error), names) from None
        except DecodeError:
            raise SchemaTooLarge("the schema's messages are nested too deeply") from None
        names[_MAIN] = "default"  # the file name that other registries give the schema
        while names[_MAIN] in self._paths:
            names[_MAIN] += "_"
        for file in files:
            file.name = names[file.name]
            _rename_imports(file, names.__getitem__)
        _order_messages(files[-1], self._translation.orders)
        return Compiled(files, self._translation, any(path == _MAIN for path, _ in self._shadowed))

    def _compile(self) -> bytes:
        descriptors = self._descriptors.SerializeToString()
        for _ in range(_RUNS_MAX - 1):
            try:
                return PROTOC.compile(_ROOT, self._texts, descriptors)
            except InvalidSchema as error:
                found = {each for each in repairs.shadowed_in(str(error)) if each[0] in self._texts}
                if found <= self._shadowed:
                    raise
            self._shadowed |= found
            for path, word in found:
                self._texts[path] = repairs.with_rooted_options(self._texts[path].decode(), word).encode()
        return PROTOC.compile(_ROOT, self._texts, descriptors)

    def _add(self, path: str, text: str) -> None:
        if is_descriptor(text):
            file = _decoded(text)
            file.name = path
            _rename_imports(file, self._path_of)
            self._descriptors.file.append(file)
            return
        translation = translate(text)
        if path == _MAIN:
            self._translation = translation
        imported = set()

        def rewritten(found: re.Match[str]) -> str:
            if found[1] is None:
                return found[0]
            imported.add(name := unquoted(found[2]))
            try:
                return f'{found[1]}"{self._path_of(name)}"'
            except InvalidSchema as error:
                error.line = found.string.count("\n", 0, found.end()) + 1 if path == _MAIN else None
                raise

        text = _IMPORT.sub(rewritten, translation.text)
        # Confluent's converters use the confluent.*_meta options without importing confluent/meta.proto.
        if built_in.CONFLUENT_META not in imported and _META_OPTION.search(_IMPORT.sub("", text)):
            text += f'\nimport "{self._path_of(built_in.CONFLUENT_META)}";'
        try:
            self._texts[path] = text.encode()
        except UnicodeEncodeError:
            raise InvalidSchema("the text contains an unpaired surrogate") from None

    def _path_of(self, name: str) -> str:
        """Return the path that protoc sees for the import `name`. On first use, also queue the file for compilation."""
        if name in self._paths:
            return self._paths[name]
        path, text = name, built_in.text_of(name)
        # A registered reference overrides a built-in file, except in google/protobuf, where protoc needs its own
        # copies.
        if name in self._references and not (text and name.startswith("google/protobuf/")):
            path, text = f"reference-{len(self._paths)}.proto", self._references[name]
        if text is None:
            raise InvalidSchema(
                f"the import {shown(str(name))} is not built in. Add it as a reference",
                "an import is not built in. Add it as a reference",
            )
        self._paths[name] = path
        self._waiting.append((path, text))
        return path


def _decoded(text: str) -> FileDescriptorProto:
    try:
        file = FileDescriptorProto.FromString(base64.b64decode(text))
    except (DecodeError, ValueError):
        raise InvalidSchema("the text is neither a .proto file nor a FileDescriptorProto in base64") from None
    if not any(field.name != "name" for field, _ in file.ListFields()):
        raise InvalidSchema("the text is neither a .proto file nor a FileDescriptorProto in base64")
    return file


def _order_messages(file: FileDescriptorProto, orders: Mapping[str, list[str]]) -> None:
    """Restore the order that nested messages had in the Java client's text, since the order determines message indexes.

    protoc puts each generated map entry type at the position of its map field instead.
    """
    for name, message in descriptors(file) if orders else ():
        if name in orders:
            _sort_nested(message, orders[name])


def _sort_nested(message: DescriptorProto, order: list[str]) -> None:
    indexes = {name: index for index, name in enumerate(order)}
    message.nested_type.sort(key=lambda each: indexes.get(each.name, len(indexes)))


def _rename_imports(file: FileDescriptorProto, rename: Callable[[str], str]) -> None:
    # `option_dependency` was added for edition 2024, and is missing in older Protobuf releases.
    for imports in (
        file.dependency,
        getattr(file, "option_dependency", []),
    ):
        for index, name in enumerate(imports):
            imports[index] = rename(name)


def _refusal(errors: str, names: Mapping[str, str]) -> InvalidSchema:
    """Build an InvalidSchema from protoc's errors, replacing the numbered file names with the reference names.

    The first error determines `line` and `rule`.
    """
    first = _NUMBERED.search(errors)
    words = errors[first.end() :].partition(".proto:")[0] if first else ""
    rule = next((rule for sign, rule in _RULES.items() if sign in words), "protoc rejected it")
    is_own = first is None or first[1] == "schema"
    error = InvalidSchema(
        _NUMBERED.sub(lambda found: _place(found, names), errors), rule if is_own else INVALID_REFERENCE
    )
    error.line = int(first[2]) if first and first[2] and is_own else None
    return error


def _place(found: re.Match[str], names: Mapping[str, str]) -> str:
    name = names.get(f"{found[1]}.proto")
    file = "the schema" if name is None else f"the reference {shown(name)}"
    return f"line {found[2]} of {file}" if found[2] else file

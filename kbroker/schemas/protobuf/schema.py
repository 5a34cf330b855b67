"""A Protobuf schema with its imports.

A record identifies its message type by indexes. Confluent's Java deserializer counts the messages in the stored text,
including map entry types if the text declares them, and it cannot parse Protobuf Editions. A text from the Java client
is therefore stored unchanged if rewriting it to `map<,>` would change an index, or if it represents an Editions file.
Such a text counts as a different schema from the .proto file that it was generated from.

The names of custom options get a leading dot only in a schema that needs it, because the text determines a schema's
GUID. Identities are always computed without the dots.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any, Self

from google.protobuf.descriptor_pb2 import Edition, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from kbroker.schemas.errors import InvalidSchema, SchemaTooLarge
from kbroker.schemas.limits import NAME_CHARACTERS_MAX, TEXT_CHARACTERS_MAX
from kbroker.schemas.model import PROTOBUF, Incompatibility, Schema
from kbroker.schemas.protobuf import evolution
from kbroker.schemas.protobuf.compiling import compile_files, is_descriptor
from kbroker.schemas.protobuf.printing import default_json_name, printed

_EDITIONS = [number for name, number in Edition.items() if name.startswith("EDITION_20")]
# Matches a blank line inside a message. kbroker never prints one, so such a stored text came from another registry.
_OF_ANOTHER_REGISTRY = re.compile(r"\n *+\n ")
_SYNTAX = re.compile(r"\b(?:syntax|edition)\s*+=")
_CUSTOM_OPTION = re.compile(r"\(([\w.]++)\) = ")


class ProtobufSchema(Schema):
    schema_type = PROTOBUF

    def __init__(self, text: str, references: Mapping[str, str], *, is_new: bool) -> None:
        self._is_descriptor = is_descriptor(text)
        self._is_rooted = False
        self._load(text, references, is_stored=not is_new)
        if (is_new or self._is_descriptor) and self._has_shadowed_options(references):
            self._is_rooted = True
            self.text = self._printed(self._files[-1], normalize=False)
        if self._is_descriptor:
            # Some descriptors cannot be expressed as .proto text. The text is what is stored, so check that it
            # compiles.
            self._load(self.text, references)
        elif self._counts_entries or self._is_javas_edition:
            self.text = text
        elif not is_new and "map<" in self.text and _OF_ANOTHER_REGISTRY.search(text):
            # Confluent prints all fields before the nested messages, which gives map entry types the last indexes. The
            # original file may have declared its maps before or after those messages, so match both orders.
            orders = (
                printed(self._files[-1], self._pool, normalize=True),
                self._with_entries_last(normalize=True),
            )
            self.other_identities = tuple(map(self._digest, orders))
            if _has_ambiguous_index(self._files[-1]):
                self._load(self._with_entries_last(normalize=False), references)

    @cached_property
    def normalized_text(self) -> str:
        # Normalizing serializers do not count map entry types in message indexes, but descriptors do. With the entry
        # types last, both give the same indexes.
        if self._counts_entries:
            return self._printed(_entries_last(self._copy()), normalize=True)
        if self._is_javas_edition:
            return self.text
        return self._printed(self._files[-1], normalize=True) if self._is_rooted else self._sorted_text

    @property
    def identity(self) -> bytes:
        return self._digest(self._sorted_text, self._counts_entries, self._is_javas_edition)

    def forms(self, *, normalize: bool) -> list[str]:
        return super().forms(normalize=normalize)[: 1 if self._counts_entries else None]

    def identities(self, *, normalize: bool, is_look_up: bool) -> list[bytes]:
        return list(dict.fromkeys(self._identities(normalize=normalize, is_look_up=is_look_up)))

    def _identities(self, *, normalize: bool, is_look_up: bool) -> Iterator[bytes]:
        own = self._sorted_text
        if self._counts_entries and normalize:
            yield from map(self._digest, (self._with_entries_last(normalize=True), own))
        else:
            yield self.identity
            # Also match the Java client's rendering of an Editions file, because every client can parse that text.
            yield self._digest(own, self._counts_entries, is_javas_edition=True)
        if self._is_descriptor:  # a client that sends a descriptor counts map entry types in its indexes
            yield from (self._digest(own, True, each) for each in (False, True))
            return
        if self._counts_entries and not normalize:
            return
        # A client that sends `map<,>` syntax does not count map entry types, so match a schema that has them last.
        if "map<" in own and not self._is_javas_edition:
            yield self._digest(self._with_entries_last(normalize=True))
        if normalize:
            yield self._digest(self._as_confluent_normalizes(), False, self._is_javas_edition)
        if is_look_up and (self._is_javas_edition or not self._has_syntax):
            # The Java client prints an Editions file as proto2, without its edition, so a lookup tries every edition. A
            # registration must add a new version instead, because the Java client cannot parse the original Editions
            # file.
            yield from (self._digest(self._text_in(edition)) for edition in _EDITIONS)

    @cached_property
    def serialized(self) -> str:
        file = self._copy()
        # Remove the default JSON names, which protoc adds here but omits from the descriptors in generated code.
        for _, message in evolution.descriptors(file):
            for field in (*message.field, *message.extension):
                if field.json_name == default_json_name(field.name):
                    field.ClearField("json_name")
        for field in file.extension:
            field.ClearField("json_name")
        return base64.b64encode(file.SerializeToString()).decode()

    def native(self) -> Any:
        return self._pool.FindFileByName(self._files[-1].name)

    def compare(self, writer: Self) -> list[Incompatibility]:
        return evolution.compare(self._outline, writer._outline)

    def field_names(self) -> set[str]:
        return {field.name for message in self._files[-1].message_type for field in message.field}

    @cached_property
    def _outline(self) -> evolution.Outline:
        return evolution.Outline(self._files)

    @cached_property
    def _sorted_text(self) -> str:
        return printed(self._files[-1], self._pool, normalize=True)

    def _with_entries_last(self, *, normalize: bool) -> str:
        return printed(_entries_last(self._copy()), self._pool, normalize=normalize)

    def _as_confluent_normalizes(self) -> str:
        """Return the normalized text with enum values sorted too, as Confluent does. In proto3, zero stays first."""
        file = _entries_last(self._copy())
        is_proto3 = file.syntax == "proto3"
        nested = [enum for _, message in evolution.descriptors(file) for enum in message.enum_type]
        for enum in (*file.enum_type, *nested):
            enum.value.sort(key=lambda each: (is_proto3 and each.number != 0, each.number, each.name))
        return printed(file, self._pool, normalize=True)

    def _text_in(self, edition: Any) -> str:
        file = self._copy()
        file.syntax, file.edition = "editions", edition
        return printed(file, self._pool, normalize=True)

    def _digest(self, text: str, counts_entries: bool = False, is_javas_edition: bool = False) -> bytes:
        return self.digest(f"{counts_entries} {is_javas_edition} {text}")

    def _copy(self) -> FileDescriptorProto:
        file = FileDescriptorProto()
        file.CopyFrom(self._files[-1])
        return file

    def _printed(self, file: FileDescriptorProto, *, normalize: bool) -> str:
        """Return a text to store, which unlike the text for an identity has the dots that its option names need."""
        return printed(file, self._pool, normalize=normalize, is_rooted=self._is_rooted)

    def _has_shadowed_options(self, references: Mapping[str, str]) -> bool:
        """Tell whether protoc would reject an option name in `self.text`, or resolve it to another option."""
        names = _CUSTOM_OPTION.findall(self.text)
        if not names:
            return False
        try:
            again = compile_files(self.text, references, is_stored=False)
            text = printed(again.files[-1], self._pool, normalize=False)
        except InvalidSchema:
            return True
        return again.has_shadowed_options or sorted(names) != sorted(_CUSTOM_OPTION.findall(text))

    def _load(self, text: str, references: Mapping[str, str], *, is_stored: bool = False) -> None:
        self._files, translation, _ = compile_files(text, references, is_stored=is_stored)
        self._counts_entries, self._is_javas_edition = translation.counts_entries, translation.is_edition
        self._has_syntax = _SYNTAX.search(text) is not None
        for file in self._files:
            if any(
                len(file.package) + len(name) > NAME_CHARACTERS_MAX for name, _ in evolution.descriptors(file)
            ):
                raise SchemaTooLarge(f"a message's full name has more than {NAME_CHARACTERS_MAX} characters")
        self._pool = DescriptorPool()
        try:
            for file in self._files:
                self._pool.AddSerializedFile(file.SerializeToString())
        except (TypeError, ValueError) as error:
            raise InvalidSchema(f"the protobuf library cannot use the schema: {error}") from None
        self.text = self._printed(self._files[-1], normalize=False)
        if len(self.text) > TEXT_CHARACTERS_MAX:
            raise SchemaTooLarge(
                "after its type names are fully qualified, the schema has more than "
                f"{TEXT_CHARACTERS_MAX:,} characters"
            )


def _entries_last(file: FileDescriptorProto) -> FileDescriptorProto:
    for _, message in evolution.descriptors(file):
        message.nested_type.sort(key=lambda each: each.options.map_entry)
    return file


def _has_ambiguous_index(file: FileDescriptorProto) -> bool:
    """Return whether some message index refers to different messages depending on whether map entry types are counted."""
    for _, message in evolution.descriptors(file):
        indexes = [index for index, each in enumerate(message.nested_type) if not each.options.map_entry]
        if any(rank < index < len(indexes) for rank, index in enumerate(indexes)):
            return True
    return False

"""A Protobuf schema with its imports."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from functools import cached_property
from typing import Any, Self

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from kbroker.schemas.errors import InvalidSchema, SchemaTooLarge
from kbroker.schemas.limits import NAME_CHARACTERS_MAX, TEXT_CHARACTERS_MAX
from kbroker.schemas.model import PROTOBUF, Incompatibility, Schema
from kbroker.schemas.protobuf import evolution
from kbroker.schemas.protobuf.compiling import compile_files, is_descriptor
from kbroker.schemas.protobuf.printing import default_json_name, printed


class ProtobufSchema(Schema):
    schema_type = PROTOBUF

    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        self._load(text, references)
        if is_descriptor(text):
            # A descriptor can hold what no text can say. The text is what gets stored, so it must compile.
            self._load(self.text, references)

    @cached_property
    def normalized_text(self) -> str:
        return printed(self._files[-1], self._pool, normalize=True)

    @cached_property
    def serialized(self) -> str:
        file = FileDescriptorProto()
        file.CopyFrom(self._files[-1])
        # protoc adds each JSON name here, but not to the descriptors in generated code.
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

    def _load(self, text: str, references: Mapping[str, str]) -> None:
        self._files = compile_files(text, references)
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
            raise InvalidSchema(f"the library protobuf cannot use the schema: {error}") from None
        self.text = printed(self._files[-1], self._pool, normalize=False)
        if len(self.text) > TEXT_CHARACTERS_MAX:
            raise SchemaTooLarge(
                f"with full type names the schema has more than {TEXT_CHARACTERS_MAX:,} characters"
            )

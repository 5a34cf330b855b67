"""Protobuf data as Confluent's serializers write it: indexes that identify the message type, followed by the message."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError, EncodeError

from kbroker.protocol.records import varint
from kbroker.schemas.data import protobuf_evolution
from kbroker.schemas.data.codec import (
    TOO_DEEP,
    BadData,
    Encoded,
    Readable,
    TypeMismatch,
    parsed,
    short,
    values_allowed,
)
from kbroker.schemas.data.conversion import fingerprint_of
from kbroker.schemas.data.protobuf_json import WELL_KNOWN, WRAPPERS, json_of
from kbroker.schemas.numbers import ExactFloat

# The parser allocates memory for every field of every nested message, although an empty message takes only two bytes.
# Data that could make the parser allocate more fields than this is rejected.
FIELDS_MAX = 8_000_000
INDEXES_MAX = 100  # maximum number of message indexes, one for each level of nested declarations
MESSAGE_CHARACTERS_MAX = 300
_WRAPPERS_FILE = "google/protobuf/wrappers.proto"


class ProtobufCodec:
    """Converts the messages of one Protobuf `FileDescriptor` to and from JSON."""

    def __init__(self, file: Any) -> None:
        self._file = file
        # Serializers that compute message indexes from the descriptor count the generated map entry types. Serializers
        # that use the .proto text do not. Accept both, and prefer the descriptor's numbering.
        by_descriptor = dict(_messages(file, (), counts_maps=True))
        self._by_indexes = dict(_messages(file, (), counts_maps=False)) | by_descriptor
        self._indexes = {each.full_name: path for path, each in by_descriptor.items()}
        self._widths = _widths_by_tag(list(self._by_indexes.values()))
        self._widest = max(self._widths.values(), default=0)

    def decode(self, data: bytes) -> Readable:
        """Decode data that consists of message indexes followed by the message that they identify."""
        values = values_allowed(data)
        indexes, start = _indexes_in(data)
        descriptor = self._by_indexes.get(indexes)
        if descriptor is None:
            raise BadData(f"the schema has no message with the indexes {short(str(list(indexes)))}")
        self._check_room(data)
        try:
            message = message_factory.GetMessageClass(descriptor).FromString(data[start:])
            text, left_out = json_of(message, values, self._check_room)
        except (DecodeError, UnicodeDecodeError):
            raise BadData(
                f"it is not a valid {descriptor.full_name}, or is nested more than 100 levels deep"
            ) from None
        except RecursionError:
            raise BadData(TOO_DEEP) from None
        return Readable(text, descriptor.full_name, left_out)

    def fingerprint(self, type_name: str) -> str:
        """Return the hash of a message and of the types that it uses."""
        message = self._message(type_name)
        return fingerprint_of(message and protobuf_evolution.outline_of(message))

    def conversion_from(self, original: ProtobufCodec, type_name: str) -> Any:
        """Return the descriptor of the original message if its JSON must be converted."""
        old, new = original._message(type_name), self._message(type_name)
        return old if old and new and protobuf_evolution.needs_conversion(old, new) else None

    def encode(self, text: str, message: str = "", *, decoded_as: str = "", original: Any = None) -> Encoded:
        """Encode JSON text as Protobuf. Field names may be spelled as in the .proto file or in camel case."""
        if decoded_as and decoded_as not in self._indexes:
            raise TypeMismatch(decoded_as, f"the schema has only {', '.join(self._indexes) or 'other types'}")
        indexes = self._indexes_of(message or decoded_as)
        if decoded_as and indexes != self._indexes[decoded_as]:
            raise TypeMismatch(decoded_as, f"the message {message} was specified")
        descriptor, value = self._by_indexes[indexes], parsed(text, ExactFloat)
        if not isinstance(value, dict) and descriptor.full_name not in WELL_KNOWN:
            raise BadData(f"it is not an object with the fields of {descriptor.full_name}")
        # The library recognizes a wrapper by its file's name, which is lost when that file is registered as a schema.
        is_renamed_wrapper = descriptor.full_name in WRAPPERS and descriptor.file.name != _WRAPPERS_FILE
        if is_renamed_wrapper and not isinstance(value, dict):
            value = {"value": value}
        if original is not None:
            value = protobuf_evolution.converted(original, descriptor, value)
        built = message_factory.GetMessageClass(descriptor)()
        try:
            json_format.ParseDict(value, built, descriptor_pool=self._file.pool)
            data = built.SerializeToString(deterministic=True)
        except RecursionError:
            raise BadData(TOO_DEEP) from None
        except (
            json_format.Error,
            EncodeError,
            ValueError,
            TypeError,
            LookupError,
            AttributeError,
            OverflowError,
        ) as error:
            raise BadData(short(" ".join(str(error).split()).rstrip("."), MESSAGE_CHARACTERS_MAX)) from None
        return Encoded(data, b"\0" if indexes == (0,) else b"".join(map(varint, (len(indexes), *indexes))))

    def _message(self, name: str) -> Any:
        return self._by_indexes[self._indexes[name]] if name in self._indexes else None

    def _indexes_of(self, message: str) -> tuple[int, ...]:
        for name in (message, f"{self._file.package}.{message}"):
            if name in self._indexes:
                return self._indexes[name]
        if not self._indexes:
            raise BadData("the schema has no message")
        if message:
            names = short(", ".join(self._indexes), MESSAGE_CHARACTERS_MAX)
            raise BadData(f"the schema has no message {short(message)}. Choose from {names}")
        return (0,)

    def _check_room(self, data: bytes) -> None:
        if len(data) // 2 * self._widest <= FIELDS_MAX:
            return
        if sum(data.count(tag) * width for tag, width in self._widths.items()) > FIELDS_MAX:
            raise BadData("it may have more fields than the decoder allows")


def _messages(
    parent: Any, path: tuple[int, ...], *, counts_maps: bool
) -> Iterator[tuple[tuple[int, ...], Any]]:
    """Yield (indexes, descriptor) for every message type below `parent`, except for map entry types.

    With `counts_maps`, a map entry type still takes up an index.
    """
    if path:
        children = [each for each in parent.nested_types if counts_maps or not each.GetOptions().map_entry]
    else:  # message_types_by_name is unordered, so read the declaration order from the serialized file
        names = [each.name for each in FileDescriptorProto.FromString(parent.serialized_pb).message_type]
        children = [parent.message_types_by_name[name] for name in names]
    for index, child in enumerate(children):
        if not child.GetOptions().map_entry:
            yield (*path, index), child
            yield from _messages(child, (*path, index), counts_maps=counts_maps)


def _widths_by_tag(messages: list[Any]) -> dict[int, int]:
    """Map the first byte of each message-typed field's tag to the number of fields in that field's message type.

    If several fields share the byte, the largest number is used.
    """
    widths: dict[int, int] = {}
    seen = {each.full_name for each in messages}
    while messages:
        for field in messages.pop().fields:
            if (inner := field.message_type) is None:
                continue
            tag = (field.number << 3 | (3 if field.type == field.TYPE_GROUP else 2)) & 0x7F
            for byte in (tag, tag | 0x80):
                widths[byte] = max(widths.get(byte, 0), len(inner.fields))
            if inner.full_name not in seen:
                seen.add(inner.full_name)
                messages.append(inner)
    return widths


def _indexes_in(data: bytes) -> tuple[tuple[int, ...], int]:
    """Return the message indexes, and the position after them."""
    count, at = _varint_at(data, 0)
    if not 0 <= count <= INDEXES_MAX:
        raise BadData("it does not begin with valid message indexes")
    indexes = []
    for _ in range(count):
        index, at = _varint_at(data, at)
        indexes.append(index)
    return tuple(indexes) or (0,), at


def _varint_at(data: bytes, at: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[at : at + 5]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return (number >> 1) ^ -(number & 1), at + count + 1
    raise BadData("it does not begin with valid message indexes")

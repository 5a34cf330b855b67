"""Print the options of a descriptor. Custom options are unknown fields until they are read with the schema's own pool."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from google.protobuf import message_factory, text_format, unknown_fields
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message

from kbroker.schemas.errors import InvalidSchema
from kbroker.schemas.protobuf.literals import quoted, without_plus

_FIRST_CUSTOM_NUMBER = 1000


def assignments(options: Message, pool: DescriptorPool) -> list[str]:
    """Return `name = value` for each option, in the order of their numbers."""
    encoded = options.SerializePartialToString()
    if not encoded:
        return []
    try:
        of_pool = pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
        options = message_factory.GetMessageClass(of_pool).FromString(encoded)
    except KeyError:  # no file imports descriptor.proto, so none defines an option
        _refuse_custom(field.number for field, _ in options.ListFields())  # known to the program's own pool
    except (DecodeError, UnicodeDecodeError):
        raise InvalidSchema("the value of a custom option does not fit the option's type") from None
    unknown = unknown_fields.UnknownFieldSet(options)
    _refuse_custom(unknown[index].field_number for index in range(len(unknown)))
    printed = []
    for field, value in sorted(options.ListFields(), key=lambda each: each[0].number):
        name = f"({field.full_name})" if field.is_extension else field.name
        values = [value] if isinstance(value, str | bytes | int | float | Message) else value
        printed += [f"{name} = {without_plus(_literal(each, field))}" for each in values]
    return printed


def _refuse_custom(numbers: Iterable[int]) -> None:
    """Refuse an option that the text would lose. One of a newer protoc is left out: it means nothing for the data."""
    for number in numbers:
        if number >= _FIRST_CUSTOM_NUMBER:
            raise InvalidSchema(f"no import defines the custom option with the number {number}")


def _literal(value: Any, field: Any) -> str:
    if isinstance(value, Message):
        return f"{{ {text_format.MessageToString(value, as_one_line=True, as_utf8=True)} }}"
    if isinstance(value, str | bytes):
        return quoted(value)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    return repr(value).lower()

"""Print a descriptor's options. They are reparsed with the schema's descriptor pool, which defines the custom options."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from google.protobuf import message_factory, text_format, unknown_fields
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message

from kbroker.schemas.errors import InvalidSchema
from kbroker.schemas.protobuf.literals import quoted, without_plus

_FIRST_CUSTOM_NUMBER = 1000


def assignments(options: Message, pool: DescriptorPool, *, is_rooted: bool) -> list[str]:
    """Return `name = value` for each option, ordered by field number. `is_rooted` puts a dot before custom names."""
    encoded = options.SerializePartialToString()
    if not encoded:
        return []
    try:
        of_pool = pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
        options = message_factory.GetMessageClass(of_pool).FromString(encoded)
    except KeyError:  # no file imports descriptor.proto, so the schema defines no custom options
        # A custom option can still appear as a known field, if this process's default descriptor pool defines it.
        _refuse_custom(field.number for field, _ in options.ListFields())
    except (DecodeError, UnicodeDecodeError):
        raise InvalidSchema("the value of a custom option does not fit the option's type") from None
    unknown = unknown_fields.UnknownFieldSet(options)
    _refuse_custom(unknown[index].field_number for index in range(len(unknown)))
    printed = []
    for field, value in sorted(options.ListFields(), key=lambda each: each[0].number):
        name = f"({'.' * is_rooted}{field.full_name})" if field.is_extension else field.name
        values = [value] if isinstance(value, str | bytes | int | float | Message) else value
        printed += [f"{name} = {without_plus(_literal(each, field))}" for each in values]
    return printed


def _refuse_custom(numbers: Iterable[int]) -> None:
    """Raise InvalidSchema if an undefined option's number is in the custom range, because printing would drop the option.

    Lower numbers are standard options from a newer protoc. They do not affect the data, and may be dropped.
    """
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

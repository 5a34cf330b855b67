"""The codec for JSON Schema. The data is already JSON, so encoding only validates it and decoding leaves it unchanged."""

from __future__ import annotations

from itertools import islice
from typing import Any

from kbroker.schemas.data.codec import (
    TOO_DEEP,
    BadData,
    Encoded,
    Readable,
    TypeMismatch,
    parsed,
    seconds_allowed,
    short,
)
from kbroker.schemas.data.ecma import ecma_patterns
from kbroker.schemas.numbers import ExactFloat, ExactInt

ERRORS_MAX = 20  # the most relevant of this many validation errors is reported
MESSAGE_CHARACTERS_MAX = 300


class JsonCodec:
    """Validates JSON with a `jsonschema` validator.

    The caller must limit the time, since a schema's alternatives can be very slow.
    """

    def __init__(self, validator: Any) -> None:
        self._validator = validator
        # Confluent's serializers use the title as the record's name. A schema with alternatives has several types.
        schema = validator.schema if isinstance(validator.schema, dict) else {}
        # Without a title, the type is named by its $id, which draft 4 calls id.
        keywords = () if schema.keys() & {"oneOf", "anyOf"} else ("title", "$id", "id")
        self._names = {
            keyword: name
            for keyword in keywords
            if isinstance(name := schema.get(keyword), str) and name and name.isprintable()
        }

    def decode(self, data: bytes) -> Readable:
        """Return the data without validating it, so that a record that violates its schema can still be displayed."""
        return Readable(data, next(iter(self._names.values()), ""))

    def fingerprint(self, type_name: str) -> str:
        """Return an empty string, because the data means the same in every JSON Schema."""
        return ""

    def conversion_from(self, original: JsonCodec, type_name: str) -> None:
        """Return None, because the data keeps its bytes."""

    def encode(self, text: str, message: str = "", *, decoded_as: str = "", original: Any = None) -> Encoded:
        """Validate JSON text against the schema, and return the text as UTF-8."""
        from jsonschema.exceptions import best_match

        if decoded_as and self._names and decoded_as not in self._names.values():
            keyword, name = next(iter(self._names.items()))
            raise TypeMismatch(decoded_as, f"the schema has the {keyword} {name}")
        value = parsed(text, ExactFloat, ExactInt, _refuse)
        try:
            with ecma_patterns(seconds_allowed(len(text))):
                error = best_match(islice(self._validator.iter_errors(value), ERRORS_MAX))
            data = text.strip().encode()
        except RecursionError:
            raise BadData(TOO_DEEP) from None
        except BadData:
            raise
        except Exception as failure:  # noqa: BLE001 - jsonschema can raise any exception for an unusual schema
            raise BadData(f"it cannot be validated: {short(str(failure), MESSAGE_CHARACTERS_MAX)}") from None
        if error is not None:
            path = "".join(
                f"[{each}]" if isinstance(each, int) else f".{each}" for each in error.absolute_path
            )
            reason = error.message.replace(repr(error.instance), short(repr(error.instance)), 1)
            raise BadData(short(f"{path.lstrip('.')}: {reason}" if path else reason, MESSAGE_CHARACTERS_MAX))
        return Encoded(data)


def _refuse(constant: str) -> None:
    raise BadData(f"JSON does not support {constant}. Use null or a string")

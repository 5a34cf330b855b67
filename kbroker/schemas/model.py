"""A parsed schema, a reference to another one, and a reason why two do not fit."""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any, Self

# The values of `schemaType`.
AVRO = "AVRO"
JSON = "JSON"
PROTOBUF = "PROTOBUF"
SCHEMA_TYPES = (AVRO, JSON, PROTOBUF)


@dataclass(frozen=True, slots=True)
class Reference:
    """A version of a subject, under the name by which a schema uses it: a full name, an import or a `$ref`."""

    name: str
    subject: str
    version: int


@dataclass(frozen=True, slots=True)
class Incompatibility:
    """One reason why a reader cannot read a writer's data."""

    kind: str  # such as TYPE_MISMATCH
    path: str  # the field: Order.customer.name, or #/properties/name in JSON Schema
    reason: str

    def __str__(self) -> str:
        return f"{self.path}: {self.reason} ({self.kind})"


class Schema(ABC):
    """A valid schema together with those that it refers to. It never changes, so threads may share it."""

    schema_type: str
    # The text to store and to serve. It is printed anew, so white space never matters, and it parses to itself.
    # For Protobuf it is .proto text, and equal for a file and for its descriptor. Some texts of Java's stay.
    text: str
    # Further identities under which a stored text is found, where it may have been printed of several schemas.
    other_identities: tuple[bytes, ...] = ()

    @property
    @abstractmethod
    def normalized_text(self) -> str:
        """The text to store with `normalize=true`: what has no order is sorted."""

    @property
    def identity(self) -> bytes:
        """A digest that is equal for schemas that mean the same. It does not cover the references."""
        return self.digest(self.normalized_text)

    @property
    def inlined_identity(self) -> bytes | None:
        """The identity of this schema with the types of its references inside it, if the format has such a form."""
        return None

    def identities(self, *, normalize: bool, is_look_up: bool) -> list[bytes]:
        """Return the identities of the stored schemas that serve a client who sends this one, the best first."""
        return [self.identity]

    def forms(self, *, normalize: bool) -> list[str]:
        """Return the text to store, and then the others that may stand for it."""
        return [self.normalized_text, self.text] if normalize else [self.text, self.normalized_text]

    def digest(self, text: str) -> bytes:
        """Return the digest of a text of this format."""
        return hashlib.sha256(f"{self.schema_type} {text}".encode()).digest()

    @property
    def serialized(self) -> str:
        """The text for `format=serialized`: a FileDescriptorProto in base64 for Protobuf, else `text`."""
        return self.text

    @abstractmethod
    def native(self) -> Any:
        """Return the library's object, with all references resolved. The first call builds it.

        Avro: a `Type` of avro/types.py. JSON Schema: a validator of `jsonschema` that downloads nothing.
        Protobuf: a `FileDescriptor` in a pool of its own. Raises MissingLibrary and InvalidSchema.
        """

    @abstractmethod
    def compare(self, writer: Self) -> list[Incompatibility]:
        """Return why this schema cannot read the data of a writer of its type. Callers use `incompatibilities`."""

    def compare_leniently(self, writer: Self) -> list[Incompatibility]:
        """Compare by the policy LENIENT, which differs only for JSON Schema."""
        return self.compare(writer)

    @abstractmethod
    def field_names(self) -> set[str]:
        """Return the names of the outermost fields."""

"""The errors of this package. Each message is a reason for the user, without a prefix such as "Invalid schema"."""

from __future__ import annotations

from kbroker.extras import installing

# The rules of an InvalidSchema that several formats have.
UNDEFINED = "it uses a type that is not defined. Correct the name, define the type, or add a reference"
INVALID_REFERENCE = "a schema that it refers to is invalid, or has a different format"


class SchemaError(Exception):
    """The base of the errors that this package raises.

    The message may quote the schema. `rule`, with `path` or `line`, tells the fault to a reader who may not see the text.
    """

    path: tuple[str | int, ...] | None = None  # the keys and indexes that lead to the fault in JSON
    line: int | None = None  # of the fault in a .proto text

    def __init__(self, message: str, rule: str | None = None) -> None:
        super().__init__(message)
        self.rule = rule or message


class InvalidSchema(SchemaError):
    """The text is no schema of its type, or it needs a reference that is missing."""

    def __init__(self, message: str, rule: str = "it is not a valid schema", within: object = None) -> None:
        super().__init__(message, rule)
        self.within = within  # the parsed object with the fault, until the format has made `path` of it


class SchemaTooLarge(SchemaError):
    """A schema, its references or a comparison exceeds a limit of limits.py."""


class ParserFailed(SchemaError):
    """The process that parses Protobuf could not run. The schema may be valid."""


class MissingLibrary(SchemaError):
    """A library of the extra `registry` is not installed."""

    def __init__(self, library: str) -> None:
        super().__init__(f"schemas need the package {library}: {installing('registry')}")

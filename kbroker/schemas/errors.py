"""The errors of this package. Each message is a reason for the user, without a prefix such as "Invalid schema"."""

from __future__ import annotations

from kbroker.extras import installing


class SchemaError(Exception):
    """The base of the errors that this package raises."""


class InvalidSchema(SchemaError):
    """The text is no schema of its type, or it needs a reference that is missing."""


class SchemaTooLarge(SchemaError):
    """A schema, its references or a comparison exceeds a limit of limits.py."""


class ParserFailed(SchemaError):
    """The process that parses Protobuf could not run. The schema may be valid."""


class MissingLibrary(SchemaError):
    """A library of the extra `registry` is not installed."""

    def __init__(self, library: str) -> None:
        super().__init__(f"schemas need the package {library}: {installing('registry')}")

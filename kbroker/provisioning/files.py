"""`File`: a file of definitions as it is read, with the schemas and passwords that it names."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import BinaryIO

import msgspec

from kbroker.client.errors import ClientError
from kbroker.client.schemas.files import schema_in
from kbroker.client.users import new_password_in
from kbroker.config.text import read_small
from kbroker.errors import StartError
from kbroker.provisioning.definitions import Definitions, Subject, User, WrongDefinition
from kbroker.provisioning.document import Document
from kbroker.provisioning.entries import definitions_in

# Some 300,000 entries. A larger file was named by mistake.
FILE_BYTES_MAX = 64 << 20


class File:
    """The definitions in a file, without some sections. WrongDefinition names the first fault, and its line.

    Relative paths in it begin at `folder`.
    """

    def __init__(self, data: bytes, folder: str = "", *, without: Collection[str] = ()) -> None:
        self._folder = folder
        self._document: Document | None = None
        self.definitions = Definitions()
        with self.naming_lines():
            self._document = Document(data)
            whole = definitions_in(self._document.root)
            left_out: dict[str, list[object]] = {section: [] for section in without}
            self.definitions = replace(whole, sections=whole.sections.difference(without), **left_out)  # type: ignore[arg-type]
            schemas = [self._with_text(subject) for subject in self.definitions.schemas]
            self.definitions = replace(self.definitions, schemas=schemas)

    @classmethod
    def at(cls, path: str, *, without: Collection[str] = ()) -> File:
        """Read the file at a path."""
        try:
            with open(path, "rb") as stream:
                return cls.of(stream, os.path.dirname(path), without=without)
        except OSError as error:
            raise WrongDefinition(f"{error.strerror}: check the path and its permissions") from None

    @classmethod
    def of(cls, stream: BinaryIO, folder: str = "", *, without: Collection[str] = ()) -> File:
        """Read a stream to its end."""
        data = stream.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise WrongDefinition(
                f"it is larger than {FILE_BYTES_MAX >> 20} MiB: split it, with the ACLs in the first part"
            )
        return cls(data, folder, without=without)

    @contextmanager
    def naming_lines(self) -> Iterator[None]:
        """Begin the message of a WrongDefinition with the line that it is about."""
        try:
            yield
        except WrongDefinition as error:
            at = self.definitions.places.get(error.at) if isinstance(error.at, str) else error.at
            line = at if not isinstance(at, tuple) else self._document and self._document.line_of(at)
            raise WrongDefinition(f"line {line}: {error}" if line else str(error)) from None

    def passwords(self, environment: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
        """Return by user the passwords that can be read, and for the others why not."""
        found, faults = {}, {}
        for user in self.definitions.users:
            try:
                if user.password_env or user.password_file:
                    found[user.name] = new_password_in(self._password_bytes(user, environment))
            except StartError as error:
                faults[user.name] = str(error)
            except ValueError as error:
                faults[user.name] = f"in {user.password_env or user.password_file}, {error}"
        return found, faults

    def _password_bytes(self, user: User, environment: Mapping[str, str]) -> bytes:
        if user.password_file:
            return read_small(self._path(user.password_file))
        if user.password_env is None or user.password_env not in environment:
            raise StartError(f"the variable {user.password_env} is not set")
        return os.fsencode(environment[user.password_env])

    def _with_text(self, subject: Subject) -> Subject:
        try:
            data = (
                read_small(self._path(subject.file))
                if subject.file
                else subject.schema.encode(errors="replace")
            )
            text, found = schema_in(data, subject.file or "its text", subject.type)
        except (StartError, ClientError) as error:
            raise WrongDefinition(f"{subject}: {error}", str(subject)) from None
        if found is None:
            raise WrongDefinition(
                f"{subject} could be Avro or JSON Schema: add type: avro or type: json", str(subject)
            )
        return msgspec.structs.replace(subject, schema=text, type=found)

    def _path(self, named: str) -> str:
        if "\0" in named:
            raise StartError(f"{named!r} is no path: correct it")
        return os.path.join(self._folder, os.path.expanduser(named))

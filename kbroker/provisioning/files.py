"""`Files`: the files of one run as they are read and merged, with the schemas and passwords that they name."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import BinaryIO, NamedTuple

import msgspec

from kbroker.client.errors import ClientError
from kbroker.client.schemas.files import schema_in
from kbroker.client.users import new_password_in
from kbroker.config.text import read_small
from kbroker.errors import StartError
from kbroker.provisioning.definitions import Definitions, Place, Subject, User, WrongDefinition
from kbroker.provisioning.document import Document
from kbroker.provisioning.entries import definitions_in, referenced_first
from kbroker.provisioning.merging import merged

# Some 300,000 entries. A larger file was named by mistake.
FILE_BYTES_MAX = 64 << 20
STDIN = "-"


class Source(NamedTuple):
    """The content of a file. Relative paths in it begin at `folder`."""

    data: bytes
    folder: str = ""
    name: str = ""  # for messages; empty for the only file of a run, which the caller names


class Passwords(NamedTuple):
    """The passwords of the files' users."""

    found: dict[str, str]  # by user
    faults: dict[str, str]  # why each of the others cannot be read
    warnings: list[str]


class _File:
    """One parsed file. `earlier` has the definitions of the files before it."""

    def __init__(self, source: Source, earlier: Definitions | None) -> None:
        self.folder, self._name = source.folder, source.name
        self._document: Document | None = None
        with self.naming_lines():
            self._document = Document(source.data)
            self.definitions = definitions_in(self._document.root, earlier)

    @contextmanager
    def naming_lines(self) -> Iterator[None]:
        """Begin the message of a WrongDefinition with this file, and the line that it is about."""
        try:
            yield
        except WrongDefinition as error:
            at = self.definitions.places[error.at] if isinstance(error.at, str) else error.at
            raise WrongDefinition(_at(self.position_of(at), error)) from None

    def position_of(self, at: Place | int | None) -> str:
        """Name a place or a line, as far as it is known."""
        line = self._document and self._document.line_of(at) if isinstance(at, tuple) else at
        return ": ".join(filter(None, [self._name, f"line {line}" if line else ""]))


class Files:
    """The merged definitions of files, without some sections. WrongDefinition names the first fault, and its line."""

    def __init__(self, *sources: Source, without: Collection[str] = ()) -> None:
        self._files = [_File(sources[0], None)]
        whole = self._files[0].definitions
        for source in sources[1:]:
            self._files.append(later := _File(source, whole))
            with later.naming_lines():
                whole = merged(whole, later.definitions)
                whole = replace(whole, schemas=referenced_first(whole.schemas))
        # The last file that names an entry's password or schema, by the entry's label.
        self._origins = {
            str(entry): file
            for file in self._files
            for entries in (file.definitions.users, file.definitions.schemas)
            for entry in entries
            if entry.has_source
        }
        left_out: dict[str, list[object]] = {section: [] for section in without}
        whole = replace(whole, sections=whole.sections.difference(without), **left_out)  # type: ignore[arg-type]
        self.definitions = replace(whole, schemas=list(map(self._with_text, whole.schemas)))

    @classmethod
    def at(
        cls, paths: Sequence[str], *, without: Collection[str] = (), stdin: BinaryIO | None = None
    ) -> Files:
        """Read the files at these paths. With `stdin`, the path - stands for that."""
        sources = []
        for path in paths:
            name = name_of([path]) if len(paths) > 1 else ""
            try:
                if stdin is not None and path == STDIN:
                    sources.append(Source(stdin.read(FILE_BYTES_MAX + 1), "", name))
                else:
                    with open(path, "rb") as stream:
                        sources.append(Source(stream.read(FILE_BYTES_MAX + 1), os.path.dirname(path), name))
            except OSError as error:
                raise WrongDefinition(
                    _at(name, f"{error.strerror}: check the path and its permissions")
                ) from None
            if len(sources[-1].data) > FILE_BYTES_MAX:
                fault = (
                    f"it is larger than {FILE_BYTES_MAX >> 20} MiB: split it, with the ACLs in the first part"
                )
                raise WrongDefinition(_at(name, fault))
        return cls(*sources, without=without)

    @contextmanager
    def naming_lines(self) -> Iterator[None]:
        """Begin the message of a WrongDefinition about an entry with its line, in each file that has the entry."""
        try:
            yield
        except WrongDefinition as error:
            positions = [
                file.position_of(file.definitions.places[error.at])
                for file in self._files
                if isinstance(error.at, str) and error.at in file.definitions.places
            ]
            raise WrongDefinition(_at(" and ".join(positions), error)) from None

    def refuse_missing(self, passwords: Passwords) -> None:
        """Raise WrongDefinition for the first password that cannot be read."""
        for name, fault in passwords.faults.items():
            with self._origins[label := str(User(name))].naming_lines():
                raise WrongDefinition(f"{label} has no password: {fault}", label)

    def passwords(self, environment: Mapping[str, str]) -> Passwords:
        """Read the passwords from their variables and files."""
        passwords = Passwords({}, {}, [])
        for user in filter(lambda user: user.has_source, self.definitions.users):
            try:
                passwords.found[user.name] = new_password_in(self._password_bytes(user, environment))
            except StartError as error:
                passwords.faults[user.name] = str(error)
            except ValueError as error:
                passwords.faults[user.name] = f"in {user.password_env or user.password_file}, {error}"
            else:
                if user.password_env and environment[user.password_env].endswith(("\n", "\r")):
                    passwords.warnings.append(
                        f"the newline at the end of {user.password_env} is dropped, so a client that sends the "
                        f"variable as it is cannot log in as {user.name}: remove the newline from the secret"
                    )
        return passwords

    def _password_bytes(self, user: User, environment: Mapping[str, str]) -> bytes:
        if user.password_file:
            return read_small(self._path(user, user.password_file))
        if user.password_env is None or user.password_env not in environment:
            raise StartError(f"the variable {user.password_env} is not set")
        return os.fsencode(environment[user.password_env])

    def _with_text(self, subject: Subject) -> Subject:
        with self._origins[str(subject)].naming_lines():
            try:
                data = (
                    read_small(self._path(subject, subject.file))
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

    def _path(self, entry: User | Subject, named: str) -> str:
        if "\0" in named:
            raise StartError(f"{named!r} is no path: correct it")
        return os.path.join(self._origins[str(entry)].folder, os.path.expanduser(named))


def name_of(paths: Sequence[str]) -> str:
    """Name the files of a run in a message. With several, each fault names its own."""
    if len(paths) > 1:
        return f"the {len(paths)} files"
    return "stdin" if paths[0] == STDIN else paths[0]


def _at(position: str, fault: object) -> str:
    return f"{position}: {fault}" if position else str(fault)

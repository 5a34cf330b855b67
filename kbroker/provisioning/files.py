"""`Files`: reads and merges the definitions files of one run, and loads the schemas and passwords that they refer to.

A file may come from an untrusted commit. Everything that it causes to be read is therefore charged to one `Budget`, and
its schema paths can be confined to its `WorkTree`. Password paths are not confined, because passwords are deliberately
kept outside the project.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import BinaryIO, NamedTuple

import msgspec

from kbroker.client.admin.users import new_password_in
from kbroker.client.errors import ClientError
from kbroker.client.preview.unknown_names import nearest
from kbroker.client.schemas.files import schema_in
from kbroker.config import text as small_files
from kbroker.config.text import FileTooLarge, read_small
from kbroker.errors import StartError
from kbroker.provisioning.budget import Budget
from kbroker.provisioning.changes import NAMES_MAX
from kbroker.provisioning.definitions import Definitions, Subject, User, ValuePath, WrongDefinition
from kbroker.provisioning.document import Document
from kbroker.provisioning.entries import definitions_in, referenced_first
from kbroker.provisioning.merging import Merger
from kbroker.provisioning.work_tree import WorkTree
from kbroker.text.spelling import WORD_CHARACTERS_MAX, is_slip

# Enough for about 300,000 entries. A larger file was probably passed by mistake.
FILE_BYTES_MAX = 64 << 20
STDIN = "-"


class Source(NamedTuple):
    """The content of a definitions file. Relative paths in the file are resolved against `folder`."""

    data: bytes
    folder: str = ""
    # The file's name in error messages. Empty if the run has only one file, in which case the caller adds the name.
    name: str = ""
    work_tree: WorkTree | None = None  # if set, schema files must be inside this git work tree


class Passwords(NamedTuple):
    """The passwords of the files' users."""

    found: dict[str, str]  # the password of each user, by user name
    faults: dict[str, str]  # why a password could not be read, by user name
    warnings: list[str]


class _File:
    """One parsed file. `first` has the definitions of the run's first file, and is None for the first file itself."""

    def __init__(self, source: Source, budget: Budget, first: Definitions | None) -> None:
        self.folder, self.work_tree, self._name = source.folder, source.work_tree, source.name
        self._document: Document | None = None
        with self.naming_lines():
            budget.spend(len(source.data))
            self._document = Document(source.data, budget)
            self.definitions = definitions_in(self._document.root, budget, first)

    @contextmanager
    def naming_lines(self) -> Iterator[None]:
        """Prefix the message of a WrongDefinition raised in the block with this file's name and the line number."""
        try:
            yield
        except WrongDefinition as error:
            at = self.definitions.value_paths[error.at] if isinstance(error.at, str) else error.at
            raise WrongDefinition(_at(self.position_of(at), error)) from None

    def position_of(self, at: ValuePath | int | None) -> str:
        """Return "NAME: line N" for a location in this file, omitting the parts that are unknown."""
        line = self._document and self._document.line_of(at) if isinstance(at, tuple) else at
        return ": ".join(filter(None, [self._name, f"line {line}" if line else ""]))


class Files:
    """The merged definitions of one or more files, excluding the sections in `without`.

    The constructor raises WrongDefinition, with a line number, for the first error.
    """

    def __init__(self, *sources: Source, without: Collection[str] = ()) -> None:
        self._budget = Budget()
        self._files = [_File(sources[0], self._budget, None)]
        whole = self._files[0].definitions
        if sources[1:]:
            merger = Merger(whole)
            for source in sources[1:]:
                self._files.append(later := _File(source, self._budget, whole))
                with later.naming_lines():
                    merger.add(later.definitions)
            whole = merger.result()
            with max(reversed(self._files), key=lambda file: bool(file.definitions.schemas)).naming_lines():
                whole = replace(whole, schemas=referenced_first(whole.schemas))
        # Maps each entry's label, such as "user ann", to the last file that sets the entry's password or schema. The
        # entry's relative paths are resolved against that file's folder.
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
        cls,
        paths: Sequence[str],
        *,
        without: Collection[str] = (),
        stdin: BinaryIO | None = None,
        within_work_trees: bool = False,
    ) -> Files:
        """Read the files at `paths`. If `stdin` is given, the path "-" reads from it.

        With `within_work_trees`, a file in a git work tree may refer only to schema files in the same tree.
        """
        sources, unparsed = [], Budget()
        for path in paths:
            name = name_of([path]) if len(paths) > 1 else ""
            try:
                if stdin is not None and path == STDIN:
                    sources.append(Source(stdin.read(FILE_BYTES_MAX + 1), "", name))
                else:
                    with open(path, "rb") as stream:
                        data = stream.read(FILE_BYTES_MAX + 1)
                    work_tree = WorkTree.around(path) if within_work_trees else None
                    sources.append(Source(data, os.path.dirname(path), name, work_tree))
            except OSError as error:
                raise WrongDefinition(
                    _at(name, f"{error.strerror}. Check the path and its permissions")
                ) from None
            if len(sources[-1].data) > FILE_BYTES_MAX:
                fault = (
                    f"it is larger than {FILE_BYTES_MAX >> 20} MiB. Split it, and put the ACLs in the first "
                    "part"
                )
                raise WrongDefinition(_at(name, fault))
            unparsed.spend(len(sources[-1].data))
        return cls(*sources, without=without)

    @contextmanager
    def naming_lines(self) -> Iterator[None]:
        """Prefix a WrongDefinition raised in the block with the line of its entry in every file that declares the entry."""
        try:
            yield
        except WrongDefinition as error:
            positions = [
                file.position_of(file.definitions.value_paths[error.at])
                for file in self._files
                if isinstance(error.at, str) and error.at in file.definitions.value_paths
            ]
            raise WrongDefinition(_at(" and ".join(positions), error)) from None

    def mistyped_topics(self, new: Sequence[str]) -> list[str]:
        """Return typo warnings for the new topics that a later file adds, if the first file has a similar topic name."""
        first = {topic.name for topic in self._files[0].definitions.topics}
        added = [each for each in new if each not in first and len(each) <= WORD_CHARACTERS_MAX]
        return [
            f"the new topic {name} is not in the first file, which has a topic with a similar name. Did you "
            f"mean {similar[0]}?"
            for name in added[:NAMES_MAX]
            if (similar := [each for each in nearest(name, sorted(first)) if is_slip(name, each)])
        ]

    def refuse_missing(self, passwords: Passwords) -> None:
        """Raise WrongDefinition for the first password that cannot be read."""
        for name, fault in passwords.faults.items():
            with self._origins[label := str(User(name))].naming_lines():
                raise WrongDefinition(f"{label} has no password: {fault}", label)

    def passwords(self, environment: Mapping[str, str]) -> Passwords:
        """Read the passwords from their variables and files."""
        passwords, budget = Passwords({}, {}, []), Budget(self._budget.spent_bytes)
        for user in filter(lambda user: user.has_source, self.definitions.users):
            size_bytes = 0
            try:
                size_bytes = len(data := self._password_bytes(user, environment))
                passwords.found[user.name] = new_password_in(data)
            except StartError as error:
                size_bytes = small_files.FILE_BYTES_MAX if isinstance(error, FileTooLarge) else 0
                passwords.faults[user.name] = str(error)
            except ValueError as error:
                passwords.faults[user.name] = f"in {user.password_env or user.password_file}, {error}"
            else:
                if user.password_env and environment[user.password_env].endswith(("\n", "\r")):
                    passwords.warnings.append(
                        f"the newline at the end of {user.password_env} is dropped, so a client that sends "
                        f"the variable unchanged cannot log in as {user.name}. Remove the newline from the "
                        "secret"
                    )
            with self._origins[str(user)].naming_lines():
                budget.spend(size_bytes, str(user))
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
                data = self._schema_bytes(subject)
                text, found = schema_in(
                    data, subject.file or "its text", subject.type, is_inline=not subject.file
                )
            except (StartError, ClientError) as error:
                raise WrongDefinition(f"{subject}: {error}", str(subject)) from None
            if found is None:
                raise WrongDefinition(
                    f"{subject} could be Avro or JSON Schema. Add type: avro or type: json", str(subject)
                )
        return msgspec.structs.replace(subject, schema=text, type=found)

    def _schema_bytes(self, subject: Subject) -> bytes:
        if not subject.file:
            return subject.schema.encode(errors="replace")
        path, work_tree = self._path(subject, subject.file), self._origins[str(subject)].work_tree
        data = read_small(work_tree.resolve(path) if work_tree else path)
        self._budget.spend(len(data), str(subject))
        return data

    def _path(self, entry: User | Subject, named: str) -> str:
        if "\0" in named:
            raise StartError(f"{named!r} is not a valid path. Correct it")
        return os.path.join(self._origins[str(entry)].folder, os.path.expanduser(named))


def name_of(paths: Sequence[str]) -> str:
    """Return a label for the files of a run, to use in messages: the path, "stdin" or "the N files"."""
    if len(paths) > 1:
        return f"the {len(paths)} files"
    return "stdin" if paths[0] == STDIN else paths[0]


def _at(position: str, fault: object) -> str:
    return f"{position}: {fault}" if position else str(fault)

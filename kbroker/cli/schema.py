"""`kbroker schema ...`: show, compare, register and delete the schemas of any Confluent-compatible registry."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import complete_subjects
from kbroker.cli.common import Failure, Session, interruptible, refuse_dashes, remote, yes_option
from kbroker.cli.connecting.registry_option import registry_option, required_registry, target_of
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    NUMBER,
    Column,
    Table,
    did_you_mean,
    heading,
    on_terminal,
    printable,
    printable_lines,
    prints,
    styled,
)
from kbroker.client.errors import RegistryRefusal

if TYPE_CHECKING:
    from kbroker.client.schemas.registry import NewSchema, Registry, Stored
    from kbroker.schemas.model import Reference

_LEVELS = ("none", *(each + how for each in ("backward", "forward", "full") for how in ("", "_transitive")))
_COLOURS = {"-": "red", "+": "green", "@": "cyan"}

VERSIONS = Table(
    "One row for each listed version.",
    Column("subject", "subject", "The subject's name."),
    Column("version", "version", "The version's number in that subject.", NUMBER),
    Column("id", "id", "The schema id, which records carry.", NUMBER),
    Column("type", "type", "`AVRO`, `PROTOBUF` or `JSON`."),
)


def _subject(ctx: click.Context, param: click.Parameter, value: str | None) -> Any:
    if not (ctx.resilient_parsing or value is None or value.strip()):
        raise click.UsageError(
            "the subject is empty. Specify a subject name, and check for an unset shell variable", ctx
        )
    return refuse_dashes(ctx, param, value)


subject_argument = click.argument("subject", shell_complete=complete_subjects, callback=_subject)


def with_registry(subcommand: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Turn a coroutine `subcommand(session, registry, ...)` into a click callback that contacts only the registry."""

    @functools.wraps(subcommand)
    async def connected(session: Session, schema_registry: str | None, **given: Any) -> None:
        with closing(required_registry(session.settings, schema_registry)) as registry:
            session.target = target_of(session.settings, schema_registry, registry.settings)
            await subcommand(session, registry, **given)

    command: Callable[..., None] = registry_option("The schema registry. Defaults to localhost:8081")(
        remote(interruptible(connected))
    )
    return command


def with_file(command: Callable[..., None]) -> Callable[..., None]:
    """Add the SUBJECT and FILE arguments, and the options that describe a new schema, to a command."""
    parts = (
        subject_argument,
        click.argument("file", type=click.Path(readable=False, allow_dash=True)),
        click.option(
            "-t",
            "--type",
            "schema_type",
            type=click.Choice(["avro", "protobuf", "json"], case_sensitive=False),
            help="The schema's type [default: detected from the file's extension or content].",
        ),
        click.option(
            "-r",
            "--reference",
            "references",
            multiple=True,
            metavar="NAME=SUBJECT[@VERSION]",
            help="Add a schema reference. NAME is the full name, import path or $ref in the file. Repeatable.",
        ),
        click.option(
            "--normalize",
            is_flag=True,
            help="Normalize the schema, so that equivalent spellings get the same id.",
        ),
    )
    for part in reversed(parts):
        command = part(command)
    return command


@click.group(cls=Group)
def schema() -> None:
    """List, show, compare, register, check and delete schemas."""


@schema.command("list")
@click.argument("prefix", default="", callback=refuse_dashes, shell_complete=complete_subjects)
@with_registry
@prints(VERSIONS)
async def list_(session: Session, registry: Registry, prefix: str) -> None:
    """List subjects with their latest versions.

    With PREFIX, only the subjects that begin with it are listed.

    \b
    Examples:
      kbroker schema list
      kbroker schema list orders
    """
    subjects = [each for each in await registry.subjects() if each.startswith(prefix)]
    await _print_versions(session, registry, [(each, None) for each in subjects])


@schema.command()
@subject_argument
@with_registry
@prints(VERSIONS)
async def versions(session: Session, registry: Registry, subject: str) -> None:
    """List the versions of a subject.

    \b
    Examples:
      kbroker schema versions orders-value
    """
    numbers = await registry.versions(subject)
    if session.is_for_people and (level := await registry.level(subject)):
        heading(f"compatibility {level}")
    await _print_versions(session, registry, [(subject, each) for each in numbers])


@schema.command()
@click.argument("name", metavar="SCHEMA", shell_complete=complete_subjects, callback=refuse_dashes)
@with_registry
async def show(session: Session, registry: Registry, name: str) -> None:
    """Print a schema.

    SCHEMA is a subject, SUBJECT@VERSION, a schema id or a GUID.

    \b
    Examples:
      kbroker schema show orders-value
      kbroker schema show orders-value@2
    """
    from kbroker.client.schemas.names import schema_name
    from kbroker.client.schemas.texts import readable

    stored = await registry.find(schema_name(name))
    if session.json:
        return session.document(_document(stored))
    facts = {"subject": stored.subject, "version": stored.version, "id": stored.id}
    heading(", ".join([*(f"{name} {fact}" for name, fact in facts.items() if fact is not None), stored.type]))
    for each in stored.references or ():
        heading(f"reference {each.name}={each.subject}@{each.version}")
    return click.echo("\n".join(map(_line, readable(stored).split("\n"))))


@schema.command()
@click.argument("old", metavar="SCHEMA", shell_complete=complete_subjects, callback=refuse_dashes)
@click.argument("new", metavar="[SCHEMA]", required=False, shell_complete=complete_subjects)
@with_registry
async def diff(session: Session, registry: Registry, old: str, new: str | None) -> None:
    """Compare two schemas, or a version with the previous one.

    \b
    Examples:
      kbroker schema diff orders-value
      kbroker schema diff orders-value@1 orders-value@3
    """
    from kbroker.client.schemas.names import schema_name
    from kbroker.client.schemas.texts import difference

    before = await registry.find(schema_name(old))
    if new is None:
        before, after = await _version_before(registry, before), before
    else:
        after = await registry.find(schema_name(new))
    lines = difference(before, after)
    if session.json:
        changes = [line._asdict() for line in lines]
        return session.document({"old": _document(before), "new": _document(after), "lines": changes})
    heading(
        f"from id {before.id or before.guid} to id {after.id or after.guid}{'' if lines else ': no difference'}"
    )
    for mark, text in lines:
        click.echo(styled(printable_lines(_line(f"{mark} {text}")), fg=_COLOURS.get(mark)))
    return None


@schema.command()
@with_file
@with_registry
async def register(session: Session, registry: Registry, subject: str, normalize: bool, **given: Any) -> None:
    """Register a schema as the next version of a subject.

    FILE may be - for stdin.

    \b
    Examples:
      kbroker schema register orders-value order.avsc
      kbroker schema register orders-value order.proto -r money.proto=money@1
    """
    new = await _new_schema(registry, subject, **given)
    with _quoting_no_linked_file(given["file"], new):
        id, version = await registry.register(subject, new, normalize=normalize)
    as_version = "" if version is None else f" as version {version}"
    session.done(
        printable(f"{subject} has this schema{as_version}, with the id {id}"),
        {"subject": subject, "version": version, "id": id},
    )


@schema.command()
@with_file
@click.option("--allow-new", is_flag=True, help="Succeed if the subject has no version yet.")
@with_registry
async def check(
    session: Session, registry: Registry, subject: str, normalize: bool, allow_new: bool, **given: Any
) -> None:
    """Check a schema's compatibility with a subject, without registering it.

    The exit status is 1 if FILE is not compatible.

    \b
    Examples:
      kbroker schema check orders-value order.avsc
    """
    from kbroker.client.schemas.registry import NO_SUBJECT, Verdict

    new = await _new_schema(registry, subject, **given)
    is_first = await _latest(registry, subject) is None
    try:
        with _quoting_no_linked_file(given["file"], new):
            verdict = await registry.check(subject, new, normalize=normalize)
    except RegistryRefusal as error:
        if error.code != NO_SUBJECT or not is_first:
            raise
        verdict = Verdict(is_compatible=True)
    if is_first and not allow_new:
        near = did_you_mean(subject, await registry.subjects()) or "."
        raise Failure(
            printable(
                f"there is no subject {subject!r}{near} For the first version of a new subject, pass "
                "--allow-new"
            )
        )
    reasons = [] if verdict.is_compatible else verdict.messages or []
    if session.json:
        session.document(
            {"subject": subject, "compatible": verdict.is_compatible, "first": is_first, "reasons": reasons}
        )
    elif verdict.is_compatible:
        click.echo(
            printable(
                f"{subject} has no version yet" if is_first else f"the schema is compatible with {subject}"
            )
        )
    else:
        for reason in reasons:
            click.echo(printable(reason))
    if not verdict.is_compatible:
        sys.stdout.flush()
        raise Failure(printable(f"the schema is not compatible with {subject}"))


@schema.command()
@click.argument("name", metavar="SUBJECT[@VERSION]", shell_complete=complete_subjects, callback=_subject)
@click.option(
    "--permanent",
    is_flag=True,
    help="Hard-delete the versions. Records that use these schemas become unreadable.",
)
@yes_option
@with_registry
async def delete(session: Session, registry: Registry, name: str, permanent: bool) -> None:
    """Delete a subject, or one of its versions.

    This is a soft delete unless --permanent is given: consumers can still look the schemas up by id.

    \b
    Examples:
      kbroker schema delete orders-value@1
      kbroker schema delete orders-value --permanent
    """
    from kbroker.client.schemas.names import schema_name
    from kbroker.client.schemas.registry import SOFT_DELETED

    session.confirm(f"delete {name}{' permanently' if permanent else ''}?")
    subject, version = name, None
    if re.search(r".@([0-9]+|latest)$", name):
        named = schema_name(name)
        subject, version = named.subject, named.version or (await registry.version(named.subject)).version
    try:
        deleted = await registry.delete(subject, version, permanent=permanent)
    except RegistryRefusal as error:
        if error.code not in SOFT_DELETED:
            raise
        raise Failure(
            printable(f"{name} is already deleted. Pass --permanent to also remove its ids")
        ) from None
    which = f"version{'s' * (len(deleted) != 1)} {', '.join(map(str, deleted))} of {subject}"
    session.done(
        printable(f"deleted {which}{' for good' if permanent else '; old records stay readable'}"),
        {"subject": subject, "versions": deleted, "permanent": permanent},
    )


@schema.command()
@click.argument("subject", required=False, shell_complete=complete_subjects, callback=_subject)
@click.option(
    "--level", type=click.Choice(_LEVELS, case_sensitive=False), help="Set the compatibility level."
)
@click.option(
    "--policy",
    type=click.Choice(["strict", "lenient"], case_sensitive=False),
    help="Set the JSON Schema compatibility policy. With lenient, properties can be added to open objects.",
)
@click.option(
    "--reset",
    is_flag=True,
    help="Remove the existing config first, so that the global or default one applies.",
)
@with_registry
async def compatibility(
    session: Session,
    registry: Registry,
    subject: str | None,
    level: str | None,
    policy: str | None,
    reset: bool,
) -> None:
    """Show or set the compatibility level of a subject, or the global level.

    \b
    Examples:
      kbroker schema compatibility
      kbroker schema compatibility orders-value --level full_transitive
    """
    from kbroker.client.schemas.registry import Compatibility

    if reset:
        await registry.delete_config(subject)
    if level or policy:
        await registry.set_compatibility(
            subject, Compatibility(level and level.upper(), policy and policy.upper())
        )
    found = await registry.compatibility(subject)
    in_force = found.policy or "STRICT"
    if policy and in_force != policy.upper():
        raise Failure(
            f"{registry.settings} ignored the compatibility policy. Use a registry that supports policies, "
            "such as kbroker 0.10 or later"
        )
    session.done(
        printable(f"{subject or 'the registry'} has the level {found.level} and the policy {in_force}"),
        {"subject": subject, "level": found.level, "policy": in_force},
    )


@schema.command("id-floor")
@click.argument("number", type=click.IntRange(0), required=False)
@yes_option
@with_registry
async def id_floor(session: Session, registry: Registry, number: int | None) -> None:
    """Show the highest schema id in use, or make new ids start above NUMBER.

    If the registry's topic has lost records, kbroker's registry assigns no new ids. It resumes once you give a
    NUMBER that is at least as high as every id that producers have used.

    \b
    Examples:
      kbroker schema id-floor
      kbroker schema id-floor 10000
    """
    from kbroker.client.schemas.registry import NO_ROUTE

    if number is not None:
        session.confirm(f"permanently skip all unused schema ids up to {number}?")
    try:
        found = await registry.id_floor(number)
    except RegistryRefusal as error:
        if error.code != NO_ROUTE:
            raise
        raise Failure(
            f"{registry.settings} does not support an id floor. This requires kbroker's registry, 0.10 or "
            "later"
        ) from None
    words = f"the next id is {found.floor + 1}"
    if found.needed:
        words = (
            f"the topic has lost records, and the highest id that is left is {found.floor}: no new id is given out "
            "until this command names a number above all ids in use"
        )
    session.done(words, {"floor": found.floor, "needed": found.needed})


async def _print_versions(session: Session, registry: Registry, wanted: list[tuple[str, int | None]]) -> None:
    rows = [
        {
            "subject": subject,
            "version": stored.version if stored else version,
            "id": stored.id if stored else None,
            "type": stored.type if stored else None,
        }
        for (subject, version), stored in zip(wanted, await registry.several(wanted), strict=True)
    ]
    session.show(VERSIONS, rows)


def _document(stored: Stored) -> dict[str, Any]:
    import msgspec

    return {
        "subject": stored.subject,
        "version": stored.version,
        "id": stored.id,
        "guid": stored.guid,
        "type": stored.type,
        "references": msgspec.to_builtins(stored.references or ()),
        "schema": stored.schema,
    }


def _line(text: str) -> str:
    return printable(text.removesuffix("\r").expandtabs(4)) if on_terminal() else text


async def _version_before(registry: Registry, stored: Stored) -> Stored:
    if stored.subject is None or stored.version is None:
        raise click.UsageError(
            "a schema specified by id has no previous version to compare with. Specify a second schema"
        )
    earlier = [each for each in await registry.versions(stored.subject) if each < stored.version]
    if not earlier:
        raise Failure(
            printable(f"{stored.subject} has no version before {stored.version}. Specify a second schema")
        )
    return await registry.version(stored.subject, earlier[-1])


async def _latest(registry: Registry, subject: str) -> Stored | None:
    from kbroker.client.schemas.registry import NO_ROUTE

    try:
        return await registry.version(subject)
    except RegistryRefusal as error:
        if error.status != 404 or error.code == NO_ROUTE:
            raise
        return None


async def _new_schema(
    registry: Registry, subject: str, *, file: str, schema_type: str | None, references: tuple[str, ...]
) -> NewSchema:
    from kbroker.cli.connecting.client_settings import read_file
    from kbroker.client.schemas.files import schema_in
    from kbroker.client.schemas.registry import NewSchema

    name, path = ("stdin", "/dev/stdin") if file == "-" else (file, file)
    data = read_file(Path(path), "the file")
    text, found = schema_in(data, name, schema_type and schema_type.upper())
    if found is None and (latest := await _latest(registry, subject)):
        text, found = schema_in(data, name, latest.type)
    if found is None:
        raise click.UsageError(
            printable(f"{name} could be Avro or JSON Schema. Pass --type avro or --type json")
        )
    return NewSchema(text, found, [await _reference(registry, each) for each in references])


@contextmanager
def _quoting_no_linked_file(file: str, new: NewSchema) -> Iterator[None]:
    """Hide a registry error that may quote `file` if its path contains a symbolic link in a git work tree.

    A commit could point that link at a secret, which the error message would then reveal.
    """
    from kbroker.client.schemas.faults import may_quote, without_quotes
    from kbroker.provisioning.work_tree import has_link_in_work_tree
    from kbroker.schemas import InvalidSchema, SchemaError, parse

    try:
        yield
    except RegistryRefusal as refusal:
        if not (may_quote(refusal) and has_link_in_work_tree(file)):
            raise
        fault = f"{file} was rejected (error {refusal.code})"
        with suppress(SchemaError):
            try:
                if not new.references:
                    parse(new.schema_type, new.text)
            except InvalidSchema as error:
                fault = without_quotes(error, file, new.text)
        hint = (
            "the registry's error message is hidden because the file's path contains a symbolic link. To "
            "see the message, pass the file's real path"
        )
        raise Failure(printable(f"Invalid schema: {fault}; {hint}")) from None


async def _reference(registry: Registry, text: str) -> Reference:
    from kbroker.client.schemas.names import schema_name
    from kbroker.schemas.model import Reference

    name, _, target = text.rpartition("=")
    if not (name and target.strip()) or (named := schema_name(target)).id is not None or named.message:
        raise click.UsageError(
            f"--reference {text!r} is not of the form NAME=SUBJECT or NAME=SUBJECT@VERSION"
        )
    stored = await registry.find(named)
    return Reference(name.strip(), named.subject, stored.version or -1)

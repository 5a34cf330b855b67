"""The options and output of `kbroker export` and `kbroker import`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from kbroker.cli import GivenPath
from kbroker.cli.apply import (
    FILE,
    failing_as,
    file_options,
    provisioning,
    read_files,
    show_progress,
    warn,
    warning_if_interrupted,
    without_option,
)
from kbroker.cli.common import Failure, Session, interruptible, remote
from kbroker.cli.config import confirm_losses, confirm_more_partitions
from kbroker.cli.setup import files
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import json_text, printable
from kbroker.client.admin import acls
from kbroker.client.errors import ClientError
from kbroker.errors import KafkaError
from kbroker.provisioning.changes import Plan, Step, pairs, some_names
from kbroker.provisioning.definitions import EXPORTED_SECTIONS, Definitions, WrongDefinition, encode
from kbroker.provisioning.entries import prefix_in
from kbroker.provisioning.exporting import read_claimed, yaml_of
from kbroker.provisioning.plan import MIN_ISR, Choices
from kbroker.provisioning.provisioner import Provisioner, Unconfirmed
from kbroker.provisioning.reading import read_cluster
from kbroker.provisioning.values import Value


def _prefixes(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> list[str]:
    try:
        return [prefix_in(Value(each, ("--prefix",))) for each in dict.fromkeys(given)]
    except WrongDefinition as error:
        fault = str(error).replace("Use a list such as [shop., pay.]", "Use --prefix shop. --prefix pay.")
        raise click.UsageError(printable(fault), ctx) from None


@click.command(cls=Command)
@click.argument("file", required=False, type=GivenPath(path_type=Path, dir_okay=False, allow_dash=True))
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.option(
    "--prefix",
    "prefixes",
    multiple=True,
    metavar="PREFIX",
    callback=_prefixes,
    help="Export only the resources whose names have this prefix, as YAML for `kbroker apply`. Repeatable.",
)
@without_option(EXPORTED_SECTIONS)
@remote
async def export(
    session: Session, file: Path | None, force: bool, prefixes: list[str], without: tuple[str, ...]
) -> None:
    """Write a cluster's topics, ACLs and quotas to a file.

    FILE [default: stdout] is JSON for `kbroker import` and `kbroker apply`. It has the configs that were set on topics
    and groups, the retention that topics inherit, and the names of SCRAM users, but no passwords, records or offsets.
    Log in as a super user, because other users may not be authorized to see every topic.

    With --prefix, FILE is YAML and contains only the resources with that prefix, such as those of one team. It omits
    schemas, and any section that you are not authorized to read completely.

    \b
    Examples:
      kbroker export cluster.json
      kbroker export kafka.yaml --prefix shop.
      kbroker export --without acls --without users
    """
    sections = [each for each in EXPORTED_SECTIONS if each not in without]
    if prefixes:
        async with session.cluster() as cluster:
            claimed, warnings = await read_claimed(cluster, prefixes, sections)
        read = [each for each in sections if each in claimed.sections]
        _put(session, file, yaml_of(claimed).encode(), claimed, read, force=force)
        for warning in warnings:
            warn(warning)
        return
    async with session.cluster() as cluster:
        with failing_as("nothing was exported to", [str(file)]):
            reading = await read_cluster(cluster, sections)
        ignored = await acls.ignored(cluster, reading.definitions.acls)
    content = json_text(encode(reading.definitions)).encode()
    _put(session, file, content, reading.definitions, sections, force=force)
    if reading.lacks_authorizer:
        warn("the cluster has no authorizer, so the file has no ACLs")
    if reading.missing_groups:
        warn(f"the file may be missing some group configs: {reading.missing_groups}")
    for acl in ignored:
        warn(
            f"the cluster ignores the {acl.in_a_line()}, but this ACL will take effect "
            "on the cluster that you import it into"
        )
    # Do not advise copying min.insync.replicas. Kafka 4 reports it as set on every cluster, and kbroker's default, a
    # majority of the replicas, is the better choice.
    if inherited := {name: value for name, value in reading.inherited.items() if name != MIN_ISR}:
        warn(
            f"topics inherit {pairs(inherited)} from their brokers. Set the same defaults on the new brokers"
        )


@click.command("import", cls=Command)
@click.argument("file", type=FILE)
@click.option(
    "--dry-run", is_flag=True, help="Validate the file and preview the changes without applying them."
)
@click.option(
    "--alter-existing",
    is_flag=True,
    help="Also alter existing topics, and overwrite group configs and passwords.",
)
@file_options
@remote
@interruptible
async def import_(
    session: Session,
    file: str,
    dry_run: bool,
    allow_outside_schemas: bool,
    without: tuple[str, ...],
    schema_registry: str | None,
    **flags: Any,
) -> None:
    """Apply a file written by `kbroker export` to a cluster.

    FILE is any file that `kbroker apply` accepts, or - for stdin. It is fully validated before the first change. Then
    DENY ACLs, ALLOW ACLs, users, group configs, topics, schemas and quotas are applied, in this order. Nothing is
    deleted, and the command is safe to repeat.

    Durations and sizes in the file can have units, such as "7d". If a config change would delete records, the command
    estimates how many, and asks for confirmation on a terminal.

    \b
    Examples:
      kbroker import cluster.json --dry-run
      kbroker import cluster.json --alter-existing
    """
    choices = Choices(only_adds=True, **flags)
    with failing_as("nothing was imported from", [file]):
        read = read_files([file], without, allow_outside_schemas=allow_outside_schemas)
        async with provisioning(session, session.cluster(), read, schema_registry, choices) as provisioner:
            if not dry_run:
                provisioner.require_passwords()
            plan = await provisioner.plan(is_preview=dry_run)
            if dry_run:
                plan.warnings.extend(plan.losses)
            else:
                _confirm(session, plan)
                await _apply(provisioner, plan)
    _report(session, plan, dry_run=dry_run)


def _put(
    session: Session,
    file: Path | None,
    content: bytes,
    found: Definitions,
    sections: list[str],
    *,
    force: bool,
) -> None:
    if file is None or file == Path("-"):
        click.echo(content, nl=False)
        return
    _write(file, content, force=force)
    counts = {each: len(getattr(found, each)) for each in sections}
    session.done(f"wrote {file}: {pairs(counts)}", {"file": str(file), **counts})


def _write(file: Path, content: bytes, *, force: bool) -> None:
    if not file.exists():
        files.create(file, content, files.PRIVATE)
    elif not file.is_file():
        raise Failure(printable(f"{file} is not a regular file. Omit the file name to write to stdout"))
    elif force:
        files.replace(file, content)
    else:
        raise Failure(printable(f"{file} already exists. Choose another file, or pass --force to replace it"))


def _confirm(session: Session, plan: Plan) -> None:
    if growing := [each.name for each in plan.changes if each.step is Step.ADD_PARTITIONS]:
        confirm_more_partitions(session, some_names(growing))
    if plan.losses:
        confirm_losses(session, plan.losses)


async def _apply(provisioner: Provisioner, plan: Plan) -> None:
    try:
        with warning_if_interrupted(plan):
            await provisioner.apply(plan)
    # Only warn, because the imported ACLs may prevent this user from reading the changes back.
    except Unconfirmed as error:
        plan.warnings.append(str(error))
    except (KafkaError, ClientError):
        show_progress(provisioner, plan)
        warn(
            "the import is incomplete. Fix the error below, and run the import again before you copy any "
            "records"
        )
        raise


def _report(session: Session, plan: Plan, *, dry_run: bool) -> None:
    changes, users = list(map(str, plan.changes)), sorted(plan.users_without_password)
    warnings = plan.remaining + plan.uncompared + plan.warnings
    lines = [
        *changes,
        f"{len(changes)} change{'s' * (len(changes) != 1)} {'to make (dry run)' if dry_run else 'made'}",
    ]
    if users:
        creation = session.commands.line("user create", "NAME" if users[1:] else users[0])
        lines.append(f"set the passwords of these users again with `{creation}`: {', '.join(users)}")
    document = {"dry_run": dry_run, "changes": changes, "warnings": warnings, "users_without_password": users}
    session.done(lines, document)
    for warning in warnings:
        warn(warning)

"""`kbroker export` and `kbroker import`: their options and output."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from kbroker.cli import GivenPath
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.config import confirm_losses
from kbroker.cli.moving import applying
from kbroker.cli.moving.definitions import REPLICAS_MAX, Definitions, WrongDefinition, decode, encode
from kbroker.cli.moving.plan import MIN_ISR, Choices, Plan, pairs, plan_import
from kbroker.cli.moving.reading import SectionRefused, read_cluster
from kbroker.cli.output import printable
from kbroker.cli.setup import files
from kbroker.client import acls, admin
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.retention import losses_of
from kbroker.errors import KafkaError

SECTIONS = Definitions.__slots__
# Some 300,000 entries. A larger file was named by mistake.
FILE_BYTES_MAX = 64 << 20

_without = click.option(
    "--without", type=click.Choice(SECTIONS), multiple=True, help="Skip this section of the file. Repeatable."
)


@click.command()
@click.argument("file", required=False, type=GivenPath(path_type=Path, dir_okay=False, allow_dash=True))
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@_without
@remote
async def export(session: Session, file: Path | None, force: bool, without: tuple[str, ...]) -> None:
    """Write a cluster's topics, ACLs and quotas to a file.

    FILE [default: stdout] is JSON for `kbroker import`. It has the configs that were set on topics and groups, and
    the names of SCRAM users, but no passwords, records or offsets. Log in as a super user, because a cluster hides
    topics from other users.

    \b
    Examples:
      kbroker export cluster.json
      kbroker export --without acls --without users
    """
    sections = [each for each in SECTIONS if each not in without]
    async with session.cluster() as cluster:
        try:
            reading = await read_cluster(cluster, sections)
        except SectionRefused as error:
            raise _refused(error) from None
        ignored = await acls.ignored(cluster, reading.definitions.acls)
    content = encode(reading.definitions).encode()
    if file is None or file == Path("-"):
        click.echo(content, nl=False)
    else:
        _write(file, content, force=force)
        counts = {each: len(getattr(reading.definitions, each)) for each in sections}
        session.done(printable(f"wrote {file}: {pairs(counts)}"), {"file": str(file), **counts})
    if reading.lacks_authorizer:
        _warn("the cluster has no authorizer, so the file has no ACLs")
    if reading.missing_groups:
        _warn(f"the file may lack configs of groups: {reading.missing_groups}")
    for acl in ignored:
        _warn(f"the cluster ignores the {acl.in_a_line()}, which has effect once it is imported")
    # Kafka 4 reports this one as set on every cluster, and a majority is the better default.
    if inherited := {name: value for name, value in reading.inherited.items() if name != MIN_ISR}:
        _warn(f"topics inherit {pairs(inherited)} from their brokers: give the new brokers the same defaults")


@click.command("import")
@click.argument("file", type=GivenPath(dir_okay=False, allow_dash=True))
@click.option(
    "--dry-run", is_flag=True, help="Validate the file and preview the changes without applying them."
)
@click.option(
    "--alter-existing", is_flag=True, help="Also alter existing topics, and overwrite group configs."
)
@click.option(
    "--allow-low-min-isr", is_flag=True, help=f"Accept a {MIN_ISR} below a majority of the replicas."
)
@click.option(
    "-r",
    "--replication-factor",
    type=click.IntRange(1, REPLICAS_MAX),
    metavar="N",
    help="Replication factor of new topics [default: as in the file].",
)
@click.option(
    "--skip-config",
    multiple=True,
    metavar="NAME",
    help="Skip this topic or group config, or all that match 'PREFIX*'. Repeatable.",
)
@_without
@yes_option
@remote
async def import_(session: Session, file: str, dry_run: bool, without: tuple[str, ...], **flags: Any) -> None:
    """Apply a file of `kbroker export` to a cluster.

    FILE may be - for stdin. It is validated completely before the first change. Then DENY ACLs, ALLOW ACLs, group
    configs, topics and quotas are applied, in this order. No topic, ACL or quota is deleted, and the command is
    safe to repeat.

    Durations and sizes in the file take units, such as "7d". Before a config change that deletes records, the command
    shows about how many, and asks on a terminal.

    \b
    Examples:
      kbroker import cluster.json --dry-run
      kbroker import cluster.json --alter-existing
    """
    try:
        whole = decode(_read(file))
        wanted = Definitions(**{each: getattr(whole, each) for each in SECTIONS if each not in without})
        async with session.cluster() as cluster:
            present = await _present(cluster, wanted)
            brokers = len((await cluster.metadata([])).brokers)
            plan = plan_import(wanted, present, Choices(**flags), brokers=brokers)
            await applying.validate(cluster, plan)
            if dry_run:
                plan.warnings.extend(await _losses(cluster, plan))
            else:
                if not session.yes and (losses := await _losses(cluster, plan)):
                    confirm_losses(session, losses)
                await _apply(cluster, plan)
    except SectionRefused as error:
        raise _refused(error) from None
    except WrongDefinition as error:
        raise Failure(
            printable(f"nothing was imported from {'stdin' if file == '-' else file}: {error}")
        ) from None
    _report(session, plan, sorted({*wanted.users} - {*present.users}), dry_run=dry_run)


def _write(file: Path, content: bytes, *, force: bool) -> None:
    if not file.exists():
        files.create(file, content, files.PRIVATE)
    elif not file.is_file():
        raise Failure(printable(f"{file} is no regular file: leave it out to write to stdout"))
    elif force:
        files.replace(file, content)
    else:
        raise Failure(printable(f"{file} exists: name another file, or give --force to replace it"))


def _read(file: str) -> bytes:
    try:
        with click.open_file(file, "rb") as stream:
            content: bytes = stream.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise WrongDefinition(f"{error.strerror}: give a file that `kbroker export` wrote") from None
    if len(content) > FILE_BYTES_MAX:
        raise WrongDefinition(
            f"it is larger than {FILE_BYTES_MAX >> 20} MiB: split it, with the ACLs in the first part"
        )
    return content


async def _present(cluster: Cluster, wanted: Definitions) -> Definitions:
    """Read as much of the cluster as the file concerns."""
    sections = [each for each in SECTIONS if getattr(wanted, each)]
    reading = await read_cluster(cluster, sections, wanted)
    if reading.lacks_authorizer:
        raise WrongDefinition(
            "it has ACLs, which this cluster would not enforce: set authorizer.class.name on every broker, "
            "or give --without acls to open the topics to every client"
        )
    for acl in await acls.ignored(cluster, wanted.acls):
        raise WrongDefinition(f"this cluster would ignore the {acl.in_a_line()}: {acls.UPGRADE}")
    return reading.definitions


async def _losses(cluster: Cluster, plan: Plan) -> list[str]:
    return await losses_of(cluster, admin.TOPIC, {topic.name: topic.configs for topic in plan.configured})


async def _apply(cluster: Cluster, plan: Plan) -> None:
    try:
        await applying.apply(cluster, plan)
    except (KafkaError, ClientError):
        _warn("the import is incomplete: remove the cause below and repeat it before any records are copied")
        raise


def _report(session: Session, plan: Plan, users: list[str], *, dry_run: bool) -> None:
    changes = list(plan.changes())
    lines = [
        *changes,
        f"{len(changes)} change{'s' * (len(changes) != 1)} {'to make (dry run)' if dry_run else 'made'}",
    ]
    if users:
        lines.append(
            f"set the passwords of these users anew, with `kbroker user create NAME`: {', '.join(users)}"
        )
    document = {
        "dry_run": dry_run,
        "changes": changes,
        "warnings": plan.warnings,
        "users_without_password": users,
    }
    session.done("\n".join(map(printable, lines)), document)
    for warning in plan.warnings:
        _warn(warning)


def _refused(error: SectionRefused) -> Failure:
    return Failure(printable(f"{error}; --without {error.section} leaves them out"))


def _warn(sentence: str) -> None:
    click.echo(f"warning: {printable(sentence)}", err=True)

"""`kbroker transaction ...`: list and describe transactional ids, find hanging transactions, abort one."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_topics
from kbroker.cli.common import Failure, Session, refuse_dashes, remote, yes_option
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    MILLISECONDS,
    NUMBER,
    Column,
    Format,
    Table,
    json_field,
    printable,
    prints,
)
from kbroker.client.admin import transactions
from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.monitoring.open_transactions import (
    OpenTransaction,
    Status,
    open_at,
    open_transactions,
    write_abort_marker,
)

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.model import PartitionKey

UNKNOWN_WHY = "a coordinator is unavailable, or you do not have DESCRIBE permission on some transactional ids"
INT32_MAX = (1 << 31) - 1


def _time_of(timestamp_ms: int) -> str | int | None:
    if timestamp_ms < 0:
        return None
    try:
        return datetime.fromtimestamp(timestamp_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except (ValueError, OverflowError, OSError):  # a producer may send an out-of-range timestamp
        return timestamp_ms


_ID = Column("transactional_id", "transactional id", "The producer's `transactional.id`.")
_PRODUCER = Column("producer_id", "producer", "The producer id.", NUMBER)
_EPOCH = Column("producer_epoch", "epoch", "The producer epoch.", NUMBER)
TRANSACTIONS = Table(
    "One row for each transactional id.",
    _ID,
    Column("state", "state", "The state of the current or last transaction, such as `Ongoing`."),
    _PRODUCER,
    Column("coordinator", "coordinator", "The broker that is the transaction coordinator.", NUMBER),
)
TRANSACTION = Table(
    "One row. The JSON document is one object.",
    *TRANSACTIONS.columns,
    _EPOCH,
    Column("timeout_ms", "timeout", "The producer's `transaction.timeout.ms`.", MILLISECONDS),
    json_field("start_ms", "The start of the open transaction, in milliseconds since 1970."),
    Column("open_ms", "open for", "How long the transaction has been open, in milliseconds.", MILLISECONDS),
    Column(
        "partitions",
        "partitions",
        "The partitions that still need a commit or abort marker.",
        Format(folds=True, in_pipe=lambda some: ["{topic}-{partition}".format_map(each) for each in some]),
    ),
)
HANGING = Table(
    "One row for each transaction and partition.",
    Column("topic", "topic", "The topic's name."),
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column(
        "start_offset", "start offset", "The transaction's first offset, for `abort --start-offset`.", NUMBER
    ),
    _PRODUCER,
    _EPOCH,
    json_field("coordinator_epoch", "The coordinator epoch of the producer's last marker, or -1."),
    Column(
        "last_timestamp",
        "last record",
        "The time of the producer's last record. In JSON, milliseconds since 1970.",
        Format(in_pipe=_time_of),
    ),
    _ID,
    Column("status", "status", "`hanging`, or `unknown` if the transaction may still be active."),
)


@click.group(cls=Group)
def transaction() -> None:
    """List, describe and abort transactions, and find hanging ones."""


@transaction.command("list")
@click.option(
    "--state",
    "states",
    type=click.Choice(transactions.STATES, case_sensitive=False),
    multiple=True,
    help="List only transactional ids in this state. Repeatable.",
)
@click.option(
    "--older-than",
    type=click.IntRange(0, INT32_MAX),
    metavar="SECONDS",
    help="List only transactions that began more than SECONDS ago. Without --state, only open ones.",
)
@remote
@prints(TRANSACTIONS)
async def list_(session: Session, states: tuple[str, ...], older_than: int | None) -> None:
    """List transactional ids with their states.

    \b
    Examples:
      kbroker transaction list
      kbroker transaction list --older-than 60
    """
    async with session.cluster() as cluster:
        found = await transactions.list_transactions(
            cluster,
            states=states or (() if older_than is None else transactions.UNFINISHED),
            older_than_ms=None if older_than is None else older_than * 1000,
        )
    session.show(TRANSACTIONS, [each._asdict() for each in found])


@transaction.command()
@click.argument("transactional_id", callback=refuse_dashes)
@remote
@prints(TRANSACTION)
async def describe(session: Session, transactional_id: str) -> None:
    """Show the state of a transactional id, and the partitions of its open transaction.

    \b
    Examples:
      kbroker transaction describe payments-1
    """
    async with session.cluster() as cluster:
        found = await transactions.describe_transaction(cluster, _not_empty(session, transactional_id))
    start_ms = found.start_ms if found.state in transactions.UNFINISHED else None
    open_ms = None if start_ms is None else max(time.time_ns() // 1_000_000 - start_ms, 0)
    partitions = [{"topic": topic, "partition": partition} for topic, partition in found.partitions]
    row = found._asdict() | {"start_ms": start_ms, "open_ms": open_ms, "partitions": partitions}
    if session.json:
        session.document(*TRANSACTION.objects([row]))
    else:
        session.show(TRANSACTION, [row])


@transaction.command("find-hanging")
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    shell_complete=complete_topics,
    metavar="TOPIC",
    help="Search only this topic [default: all, including internal topics]. Repeatable.",
)
@remote
@prints(HANGING)
async def find_hanging(session: Session, topics: tuple[str, ...]) -> None:
    """Find hanging transactions, which block read_committed consumers.

    A transaction hangs if it is open in a partition, but no coordinator will commit or abort it.

    \b
    Examples:
      kbroker transaction find-hanging
      kbroker transaction find-hanging --topic orders
    """
    async with session.cluster() as cluster:
        led, leaderless = await _partitions(cluster, topics)
        found = [each for each in await open_transactions(cluster, led) if each.status != Status.LIVE]
    if found or session.json:
        session.show(HANGING, [each._asdict() for each in found])
        if not session.json and any(each.status == Status.UNKNOWN for each in found):
            click.echo(
                f"transactions with the status unknown may still be active, because {UNKNOWN_WHY}", err=True
            )
    elif not leaderless:
        click.echo("no hanging transactions found", err=True)
    if leaderless:
        topic, partition = leaderless[0]
        raise Failure(
            f"{len(leaderless)} partition(s) without a leader could not be searched, including {topic}-{partition}"
        )


async def _partitions(
    cluster: Cluster, names: tuple[str, ...]
) -> tuple[list[PartitionKey], list[PartitionKey]]:
    """Return the partitions with a leader and those without, for the topics in `names` or, if it is empty, all topics."""
    topics = await cluster.topics(names) or (await cluster.metadata(None)).topics
    leaders = {
        (each.name or "", part.partition_index): part.leader_id for each in topics for part in each.partitions
    }
    tps = sorted(leaders)
    return [tp for tp in tps if leaders[tp] >= 0], [tp for tp in tps if leaders[tp] < 0]


@transaction.command()
@click.argument("transactional_id", required=False, callback=refuse_dashes)
@click.option(
    "-t",
    "--topic",
    metavar="TOPIC",
    shell_complete=complete_topics,
    help="The topic of a hanging transaction.",
)
@click.option(
    "-p",
    "--partition",
    type=click.IntRange(0, INT32_MAX),
    metavar="N",
    help="The partition of a hanging transaction.",
)
@click.option(
    "--start-offset",
    type=click.IntRange(0),
    metavar="OFFSET",
    help="The first offset of the hanging transaction, as printed by find-hanging.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Abort the transaction in this partition even if it may still be active. This breaks its atomicity.",
)
@yes_option
@remote
async def abort(
    session: Session,
    transactional_id: str | None,
    topic: str | None,
    partition: int | None,
    start_offset: int | None,
    force: bool,
) -> None:
    """Abort an active or hanging transaction.

    With a transactional id, the transaction is aborted in all its partitions, and its producer is fenced. A hanging
    transaction is identified by its topic, partition and start offset.

    \b
    Examples:
      kbroker transaction abort payments-1
      kbroker transaction abort --topic orders --partition 0 --start-offset 42
    """
    if transactional_id is not None and (topic, partition, start_offset, force) == (None, None, None, False):
        await _abort_by_id(session, _not_empty(session, transactional_id))
    elif (
        transactional_id is None and topic is not None and partition is not None and start_offset is not None
    ):
        await _abort_in_partition(session, (topic, partition), start_offset, force=force)
    else:
        raise click.UsageError(
            "specify either a transactional id by itself, or all of --topic, --partition and --start-offset"
        )


async def _abort_by_id(session: Session, transactional_id: str) -> None:
    async with session.cluster() as cluster:
        found = await transactions.describe_transaction(cluster, transactional_id)
        if found.state != transactions.ONGOING:
            raise Failure(f"{transactional_id!r} has no transaction to abort. Its state is {found.state}")
        session.confirm(
            f"discard the records of the open transaction of {transactional_id}, and fence its producer?"
        )
        if session.will_ask:
            now = await transactions.describe_transaction(cluster, transactional_id)
            if _identity(now) != _identity(found):
                raise Failure(
                    f"nothing was aborted, because the transaction of {transactional_id!r} has already ended"
                )
        await transactions.fence(cluster, found)
    session.done(
        printable(f"fenced the producer of {transactional_id}, which aborts its open transaction"),
        {"transactional_id": transactional_id, "producer_id": found.producer_id},
    )


async def _abort_in_partition(session: Session, tp: PartitionKey, start_offset: int, *, force: bool) -> None:
    async with session.cluster() as cluster:
        found = await _abortable(cluster, tp, start_offset, force=force)
        where = f"offset {start_offset} of {found.topic}-{found.partition}"
        session.confirm(f"discard the records of the transaction at {where}?")
        # Check again after the prompt. An abort marker identifies only the producer, which may have begun another
        # transaction meanwhile.
        if session.will_ask:
            found = await _abortable(cluster, tp, start_offset, force=force)
        await write_abort_marker(
            cluster,
            tp,
            producer_id=found.producer_id,
            producer_epoch=found.producer_epoch,
            coordinator_epoch=found.coordinator_epoch,
        )
    session.done(f"aborted the transaction of producer {found.producer_id} at {where}", found._asdict())


def _identity(found: transactions.Transaction) -> tuple[str, int, int, int | None]:
    return found.state, found.producer_id, found.producer_epoch, found.start_ms


async def _abortable(
    cluster: Cluster, tp: PartitionKey, start_offset: int, *, force: bool
) -> OpenTransaction:
    found = await open_at(cluster, tp, start_offset)
    if found.status != Status.HANGING and not force:
        raise Failure(printable(_refusal(found, cluster.commands)))
    return found


def _refusal(found: OpenTransaction, commands: ClusterCommands) -> str:
    forcing = "With --force, it is aborted only in this partition, and may still be committed in the others"
    if found.transactional_id is None:
        return f"the transaction may still be active, because {UNKNOWN_WHY}. {forcing}"
    aborting = commands.line("transaction abort", found.transactional_id)
    return f"the transaction is still active. To abort it in all its partitions, run `{aborting}`. {forcing}"


def _not_empty(session: Session, transactional_id: str) -> str:
    if not transactional_id:
        listing = session.commands.line("transaction list")
        raise click.UsageError(f"the transactional id is empty. Run `{listing}` to see the ids")
    return transactional_id

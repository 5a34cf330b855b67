"""`kbroker transaction ...`: list and describe transactional ids, find hanging transactions, abort one."""

from __future__ import annotations

import shlex
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_topics
from kbroker.cli.common import Failure, Session, refuse_dashes, remote
from kbroker.cli.output import printable, table
from kbroker.client import transactions
from kbroker.client.open_transactions import (
    OpenTransaction,
    Status,
    open_at,
    open_transactions,
    write_abort_marker,
)

if TYPE_CHECKING:
    from kbroker.client.admin import Place
    from kbroker.client.cluster import Cluster

UNKNOWN_WHY = "a coordinator is missing, or you lack DESCRIBE on some transactional ids"
INT32_MAX = (1 << 31) - 1


@click.group()
def transaction() -> None:
    """List, describe and abort transactions, and find those that hang."""


@transaction.command("list")
@click.option(
    "--state",
    "states",
    type=click.Choice(transactions.STATES, case_sensitive=False),
    multiple=True,
    help="Only ids in this state. Repeatable.",
)
@click.option(
    "--older-than",
    type=click.IntRange(0, INT32_MAX),
    metavar="SECONDS",
    help="Only transactions that began so long ago and, without --state, have not ended.",
)
@remote
async def list_(session: Session, states: tuple[str, ...], older_than: int | None) -> None:
    """List transactional ids with their states."""
    async with session.cluster() as cluster:
        found = await transactions.list_transactions(
            cluster,
            states=states or (() if older_than is None else transactions.UNFINISHED),
            older_than_ms=None if older_than is None else older_than * 1000,
        )
    if session.json:
        session.document([each._asdict() for each in found])
    else:
        table(["transactional id", "state", ">producer", ">coordinator"], found)


@transaction.command()
@click.argument("transactional_id", callback=refuse_dashes)
@remote
async def describe(session: Session, transactional_id: str) -> None:
    """Show the state of a transactional id, and the partitions of its open transaction."""
    async with session.cluster() as cluster:
        found = await transactions.describe_transaction(cluster, _not_empty(transactional_id))
    start_ms = found.start_ms if found.state in transactions.UNFINISHED else None
    open_ms = None if start_ms is None else max(time.time_ns() // 1_000_000 - start_ms, 0)
    if session.json:
        partitions = [{"topic": topic, "partition": partition} for topic, partition in found.partitions]
        session.document(
            found._asdict() | {"start_ms": start_ms, "open_ms": open_ms, "partitions": partitions}
        )
        return
    row = (*found[:6], open_ms, [f"{topic}-{partition}" for topic, partition in found.partitions])
    columns = ["transactional id", "state", ">producer", ">coordinator", ">epoch", ">timeout ms", ">open ms"]
    table([*columns, "partitions"], [row], folding=["partitions"])


@transaction.command("find-hanging")
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    shell_complete=complete_topics,
    metavar="TOPIC",
    help="Only in this topic [default: all, the internal ones too]. Repeatable.",
)
@remote
async def find_hanging(session: Session, topics: tuple[str, ...]) -> None:
    """List transactions that are open in a partition, and that no coordinator will end."""
    async with session.cluster() as cluster:
        led, leaderless = await _partitions(cluster, topics)
        found = [each for each in await open_transactions(cluster, led) if each.status != Status.LIVE]
    if session.json:
        session.document([each._asdict() for each in found])
    elif found:
        columns = ["topic", ">partition", ">start offset", ">producer", ">epoch", "last record"]
        rows = [
            (*each[:5], _time_of(each.last_timestamp), each.transactional_id, each.status) for each in found
        ]
        table([*columns, "transactional id", "status"], rows)
        if any(each.status == Status.UNKNOWN for each in found):
            click.echo(f"those with the status unknown may be live: {UNKNOWN_WHY}", err=True)
    elif not leaderless:
        click.echo("no transaction hangs", err=True)
    if leaderless:
        topic, partition = leaderless[0]
        raise Failure(
            f"partitions without a leader were not searched: {len(leaderless)}, such as {topic}-{partition}"
        )


async def _partitions(cluster: Cluster, names: tuple[str, ...]) -> tuple[list[Place], list[Place]]:
    """Return the partitions of these topics, or of all: those with a leader, and those without."""
    topics = [await cluster.topic(name) for name in set(names)] or (await cluster.metadata(None)).topics
    leaders = {
        (each.name or "", part.partition_index): part.leader_id for each in topics for part in each.partitions
    }
    places = sorted(leaders)
    return [place for place in places if leaders[place] >= 0], [
        place for place in places if leaders[place] < 0
    ]


def _time_of(timestamp_ms: int) -> str | int | None:
    if timestamp_ms < 0:
        return None
    try:
        return datetime.fromtimestamp(timestamp_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except (ValueError, OverflowError, OSError):  # producers choose timestamps freely
        return timestamp_ms


@transaction.command()
@click.argument("transactional_id", required=False, callback=refuse_dashes)
@click.option(
    "-t",
    "--topic",
    metavar="TOPIC",
    shell_complete=complete_topics,
    help="The topic of a hanging transaction.",
)
@click.option("-p", "--partition", type=click.IntRange(0, INT32_MAX), metavar="N", help="Its partition.")
@click.option("--start-offset", type=click.IntRange(0), metavar="OFFSET", help="Its first offset there.")
@click.option(
    "--force", is_flag=True, help="Abort it in this partition even if it may be live, which tears it."
)
@remote
async def abort(
    session: Session,
    transactional_id: str | None,
    topic: str | None,
    partition: int | None,
    start_offset: int | None,
    force: bool,
) -> None:
    """Abort a live transaction by its id, which fences its producer, or a hanging one in its partition.

    \b
    kbroker transaction abort payments-1
    kbroker transaction abort --topic orders --partition 0 --start-offset 42
    """
    if transactional_id is not None and (topic, partition, start_offset, force) == (None, None, None, False):
        await _abort_by_id(session, _not_empty(transactional_id))
    elif (
        transactional_id is None and topic is not None and partition is not None and start_offset is not None
    ):
        await _abort_in_partition(session, (topic, partition), start_offset, force=force)
    else:
        raise click.UsageError(
            "give a transactional id alone, or all of --topic, --partition and --start-offset"
        )


async def _abort_by_id(session: Session, transactional_id: str) -> None:
    async with session.cluster() as cluster:
        found = await transactions.describe_transaction(cluster, transactional_id)
        if found.state != transactions.ONGOING:
            raise Failure(f"{transactional_id!r} has no transaction to abort: its state is {found.state}")
        await transactions.fence(cluster, found)
    session.done(
        printable(f"fenced the producer of {transactional_id}, which aborts its open transaction"),
        {"transactional_id": transactional_id, "producer_id": found.producer_id},
    )


async def _abort_in_partition(session: Session, place: Place, start_offset: int, *, force: bool) -> None:
    async with session.cluster() as cluster:
        found = await open_at(cluster, place, start_offset)
        if found.status != Status.HANGING and not force:
            raise Failure(printable(_refusal(found)))
        await write_abort_marker(
            cluster,
            place,
            producer_id=found.producer_id,
            producer_epoch=found.producer_epoch,
            coordinator_epoch=found.coordinator_epoch,
        )
    where = f"offset {start_offset} of {found.topic}-{found.partition}"
    session.done(f"aborted the transaction of producer {found.producer_id} at {where}", found._asdict())


def _refusal(found: OpenTransaction) -> str:
    forcing = "--force aborts it in this partition alone, and the rest may still be committed"
    if found.transactional_id is None:
        return f"the transaction may be live, since {UNKNOWN_WHY}; {forcing}"
    name = found.transactional_id
    argument = f"{'-- ' * name.startswith('-')}{shlex.quote(name)}"
    return f"the transaction is live: kbroker transaction abort {argument} ends it in all its partitions; {forcing}"


def _not_empty(transactional_id: str) -> str:
    if not transactional_id:
        raise click.UsageError("the transactional id is empty: kbroker transaction list shows the ids")
    return transactional_id

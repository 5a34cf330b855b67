"""`kbroker topic size` and `kbroker topic delete-records`: show the disk usage of topics, and delete old records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import topic_argument, topics_argument
from kbroker.cli.common import Failure, Session, name_silent_brokers, remote, yes_option
from kbroker.cli.config import warn
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    NUMBER,
    SIZE,
    Column,
    Table,
    json_field,
    prints,
)
from kbroker.cli.terminal.questions import is_asking
from kbroker.text.sizes import counted, size_text

if TYPE_CHECKING:
    from kbroker.client.admin.log_dirs import DiskUse
    from kbroker.client.admin.positions import Position
    from kbroker.client.admin.segments import TopicSegments
    from kbroker.client.cluster import Cluster
    from kbroker.protocol.messages.metadata import MetadataResponsePartition

_TOPIC = Column("topic", "topic", "The topic's name.")
_PARTITION = Column("partition", "partition", "The partition's number.", NUMBER)
_SIZES = (
    Column(
        "size_bytes",
        "size",
        "The size of one copy of the data in bytes, counting the largest replica of each partition.",
        SIZE,
    ),
    Column(
        "disk_bytes",
        "on disks",
        "The total size of all replicas in bytes, excluding brokers that do not respond.",
        SIZE,
    ),
)
TOPIC_SIZES = Table(
    "One row for each topic.",
    _TOPIC,
    Column("partitions", "partitions", "The number of partitions.", NUMBER),
    *_SIZES,
)
PARTITION_SIZES = Table("With --by-partition, one row for each partition.", _TOPIC, _PARTITION, *_SIZES)
DELETIONS = Table(
    "One row for each partition. The JSON document also has `topic` and `dry_run`.",
    _PARTITION,
    Column("from", "first offset was", "The log start offset before the deletion.", NUMBER),
    Column("to", "is", "The log start offset after the deletion.", NUMBER),
    Column("freed_bytes", "frees", "Bytes freed on the disks of all replicas.", SIZE),
    json_field("frees_more_at", "The next value of --before that would remove another segment."),
    under="partitions",
)


@click.command(cls=Command)
@topics_argument
@click.option("-a", "--all", "internal", is_flag=True, help="Include internal topics.")
@click.option("--by-partition", is_flag=True, help="Print one row for each partition.")
@remote
@prints(TOPIC_SIZES, PARTITION_SIZES)
async def size(session: Session, topics: tuple[str, ...], internal: bool, by_partition: bool) -> None:
    """Show the disk usage of topics.

    "size" is one copy of the data: the largest replica of each partition. "on disks" counts all replicas on the
    brokers that respond. Neither counts a tiered topic's remote bytes, which `kbroker topic describe` shows.

    \b
    Examples:
      kbroker topic size
      kbroker topic size orders --by-partition
    """
    from kbroker.client.admin.log_dirs import disk_use

    async with session.cluster() as cluster:
        found = await cluster.topics(topics) or [
            each for each in (await cluster.metadata(None)).topics if internal or not each.is_internal
        ]
        disks = await disk_use(cluster)
    name_silent_brokers(cluster)
    rows = []
    for topic in sorted(found, key=lambda topic: topic.name or ""):
        parts = sorted(topic.partitions, key=lambda part: part.partition_index)
        sizes = [_replica_sizes(topic.name or "", part, disks) for part in parts]
        if by_partition:
            rows += [
                {"topic": topic.name, "partition": part.partition_index} | _summed([each])
                for part, each in zip(parts, sizes, strict=True)
            ]
        else:
            rows.append({"topic": topic.name, "partitions": len(parts)} | _summed(sizes))
    session.show(PARTITION_SIZES if by_partition else TOPIC_SIZES, rows)


def _replica_sizes(topic: str, part: MetadataResponsePartition, disks: Mapping[int, DiskUse]) -> list[int]:
    tp = (topic, part.partition_index)
    return [disks[node].sizes.get(tp, 0) for node in part.replica_nodes if node in disks]


def _summed(partitions: list[list[int]]) -> dict[str, Any]:
    """Sum the replica sizes of the partitions. `size_bytes` is None if any partition has no known replica size."""
    return {
        "size_bytes": sum(map(max, partitions)) if all(partitions) else None,
        "disk_bytes": sum(map(sum, partitions)) if any(partitions) else None,
    }


def _parsed(ctx: click.Context, param: click.Parameter, value: str | None) -> Position | None:
    from kbroker.cli.positions import (
        parsed_option,  # imports the client, which --help and completion do not need
    )

    return parsed_option(ctx, param, value)


@click.command("delete-records", cls=Command)
@topic_argument
@click.option(
    "--before",
    "where",
    metavar="WHERE",
    required=True,
    callback=_parsed,
    help="The first record to keep: an offset, a time (2026-11-24T10:00:00Z), an age (7d), -N to keep the last N, "
    "or end to keep none.",
)
@click.option(
    "-p",
    "--partition",
    "partitions",
    type=click.IntRange(0),
    multiple=True,
    help="Delete only from this partition. Repeatable.",
)
@click.option("--dry-run", is_flag=True, help="Preview the new start offsets without deleting anything.")
@click.option(
    "--purge",
    is_flag=True,
    help="Make the deletion final, by removing all deleted records of these partitions from the trash.",
)
@yes_option
@remote
@prints(DELETIONS)
async def delete_records(
    session: Session, topic: str, where: Position, partitions: tuple[int, ...], dry_run: bool, purge: bool
) -> None:
    """Delete the records before an offset or a time.

    This advances the log start offset of each partition. "frees" is the disk space of all replicas. A segment file
    is removed only when all its records are deleted.

    The trash usually keeps the records for a day, and gives up their space when the disk needs it. The command prints
    how to restore them, or warns that the deletion is final.

    \b
    Examples:
      kbroker topic delete-records orders --before 7d --dry-run
      kbroker topic delete-records orders --partition 0 --before 1500
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.cli.topic.deleting import Purge, make_final
    from kbroker.cli.trash.hints import print_undo
    from kbroker.client.admin import maintenance
    from kbroker.client.admin.segments import segments_of
    from kbroker.client.admin.tiers import tiers_of
    from kbroker.client.preview import deletions
    from kbroker.client.trash import undo

    async with session.cluster() as cluster:
        indexes = await _chosen(cluster, topic, partitions)
        await _check(cluster, topic, dry_run=dry_run)
        topic_id = (await cluster.topic(topic)).topic_id
        starts, wanted = await _cuts(cluster, topic, indexes, where)
        cuts = {index: offset for index, offset in wanted.items() if offset > starts[index]}
        doomed = {index: range(starts[index], offset) for index, offset in cuts.items()}
        forecast = (
            await undo.forecast_records(cluster, topic) if cuts and not purge else undo.Forecast({}, [])
        )
        if not dry_run and is_asking(yes=session.yes):
            warn(await deletions.record_deletion_warnings(cluster, topic, doomed))
        warn(forecast.warnings)
        if not dry_run:
            verb = "permanently delete" if purge or forecast.is_final else "delete"
            session.confirm(f"{verb} about {counted(sum(map(len, doomed.values())), 'record')} from {topic}?")
        segments = await segments_of(cluster, topic)
        present = await cluster.topic(topic)
        if present.topic_id != topic_id:
            raise Failure(
                f"nothing was deleted, because {topic} was deleted and created again in the meantime. Check the new "
                "topic, and run the command again"
            )
        tiers = await tiers_of(cluster, [topic], {each.leader_id for each in present.partitions})
        results = {} if dry_run else await maintenance.delete_records(cluster, topic, cuts)
        errors = [each for each in results.values() if not isinstance(each, int)]
        after = wanted | {index: each if isinstance(each, int) else None for index, each in results.items()}
        failed, restoring = [], undo.Undo([])
        if purge and not dry_run:
            below = [after.get(index) or 0 for index in range(len(present.partitions))]
            failed = await make_final(session, cluster, {topic: Purge(present, below)} if any(below) else {})
            if errors:
                warn(["partitions that failed were not purged. Run the command again"])
        elif not dry_run:
            gone = {index: cut for index, cut in doomed.items() if after[index] is not None}
            restoring = await undo.undo_records(cluster, forecast, topic, gone, session.commands)
        # Fetch the segments again, because the last segment is kept if it has received new records meanwhile.
        if results and segments is not None:
            segments = segments.updated(await segments_of(cluster, topic) or segments)
    name_silent_brokers(cluster)
    rows = [{"partition": index, "from": starts.get(index), "to": after.get(index)} for index in indexes]
    rows = [row | _space(row, segments) for row in rows]
    session.show(DELETIONS, rows, beside={"topic": topic, "dry_run": dry_run})
    if segments is not None and not errors and not session.json:
        if any(tiers[topic, index].remote_bytes for index in cuts if (topic, index) in tiers):
            click.echo(
                "tiered records are also deleted. Their space in the bucket is freed after kbroker.bucket.keep.ms, "
                "except in objects that also have remaining records",
                err=True,
            )
        click.echo(_space_in_words(rows, segments, dry_run=dry_run, is_tiered=bool(tiers)), err=True)
    print_undo(forecast, restoring, of_records=True)
    if errors:
        failed.append(say(deletions.explained_refusal(topic, errors[0])))
    elif missing := [str(index) for index in indexes if index not in wanted]:
        failed.append(
            f"nothing was deleted in partition {', '.join(missing)}. Check the partitions with "
            f"`{session.commands.line('cluster status')}`"
        )
    if failed:
        raise Failure("; ".join(failed))


async def _check(cluster: Cluster, topic: str, *, dry_run: bool) -> None:
    """Raise the obstacle to the deletion, if there is one. A dry run only warns of it."""
    from kbroker.cli.advice.fixes import say
    from kbroker.client.preview.deletions import check_record_deletion
    from kbroker.errors import KafkaError

    try:
        await check_record_deletion(cluster, topic)
    except KafkaError as error:
        if not dry_run:
            raise
        warn([say(error)])


def _space(row: dict[str, Any], segments: TopicSegments | None) -> dict[str, int | None]:
    """Return the bytes that a partition's deletion frees, and the next log start offset that would free more."""
    if segments is None or row["to"] is None:
        return {"freed_bytes": None, "frees_more_at": None}
    return {
        "freed_bytes": sum(segments.freed_bytes(row["partition"], row["from"], row["to"]).values()),
        "frees_more_at": segments.frees_from(row["partition"], row["to"]),
    }


def _space_in_words(
    rows: list[dict[str, Any]], segments: TopicSegments, *, dry_run: bool, is_tiered: bool
) -> str:
    """Describe the space that a deletion frees. If a broker gains none, suggest the smallest deletion that frees some.

    A tiered topic gets no suggestion, because freeing even its first local segment would also delete all the older
    records in the bucket.
    """
    freed: Counter[int] = Counter()
    for row in rows:
        if row["to"] is not None:
            freed.update(segments.freed_bytes(row["partition"], row["from"], row["to"]))
    without = sorted(node for node, size in freed.items() if not size)
    amount = f"{size_text(freed.total())} across all disks" if freed.total() else "no space"
    words = f"this {'would free' if dry_run else 'frees'} {amount}"
    if freed.total() and without:
        words += f", but nothing on broker {', '.join(map(str, without))}"
    if is_tiered:
        return words if freed.total() else f"{words} on the brokers' disks"
    further = [
        row for row in rows if row["frees_more_at"] and segments.replicas[row["partition"]].keys() & without
    ]
    if not further:
        return (
            words
            if freed.total()
            else f"{words}. Only entire segments are removed, and the last segment is kept if it is small"
        )
    row = min(further, key=lambda row: row["frees_more_at"] - row["to"])
    partition, offset = row["partition"], row["frees_more_at"]
    size = sum(segments.freed_bytes(partition, row["to"], offset).values())
    return (
        f"{words}. Only entire segments are removed. The smallest deletion that removes a segment is -p "
        f"{partition} --before {offset}, which frees {size_text(size)} and deletes about "
        f"{counted(offset - row['to'], 'more record')}"
    )


async def _chosen(cluster: Cluster, topic: str, asked: tuple[int, ...]) -> list[int]:
    count = len((await cluster.topic(topic)).partitions)
    if asked and max(asked) >= count:
        raise Failure(f"topic {topic} has no partition {max(asked)}. Its partition count is {count}")
    return sorted(set(asked) or range(count))


async def _cuts(
    cluster: Cluster, topic: str, indexes: list[int], where: Position
) -> tuple[dict[int, int], dict[int, int]]:
    """Return the current and the requested log start offsets of the partitions that respond."""
    from kbroker.client.admin.position_text import AS_A_TIME, LIKE_A_TIME_FROM
    from kbroker.client.admin.positions import offsets_of
    from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, known_offsets

    starts = await known_offsets(cluster, [(topic, index) for index in indexes], EARLIEST)
    ends = await known_offsets(cluster, starts, LATEST)
    for (_, index), end in sorted(ends.items()):
        # Reject an offset beyond the end, so that a typing mistake cannot empty a partition.
        if where.offset is not None and where.offset > end:
            hint = (
                AS_A_TIME
                if where.offset >= LIKE_A_TIME_FROM
                else "select partitions with -p, or use --before end"
            )
            raise Failure(
                f"nothing was deleted, because {topic}-{index} ends at offset {end}, before "
                f"{where.offset} ({hint})"
            )
    wanted = await offsets_of(cluster, ends, where)
    return {index: at for (_, index), at in starts.items()}, {index: at for (_, index), at in wanted.items()}

"""`kbroker backup ...`: the command group, and `list` and `verify`, which read a bucket without a cluster."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, TypeVar

import click

from kbroker.bucket.archive import inventory
from kbroker.bucket.archive.store import ArchiveStore, retried
from kbroker.bucket.layout import Point, Summary
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import archive_checks, archives, losses, points, reads, topics
from kbroker.bucket.restore.reads import Fault, Read
from kbroker.bucket.restore.salvage import salvage
from kbroker.bucket.store import (
    IS_OFFLINE,
    LOSSES,
    Bucket,
    BucketError,
    ObjectDamaged,
    ObjectMissing,
    ObjectOffline,
)
from kbroker.cli.backup.now import now
from kbroker.cli.buckets import time_of, url_argument
from kbroker.cli.common import Failure, output_option, stdout_written
from kbroker.cli.restore.command import restore
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    NUMBER,
    PROSE,
    SIZE,
    Column,
    Format,
    Table,
    json_field,
    printable,
    prints,
    show,
)
from kbroker.cli.terminal.progress import Progress
from kbroker.client.admin.backups import left_out_text
from kbroker.cluster.snapshot import Snapshot
from kbroker.model import uuid_text
from kbroker.text.sizes import counted, size_text
from kbroker.text.times import time_text

T = TypeVar("T")
R = TypeVar("R")

SUMMARIES_AT_ONCE = 16
READS_AT_ONCE = 6  # each read fetches up to 8 MiB

_OF_TOPIC = (
    Column("topic_id", "TOPIC ID", "With --topic, the topic's id in this restore point."),
    Column("topic_bytes", "TOPIC SIZE", "With --topic, the topic's size in bytes.", SIZE),
    Column(
        "last_of_topic_id",
        "LAST",
        "With --topic, whether this is the last complete restore point that contains this topic id.",
        Format(in_pipe=lambda is_last: is_last or None),
    ),
)
POINTS = Table(
    "One row for each restore point.",
    Column("point", "POINT", "The point's number.", NUMBER),
    Column("time", "TIME", "The restore point's time in UTC, in a format that --at accepts."),
    Column("state", "STATE", "`whole`, `partial` or `damaged`."),
    Column("topics", "TOPICS", "The number of topics.", NUMBER),
    Column("partitions", "PARTITIONS", "The number of partitions.", NUMBER),
    Column(
        "bytes",
        "SIZE",
        "The size of the restore point's records in bytes, excluding tiered records that exist only "
        "in the bucket.",
        SIZE,
    ),
    Column("why", "WHY", "The reason why the restore point is partial or damaged.", PROSE),
    json_field("time_ms", "The restore point's time in milliseconds since 1970."),
    json_field("cluster_id", "The cluster that wrote the restore point."),
    json_field("version", "The kbroker version that wrote the restore point."),
    *_OF_TOPIC,
    Column(
        "tiered_bytes",
        "TIERED",
        "The size of the restore point's tiered records in bytes. Tables show this column only if a "
        "restore point has tiered "
        "records.",
        SIZE,
    ),
)
FAULTS = Table(
    "One row for each missing, damaged or offline object. The JSON document also has `ok`, "
    "`records`, the restore point's fields, "
    "`left_out_topics`, and `borrowed_from`: the other bucket prefixes from which tiered records were read.",
    Column("partitions", "PARTITIONS", "The partitions that are missing records.", PROSE),
    Column("fault", "FAULT", "The object, and what is wrong with it.", PROSE),
    Column(
        "offsets",
        "OFFSETS",
        "The missing offsets, as PARTITION:FIRST-LAST.",
        Format(
            folds=True, in_pipe=lambda some: ["{partition}:{first}-{last}".format_map(each) for each in some]
        ),
    ),
    under="faults",
)


class _Check(NamedTuple):
    """The verification of `size` bytes in one bucket object.

    `run` returns the number of intact records, and a `Fault` for each unreadable offset range.
    """

    size: int
    run: Callable[[], tuple[int, list[Fault]]]


@click.group(cls=Group)
def backup() -> None:
    """Create, list and verify backups in object storage, and restore a topic."""


backup.add_command(now)
backup.add_command(restore)


@backup.command("list")
@url_argument
@click.option(
    "-t",
    "--topic",
    metavar="TOPIC",
    help="List only the restore points that contain this topic, and show the topic's id and size. The "
    "LAST column marks the newest complete restore point for each topic id.",
)
@output_option
@prints(POINTS)
def list_points(bucket: Bucket, topic: str | None, output: str) -> None:
    """List the restore points in a bucket, oldest first.

    URL is the brokers' kbroker.bucket.url. No cluster is needed. You can pass a listed time to --at when you restore.

    \b
    Examples:
      kbroker backup list s3://backups/production
      kbroker backup list gs://backups/production --topic orders
    """
    with _failures_told(), Progress("listing") as progress:
        numbers, listed = points.point_numbers(bucket), []
        for number, found in _side_by_side(partial(_listed, bucket, topic), numbers, SUMMARIES_AT_ONCE):
            if found is not None:
                listed.append(found)
            progress.tell(f"point {number} of {numbers[0]} to {numbers[-1]}")
    if topic is not None and not listed:
        click.echo(printable(f"no restore point contains the topic {topic}"), err=True)
    if topic is not None:
        last = {each["topic_id"]: each["point"] for each in listed if each["state"] == "whole"}
        for each in listed:
            each["last_of_topic_id"] = each["point"] == last.get(each["topic_id"])
    table = POINTS.without(*(each.key for each in _OF_TOPIC)) if topic is None else POINTS
    if output != "json" and not any(each["tiered_bytes"] for each in listed):
        table = table.without("tiered_bytes")
    with stdout_written():
        show(table, listed, as_json=output == "json")


def _listed(bucket: Bucket, topic: str | None, number: int) -> dict[str, Any] | None:
    """Return the output row of restore point `number`, or None if the point is gone or does not contain `topic`."""
    if topic is None:
        summary = points.read_summary(bucket, number)
        return None if summary is None else _described(number, summary)
    held = topics.held_in(bucket, topic, number)
    if held is None:
        return None
    if isinstance(held, ObjectDamaged):
        return _described(number, held) | {"topic_id": None, "topic_bytes": None}
    of_topic = {"topic_id": uuid_text(held.topic_id), "topic_bytes": held.data_bytes}
    return _described(number, held.summary) | of_topic


def _described(number: int, found: Summary | ObjectDamaged) -> dict[str, Any]:
    if isinstance(found, ObjectDamaged):
        unknown = dict.fromkeys(("time", "time_ms", "topics", "partitions", "bytes", "cluster_id", "version"))
        return {"point": number, "state": "damaged", "why": str(found), "tiered_bytes": None} | unknown
    return {
        "point": number,
        "state": "whole" if found.is_whole else "partial",
        "why": found.flaw or None,
        "time": time_text(found.time_ms),
        "time_ms": found.time_ms,
        "topics": found.topics,
        "partitions": found.partitions,
        "bytes": found.data_bytes,
        "cluster_id": found.cluster_id,
        "version": found.kbroker_version,
        "tiered_bytes": found.archived_bytes,
    }


@backup.command()
@url_argument
@click.option(
    "--at",
    "at_ms",
    metavar="TIME",
    callback=time_of,
    help="Verify the newest complete restore point up to this time.",
)
@click.option("--allow-partial", is_flag=True, help="Accept a partial restore point.")
@output_option
@prints(FAULTS)
def verify(bucket: Bucket, at_ms: int | None, allow_partial: bool, output: str) -> None:
    """Read a restore point completely, and verify its checksums.

    Selects the same restore point as a restore would. Each missing, damaged or offline object is listed with its
    offsets. The exit status is 1 if any object is listed, or if some tiered records have not yet been copied from a
    previous bucket prefix. All tiered records are read too, which can be a large amount of data.

    \b
    Examples:
      kbroker backup verify s3://backups/production
      kbroker backup verify s3://backups/production --at 2026-11-24T10:00:00Z
    """
    with _failures_told():
        choice, point = points.read_chosen(bucket, at_ms, allow_partial=allow_partial)
        if passed := choice.passed_over:
            click.echo(printable(f"newer restore points skipped: {len(passed)} ({passed[0]})"), err=True)
        state = points.state_of(point)
        store = archives.store_of(bucket, state, open_bucket).for_verification()
        records, lost = _check(bucket, store, point, state)
    faults, borrowed = _by_object(state, lost), sorted(store.urls_read - {bucket.url})
    if borrowed or (faults and state.former_urls):
        former = " and ".join(borrowed or state.former_urls)
        click.echo(
            printable(f"tiered records are still read from {former}. Do not delete anything there"), err=True
        )
    left_out_ids = {entry.topic_id for entry in point.entries if entry.is_left_out}
    if left_out := sorted(name for name, topic_id, _ in state.topics if topic_id in left_out_ids):
        click.echo(printable(f"warning: {left_out_text(left_out)}"), err=True)
    found = _described(choice.summary.number, choice.summary) | {"left_out_topics": left_out}
    which = f"point {found['point']} of {found['time']}"
    with stdout_written():
        if faults or output == "json":
            show(
                FAULTS,
                faults,
                as_json=output == "json",
                beside=found
                | {"ok": not (faults or borrowed), "records": records, "borrowed_from": borrowed},
            )
        elif not borrowed:
            click.echo(
                f"{which} is {found['state']} and matches its checksums: {counted(found['topics'], 'topic')}, "
                f"{counted(records, 'record')}, {size_text(found['bytes'])}"
                + (f", {size_text(found['tiered_bytes'])} tiered" if found["tiered_bytes"] else "")
            )
    offline = sum(IS_OFFLINE in each["fault"] for each in faults)
    if offline and offline == len(faults):
        raise Failure(
            f"{which} has {counted(offline, 'offline object')}. The records are not lost, so do not delete "
            "any. Move the objects back to an online storage class. Then verify again, because the "
            "objects listed in an offline manifest or index could not be checked"
        )
    if faults:
        raise Failure(
            f"{which} cannot be restored completely. Put these objects back, or restore the rest with "
            "--allow-partial"
            + (
                ". Consumers cannot read past the lost tiered records, but the brokers' disks may still have "
                "copies. Do not delete "
                "any records until you have read docs/tiered-losses.md#an-object-is-lost"
                if found["tiered_bytes"]
                else ""
            )
            + inventory.hint_after(each.why for each in lost if IS_OFFLINE not in each.why)
        )
    if borrowed:
        raise Failure(
            printable(
                f"{which} matches its checksums, but {bucket.url} still depends on tiered records under a "
                "previous bucket prefix. "
            )
            + "Run `kbroker backup now` until it succeeds, then verify again"
        )


def _check(bucket: Bucket, store: ArchiveStore, point: Point, state: Snapshot) -> tuple[int, list[Fault]]:
    """Verify a restore point, and return the number of its intact records and its unreadable offset ranges.

    A record that is both tiered and in the backup of the local log is counted once.
    """
    tiered = archives.archives_of(point, state)
    wanted = [(entry, entry.start) for entry in archives.local_entries(point, tiered)]
    starts = {entry.key: start for entry, start in wanted}
    records, done, total = 0, 0, point.summary.data_bytes + point.summary.archived_bytes

    def checks(planned: list[Read]) -> Iterator[_Check]:
        for read in planned:
            size = sum(extent.size for _, extent in read.parts)
            yield _Check(size, partial(retried, partial(_records_in, bucket, read)))
        for key, archive in tiered.items():
            for each in inventory.objects_of(store, archive, set(), (*LOSSES, ObjectOffline)):
                size = sum(block.size for block in each.blocks)
                yield _Check(size, partial(archive_checks.check, store, archive, each, starts[key]))

    with Progress("verifying", total_bytes=total) as progress:
        listed = (ObjectMissing, ObjectDamaged, ObjectOffline)
        planned, faults = retried(partial(reads.plan, bucket, wanted, indexes={}, index_faults=listed))
        for check, (count, found) in _side_by_side(lambda each: each.run(), checks(planned), READS_AT_ONCE):
            records += count
            faults += found
            done += check.size
            progress.show(done, records)
    return records, faults


def _by_object(state: Snapshot, faults: list[Fault]) -> list[dict[str, Any]]:
    names = {topic_id: name for name, topic_id, _ in state.topics}
    lacking: dict[str, dict[str, list[tuple[int, int]]]] = {}
    for (topic_id, partition, base, end), why in faults:
        lacking.setdefault(why, {}).setdefault(f"{names.get(topic_id)}-{partition}", []).append((base, end))
    return [
        {
            "fault": why,
            "partitions": list(of),
            "offsets": [
                {"partition": name, "first": base, "last": end - 1}
                for name, ranges in of.items()
                for base, end in losses.joined(ranges)
            ],
        }
        for why, of in lacking.items()
    ]


def _records_in(bucket: Bucket, read: Read) -> tuple[int, list[Fault]]:
    """Fetch and verify the batches of `read`. Return the number of intact records, and the unreadable offset ranges.

    Batches that lie entirely below the log start offset are not counted.
    """
    try:
        for _ in range(reads.DAMAGED_TRIES):
            if not (fetched := salvage(bucket, read)).faults:
                break
    # Unlike a lost object, an offline object makes a restore fail even with --allow-partial, so report every offset in
    # `read` as unreadable.
    except ObjectOffline as error:
        each_part = (
            reads.faults_of(entry, [(extent.base, extent.end)], error) for entry, extent in read.parts
        )
        return 0, [fault for faults in each_part for fault in faults]
    count = 0
    for (entry, extent), view in zip(read.parts, fetched.views, strict=True):
        try:
            count += reads.count_records(extent, view, entry.start, extent.end)
        except ObjectDamaged as damage:
            fetched.faults.extend(reads.faults_of(entry, [(extent.base, extent.end)], damage))
    return count, fetched.faults


def _side_by_side(work: Callable[[T], R], items: Iterable[T], at_once: int) -> Iterator[tuple[T, R]]:
    """Run `work` on the items in up to `at_once` threads, and yield each item with its result, in input order."""
    running: deque[tuple[T, Future[R]]] = deque()
    with ThreadPoolExecutor(at_once) as pool:
        for item in items:
            running.append((item, pool.submit(work, item)))
            if len(running) == at_once:
                yield running[0][0], running.popleft()[1].result()
        for item, future in running:
            yield item, future.result()


@contextmanager
def _failures_told() -> Iterator[None]:
    try:
        with stdout_written():
            yield
    except BucketError as error:
        raise Failure(printable(str(error))) from None

"""`kbroker backup ...`: list and verify the restore points of a bucket. Needs no cluster, and writes nothing."""

from __future__ import annotations

import json
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypeVar

import click
from msgspec.structs import replace

from kbroker.bucket.layout import Point, Row, Summary, extents_of
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.points import read_point
from kbroker.bucket.restore import points, reads
from kbroker.bucket.restore.reads import Read
from kbroker.bucket.store import Bucket, BucketError, BucketUnavailable, ObjectDamaged, ObjectMissing
from kbroker.cli.backup_now import now
from kbroker.cli.common import Failure, stdout_written
from kbroker.cli.output import json_text, printable, size_cell, table
from kbroker.cli.progress import Progress
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.sizes import size_text
from kbroker.times import parse_time

T = TypeVar("T")
R = TypeVar("R")

TRIES = 3  # of one read
SUMMARIES_AT_ONCE = 16
READS_AT_ONCE = 6  # of up to 8 MiB each


def bucket_at(url: str) -> Bucket:
    """Return the bucket of a URL on the command line."""
    try:
        return open_bucket(parse_bucket_url(url))
    except ValueError as error:
        raise click.UsageError(f"this is no URL of a bucket: {error}") from None
    except BucketError as error:
        raise Failure(printable(str(error))) from None


def _time_of(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    try:
        return None if text is None else parse_time(text, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


_url_argument = click.argument("bucket", metavar="URL", callback=lambda ctx, param, url: bucket_at(url))
_output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"], case_sensitive=False),
    default="text",
    help="text: tables on a terminal, tab-separated lines elsewhere; json: one document.",
)


@click.group()
def backup() -> None:
    """Make, list and verify the restore points in a bucket."""


backup.add_command(now)


@backup.command("list")
@_url_argument
@click.option("-t", "--topic", metavar="TOPIC", help="List only the points that have this topic.")
@_output_option
def list_points(bucket: Bucket, topic: str | None, output: str) -> None:
    """List the restore points at URL, the oldest first. `kbroker start --at` takes their times."""
    with _failures_told(), Progress("listing") as progress:
        numbers, listed = points.point_numbers(bucket), []
        for number, found in _side_by_side(partial(_summary, bucket, topic), numbers, SUMMARIES_AT_ONCE):
            if found is not None:
                listed.append(_described(number, found))
            progress.tell(f"point {number} of {numbers[0]} to {numbers[-1]}")
    with stdout_written():
        if output == "json":
            return click.echo(json_text(json.dumps(listed, indent=2, ensure_ascii=False)))
        table(
            [">POINT", "TIME", "STATE", ">TOPICS", ">PARTITIONS", ">SIZE", "WHY"],
            (
                [
                    *map(each.get, ("point", "time", "state", "topics", "partitions")),
                    size_cell(each["bytes"]),
                    each["why"],
                ]
                for each in listed
            ),
            folding=["WHY"],
        )


def _summary(bucket: Bucket, topic: str | None, number: int) -> Summary | ObjectDamaged | None:
    """Return a point's summary or its damage; None if the point is gone, or lacks `topic`."""
    if topic is None:
        return points.read_summary(bucket, number)
    try:
        point = read_point(bucket, number)
        return point.summary if any(topic == each[0] for each in points.state_of(point).topics) else None
    except ObjectMissing:
        return None
    except ObjectDamaged as damage:
        return damage


def _described(number: int, found: Summary | ObjectDamaged) -> dict[str, Any]:
    if isinstance(found, ObjectDamaged):
        unknown = dict.fromkeys(("time", "time_ms", "topics", "partitions", "bytes", "cluster_id", "version"))
        return {"point": number, "state": "damaged", "why": str(found)} | unknown
    return {
        "point": number,
        "state": "whole" if found.is_whole else "partial",
        "why": found.flaw or None,
        "time": points.time_text(found.time_ms),
        "time_ms": found.time_ms,
        "topics": found.topics,
        "partitions": found.partitions,
        "bytes": found.data_bytes,
        "cluster_id": found.cluster_id,
        "version": found.kbroker_version,
    }


@backup.command()
@_url_argument
@click.option(
    "--at", "at_ms", metavar="TIME", callback=_time_of, help="Check the newest whole point up to this time."
)
@click.option("--allow-partial", is_flag=True, help="Take a partial point too.")
@_output_option
def verify(bucket: Bucket, at_ms: int | None, allow_partial: bool, output: str) -> None:
    """Read all of the point that a restore would take, and check it against its checksums.

    Each missing or damaged object is named, and the exit code is 1 then.
    """
    with _failures_told():
        choice = points.choose(bucket, at_ms, allow_partial=allow_partial)
        if passed := choice.passed_over:
            click.echo(printable(f"newer points passed over: {len(passed)}; {passed[0]}"), err=True)
        point = read_point(bucket, choice.summary.number)
        records, faults = _check(bucket, point)
    found = _described(choice.summary.number, choice.summary)
    which = f"point {found['point']} of {found['time']}"
    with stdout_written():
        if output == "json":
            document = found | {"ok": not faults, "records": records, "faults": faults}
            click.echo(json_text(json.dumps(document, indent=2, ensure_ascii=False)))
        elif not faults:
            click.echo(
                f"{which} is {found['state']} and matches its checksums: {found['topics']:,} topics, "
                f"{records:,} records, {size_text(found['bytes'])}"
            )
        else:
            table(
                ["PARTITIONS", "FAULT"],
                ([each["partitions"], each["fault"]] for each in faults),
                folding=["PARTITIONS", "FAULT"],
            )
    if faults:
        raise Failure(
            f"{which} cannot be restored: put these objects back, or verify another point with --at"
        )


def _check(bucket: Bucket, point: Point) -> tuple[int, list[dict[str, Any]]]:
    """Return the number of a point's records, and its faults."""
    names = {topic_id: name for name, topic_id, _ in points.state_of(point).topics}
    faults: dict[str, dict[str, None]] = {}

    def note(fault: str, rows: Iterable[Row]) -> None:
        faults.setdefault(fault, {}).update(
            {f"{names.get(row.topic_id)}-{row.partition}": None for row in rows}
        )

    records, done, rows = 0, 0, []
    with Progress("verifying", total_bytes=point.summary.data_bytes) as progress:
        for row, plain in _side_by_side(
            partial(_or_fault, _without_indexes, bucket), point.rows, READS_AT_ONCE
        ):
            if isinstance(plain, str):
                note(plain, [row])
            rows.append(replace(row, indexes=()) if isinstance(plain, str) else plain)
        planned = reads.plan(bucket, [(row, row.start) for row in rows])
        for read, found in _side_by_side(partial(_or_fault, _records_in, bucket), planned, READS_AT_ONCE):
            if isinstance(found, str):
                note(found, (row for row, _ in read.parts))
            else:
                records += found
            done += sum(extent.size for _, extent in read.parts)
            progress.show(done, records)
    return records, [{"fault": fault, "partitions": list(of)} for fault, of in faults.items()]


def _or_fault(work: Callable[[Bucket, T], R], bucket: Bucket, item: T) -> R | str:
    """Return the result of `work`, or the fault of an object. An outage and damage on the way get further tries."""
    for _ in range(TRIES - 1):
        with suppress(BucketUnavailable, ObjectDamaged, ObjectMissing):
            return work(bucket, item)
    try:
        return work(bucket, item)
    except (ObjectDamaged, ObjectMissing) as fault:
        return str(fault)


def _without_indexes(bucket: Bucket, row: Row) -> Row:
    return replace(row, indexes=(), extents=tuple(extents_of(row, bucket.get)))


def _records_in(bucket: Bucket, read: Read) -> int:
    """Return the number of records in those batches of a read that reach into their logs."""
    count = 0
    for (row, extent), view in zip(read.parts, reads.fetch(bucket, read), strict=True):
        for batch in reads.batches_of(extent, view):
            if not batch.crc_ok:
                raise ObjectDamaged(
                    f"{read.name} is damaged: the batch at offset {batch.base_offset} has a wrong CRC"
                )
            count += batch.count if batch.next_offset > row.start and not batch.is_control else 0
    return count


def _side_by_side(work: Callable[[T], R], items: Iterable[T], at_once: int) -> Iterator[tuple[T, R]]:
    """Yield each item with its result, in order."""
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

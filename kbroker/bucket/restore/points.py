"""Finds a bucket's restore points, and chooses one. Functions that take a bucket block, and may raise BucketError."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Mapping
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

import msgspec

from kbroker.bucket import layout
from kbroker.bucket.layout import Point, Summary
from kbroker.bucket.points import read_point, stored_numbers
from kbroker.bucket.store import Bucket, BucketRefused, ObjectDamaged, ObjectMissing
from kbroker.cluster import features, snapshot
from kbroker.cluster.names import check_topic_name
from kbroker.cluster.snapshot import Snapshot
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.errors import KafkaError
from kbroker.text.times import time_text

# If a prefix has no restore points, this many of its objects are searched for a deeper prefix to suggest.
SEARCHED_OBJECTS_MAX = 20_000
PREFIXES_NAMED_MAX = 5
_OF_A_BACKUP_BELOW = re.compile(rf"(.+)/(?:{layout.POINTS}|{layout.DATA})/[0-9]{{12}}[.-]")


class Choice(NamedTuple):
    """The chosen restore point, and a message for each newer point that was skipped, the newest first."""

    summary: Summary
    passed_over: list[str]


def point_numbers(bucket: Bucket) -> list[int]:
    """Return the numbers of all restore points, the oldest first. Raises BucketRefused if there is none."""
    if found := stored_numbers(bucket):
        return found
    names = (each.name for each in islice(bucket.list(), SEARCHED_OBJECTS_MAX))
    below = sorted({f"{bucket.url}/{found[1]}" for found in map(_OF_A_BACKUP_BELOW.match, names) if found})
    hint = f", such as {' or '.join(below[:PREFIXES_NAMED_MAX])}" if below else ""
    raise BucketRefused(
        f"{bucket.url} has no restore point. Specify the URL that kbroker.bucket.url was set to{hint}"
    )


def read_summary(bucket: Bucket, number: int) -> Summary | ObjectDamaged | None:
    """Return a restore point's summary, the ObjectDamaged error if it is damaged, or None if the point does not exist."""
    name = layout.point_name(number)
    try:
        return layout.decode_summary(name, bucket.get(name, 0, layout.SUMMARY_BYTES_MAX))
    except ObjectMissing:
        return None
    except ObjectDamaged as damage:
        return damage


def state_of(point: Point) -> Snapshot:
    """Decode and validate the cluster state in a restore point.

    Topic names become file paths, so a state that no cluster could have written raises ObjectDamaged. A state that
    needs a newer version raises BucketRefused.
    """
    summary = point.summary
    try:
        saved = snapshot.decode(point.state)
    except msgspec.DecodeError:
        saved = None
    if saved is None or saved.level_in_use > features.LEVEL:
        raise BucketRefused(
            f"restore point {summary.number} needs a newer version of kbroker. Use version "
            f"{summary.kbroker_version}"
        )
    counts = {topic_id: len(entries) for _, topic_id, entries in saved.topics}
    names = {name for name, _, _ in saved.topics}
    damaged = f"{layout.point_name(summary.number)} was not written by kbroker"
    try:
        for name in names:
            check_topic_name(name)
        for url in saved.former_urls:
            parse_bucket_url(url)
    except ValueError:
        raise ObjectDamaged(f"{damaged} (a former prefix is not a valid bucket URL)") from None
    except KafkaError as error:
        raise ObjectDamaged(f"{damaged} ({error.message})") from None
    if not (len(names) == len(counts) == len(saved.topics) and all(counts.values())):
        raise ObjectDamaged(f"{damaged} (a topic is listed twice or has no partitions)")
    if not all(entry.partition >= 0 and 0 <= entry.start <= entry.end for entry in point.entries):
        raise ObjectDamaged(f"{damaged} (a partition has wrong offsets)")
    return saved


def _flaw_for_cluster(summary: Summary) -> str:
    return summary.flaw


def read_chosen(
    bucket: Bucket,
    at_ms: int | None,
    *,
    allow_partial: bool,
    among: list[int] | None = None,
    flaw_of: Callable[[Summary], str] = _flaw_for_cluster,
) -> tuple[Choice, Point]:
    """Choose a restore point with `choose`, and read it. If the point proves to be damaged, choose again without it."""
    damaged: dict[int, ObjectDamaged] = {}
    while True:
        choice = choose(
            bucket, at_ms, allow_partial=allow_partial, among=among, damaged=damaged, flaw_of=flaw_of
        )
        try:
            return choice, read_point(bucket, choice.summary.number)
        except ObjectDamaged as damage:
            damaged[choice.summary.number] = damage


def choose(
    bucket: Bucket,
    at_ms: int | None,
    *,
    allow_partial: bool = False,
    among: list[int] | None = None,
    damaged: Mapping[int, ObjectDamaged] | None = None,
    flaw_of: Callable[[Summary], str] = _flaw_for_cluster,
) -> Choice:
    """Return the newest complete restore point, or with `at_ms` the newest one up to that time.

    `among` limits the point numbers to choose from, and `damaged` lists points that are known to be damaged.
    `flaw_of` returns why a point is partial, and `allow_partial` accepts such points too.

    A damaged or missing point is skipped only with `at_ms` or `allow_partial`, because the user must know that the
    newest state is not being restored. Raises BucketRefused if no point can be chosen.
    """
    numbers, summary_of = among or point_numbers(bucket), cache(partial(read_summary, bucket))

    def time_of(number: int) -> int:
        found = summary_of(number)
        return found.time_ms if isinstance(found, Summary) else 0

    end = len(numbers) if at_ms is None else bisect_right(numbers, at_ms, key=time_of)
    passed_over: list[str] = []
    damage: ObjectDamaged | None = None
    has_partial = False
    for number in reversed(numbers[:end]):
        found = (damaged or {}).get(number) or summary_of(number)
        # Treat a listed but missing point as damaged, because it may be the newest one.
        if found is None:
            found = ObjectDamaged(f"{layout.point_name(number)} is listed, but missing")
        if isinstance(found, ObjectDamaged):
            damage = damage or found
            passed_over.append(str(found))
        elif at_ms is not None and found.time_ms > at_ms:
            # This restore point is newer than `at_ms`. The damaged points that were skipped are newer still, so they
            # would not have been chosen and need not be reported.
            passed_over.clear()
        elif not allow_partial and (flaw := flaw_of(found)):
            has_partial = True
            passed_over.append(f"point {found.number} of {time_text(found.time_ms)} is partial: {flaw}")
        elif damage is not None and at_ms is None and not allow_partial:
            raise BucketRefused(
                f"{bucket.url}: {damage}. Pass --at {time_text(found.time_ms)} or --allow-partial to use an "
                "earlier restore point"
            )
        else:
            return Choice(found, passed_over)
    when = "" if at_ms is None else f" from {time_text(at_ms)} or earlier"
    why = f" ({passed_over[0]})" if passed_over else ""
    if not passed_over and isinstance(oldest := summary_of(numbers[0]), Summary):
        why = f" (the oldest is from {time_text(oldest.time_ms)})"
    fix = ". Pass --allow-partial to use a partial restore point" if has_partial else ""
    raise BucketRefused(
        f"{bucket.url} has no complete restore point{when}{why}. Run `kbroker backup list {bucket.url}` "
        f"to see the restore points{fix}"
    )

"""Checks the cluster's own `kbroker.bucket.url` for restore points before a new cluster serves or a restore begins.

A broker that runs alone cannot tell an unmounted volume from a first startup. Restore points under its prefix show that it
has had data. A new cluster there would acknowledge records that disappear when the volume is mounted.

The restore flags often stay set, for example in a pod. If the restored cluster later loses its disks too, those flags would
restore the older backup instead of the cluster's own.
"""

from __future__ import annotations

import re
import shlex
from functools import partial

from kbroker.bucket import layout
from kbroker.bucket.layout import Summary
from kbroker.bucket.points import stored_numbers
from kbroker.bucket.restore import points
from kbroker.bucket.store import Bucket
from kbroker.config.bucket_url import BucketUrl, parse_bucket_url
from kbroker.errors import StartError
from kbroker.node import waiting
from kbroker.observe import logs
from kbroker.seams import Clock, Threads
from kbroker.text.times import time_text

logger = logs.get_logger("backup")

# How long a first startup waits for the bucket. It then continues, because a broker must start during a bucket's outage.
PATIENCE_SECONDS = 2.0


class _Search:
    """Looks for restore points in a thread. The fields are valid at any time, so a slow bucket gives a partial result."""

    def __init__(self) -> None:
        self.has_points = False
        self.newest: Summary | None = None
        self.is_over = False
        self.problem = f"the bucket did not respond within {PATIENCE_SECONDS:g} s"

    def run(self, bucket: Bucket) -> None:
        last = 0
        for each in bucket.list(layout.POINTS):
            if (number := layout.point_number(each.name)) is not None:
                self.has_points, last = True, max(last, number)
        if self.has_points and isinstance(summary := points.read_summary(bucket, last), Summary):
            self.newest = summary

    def ended(self, _: None, error: BaseException | None) -> None:
        self.is_over, self.problem = True, "" if error is None else str(error)


async def check_no_points(
    bucket: Bucket, log_dir: str, *, may_join: bool, clock: Clock, threads: Threads
) -> None:
    """Raise StartError if the prefix of a broker that is about to serve a new cluster has restore points.

    `may_join` means that other brokers may still connect and claim this broker for their cluster. The broker is then
    refused only if the newest restore point shows that it had no other brokers.
    """
    search = _Search()
    # Use a separate pool, because a request that hangs keeps its thread.
    threads.pool("first-start", 1).run(partial(search.run, bucket), search.ended)
    await waiting.until(clock, lambda: search.is_over, PATIENCE_SECONDS)
    newest = search.newest
    if not search.has_points:
        if search.problem:
            logger.warning(
                "new cluster started without checking its bucket for restore points", why=search.problem
            )
        return
    if may_join and (newest is None or newest.brokers != 1):
        return
    own = parse_bucket_url(bucket.url)
    time = "" if newest is None else f" up to {time_text(newest.time_ms)}"
    new_prefix = f"kbroker.bucket.url={_beside(own, own)}"
    raise StartError(
        f"{log_dir} has no cluster, but {own} has restore points{time}, so the broker's data is missing. "
        "Mount the broker's volume, or correct the path of the data directory. If the data is permanently lost, "
        "restore the newest backup. If you have restored from this prefix before, that backup is under the prefix "
        "that you chose then. Otherwise, "
        f"restore it with `{shlex.join(['--restore', str(own), '--set', new_prefix])}` (in the Helm chart: "
        f"bucket.restoreFrom and bucket.url). To start a new, empty cluster, set only {new_prefix}"
    )


def objection(bucket: Bucket, *, own: BucketUrl, source: BucketUrl) -> str | None:
    """Return an error message if the cluster's `own` prefix has restore points, and None otherwise.

    The message explains why `source` is not restored, and which flags to use. Blocks on the bucket, and may raise
    BucketError.
    """
    numbers = stored_numbers(bucket)
    if not numbers:
        return None
    newest = points.read_summary(bucket, numbers[-1])
    time = f" of {time_text(newest.time_ms)}" if isinstance(newest, Summary) else ""
    is_tiered = isinstance(newest, Summary) and newest.archived_bytes
    keep = f". Do not empty {own}, because the only copy of tiered records may be there" if is_tiered else ""
    flags = shlex.join(["--restore", str(own), "--set", f"kbroker.bucket.url={_beside(own, source)}"])
    return (
        f"nothing was restored, because kbroker.bucket.url already contains restore points. {own} has "
        f"restore point {numbers[-1]}{time}, which may be newer than every restore point in {source}. "
        f"To restore from {own}, start "
        f"every broker without --at and with {flags} (in the Helm chart: bucket.restoreFrom and bucket.url). "
        f"To restore {source} anyway, set kbroker.bucket.url to an empty prefix" + keep
    )


def _beside(own: BucketUrl, source: BucketUrl) -> str:
    """Suggest a new bucket prefix, such as `prod/002` after `prod/001`, or `002-prod` after `prod`.

    The new prefix does not start with `own` or `source`, so that deleting those by name does not delete it too.
    """
    parent, slash, name = own.prefix.rpartition("/")
    numbered = re.fullmatch(r"([0-9]{3,9})(-.*|)", name)
    digits, rest = numbered.groups() if numbered else ("001", f"-{name}")
    for step in 1, 2:
        following = own._replace(prefix=f"{parent}{slash}{int(digits) + step:0{len(digits)}}{rest}")
        if not any(following.begins_with(each) or each.begins_with(following) for each in (own, source)):
            return str(following)
    return "file:///OTHER-FOLDER" if own.scheme == "file" else f"{own.scheme}://OTHER-BUCKET/PREFIX"

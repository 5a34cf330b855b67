"""The bucket's bill for a month of three tiered loads: python -m bench.bill. Needs no quiet machine, since it only counts.

The real broker runs on the simulation's clock, with a bucket that counts requests and bytes. All times are divided by
TIME_SCALE, and all sizes by the load's `scale`. The count begins once retention and the sweep delete as much as arrives,
and covers a day.

One partition stands for all, which are equal. So its objects count once for each partition, and points once. Its share
of a pack tells how many packs the partitions of a broker fill. A listing takes a request for each 1,000 objects.

One broker stands for three. Each checks the prefix before it offloads, and in each backup the controller reads a byte of
what each other one has uploaded.

A second table compares ten partitions under different timestamps, without such multiplication.
"""

from __future__ import annotations

import argparse
import gc
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from math import ceil
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from kbroker.bucket import layout, planner, sender
from kbroker.bucket.archive import manifest
from kbroker.bucket.store import Listed, ObjectMissing
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.seams import Buffer
from kbroker.storage.log import PartitionLog
from kbroker.tiering import evidence, retention
from tests.sim.cluster import SimCluster

PAGES = [Path(__file__).parent.parent / "docs" / name for name in ("costs.md", "reference/gke.md")]

TIME_SCALE = 100
HOUR, DAY = 60, 24 * 60  # in minutes, which are also backups
MONTH = 730 * HOUR
GIB = 1 << 30
BROKERS = 3
NAMES_PER_LISTING = 1000
RETENTION_DAYS, SOFT_DELETE_DAYS = 7, 14
# The records of a segment, and then their objects, outlast retention by about a day each.
SETTLING_DAYS = 2

# US dollars. The page has their date and their sources.
PER_WRITE, PER_READ = 0.005 / 1000, 0.0004 / 1000
PER_GIB_MONTH = {"Cloud Storage": 0.020, "S3": 0.023}
NAT_PER_GIB = 0.045

LATE_RATIO_MAX = 1.2

_SIZES = (
    (planner, "CHUNK_BYTES_MAX"),
    (planner, "CHUNK_BYTES_MIN"),
    (planner, "REWRITE_BYTES_MAX"),
    (sender, "PACK_BYTES_MAX"),
    (sender, "SENDING_BYTES_MAX"),
    (manifest, "BLOCK_BYTES_MAX"),
    (retention, "CHECKED_BYTES"),
)


class Load(NamedTuple):
    title: str
    partitions: int
    batches: int  # of a partition in a minute
    batch_bytes: int
    scale: int  # leaves room for a batch's header


LOADS = {
    "medium": Load("100 partitions, 1 MB/s in total", 100, 3, 200_000, 1000),
    "large": Load("100 partitions, 1 MB/s each", 100, 60, 1_000_000, 10_000),
    "slow": Load("1,000 partitions, 1 kB a minute each", 1000, 1, 1000, 10),
}
TEN = Load("10 partitions", 10, 1, 1000, 10)
# A record's age in minutes, by the minute of its write.
AGES: dict[str, Callable[[int], int]] = {
    "timely": lambda minute: 0,
    "two hours late": lambda minute: 2 * HOUR,
    "backfilling one day per minute": lambda minute: (2 * DAY - minute) * DAY,
}


class Usage(NamedTuple):
    """The use of a bucket in a month."""

    writes: float  # and listings, which have the same price
    reads: float
    produced_bytes: float
    record_bytes: float  # uploaded, with repetitions
    uploaded_bytes: float  # with points, indexes and manifests
    read_bytes: float
    live_bytes: float  # the mean
    point_seconds: float  # the longest time between two points

    @property
    def soft_deleted_bytes(self) -> float:
        return self.uploaded_bytes * SOFT_DELETE_DAYS * DAY / MONTH

    @property
    def request_dollars(self) -> float:
        return self.writes * PER_WRITE + self.reads * PER_READ

    def dollars(self, store: str) -> float:
        return self.request_dollars + (self.live_bytes + self.soft_deleted_bytes) / GIB * PER_GIB_MONTH[store]


class CountingBucket:
    """A bucket that counts what a cluster would cause in which `copies` partitions do as each simulated one."""

    url = "s3://bench/bill"

    def __init__(self, scale: int, copies: int) -> None:
        self._scale, self._copies = scale, copies
        self._pack_bytes = sender.PACK_BYTES_MAX // scale
        self._folders: dict[str, dict[str, bytes]] = defaultdict(dict)
        self.brokers = BROKERS if copies > 1 else 1  # for which each simulated one stands
        self._has_upload = False  # since the last point
        self._empty_point_bytes = 0
        self._live_objects = Counter[str]()  # by folder
        self.live_bytes = self.points = 0
        self.requests = Counter[tuple[str, str]]()  # by operation and kind of object
        self.bytes = Counter[tuple[str, str]]()

    def put(self, name: str, data: Buffer) -> None:
        self._folders[_folder(name)][name] = bytes(data)
        objects, size = self._count("write", name, len(data))
        self._live_objects[_folder(name)] += objects
        self.live_bytes += size
        self._has_upload = _folder(name) == layout.DATA

    def create(self, name: str, data: Buffer) -> bool:
        self._empty_point_bytes = self._empty_point_bytes or len(data)
        if self._has_upload:
            self.requests["read", "sample"] += self.brokers - 1
        self.put(name, data)
        self.points += 1
        return True

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        data = self._folders[_folder(name)].get(name)
        part = (data or b"")[at : None if size is None else at + size]
        # One byte shows that an object is there, and a point's summary has nothing of the partitions.
        is_small = size == 1 or (size is not None and _folder(name) == layout.POINTS)
        self._count("read", name, 0 if is_small else len(part))
        if data is None:
            raise ObjectMissing(f"{name} is missing")
        return part

    get_view = get

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        objects = self._folders[folder]
        found = [Listed(name, len(data)) for name, data in objects.items() if name > after]
        names = self._live_objects[folder] * len(found) / max(len(objects), 1)
        self.requests["list", folder] += ceil(names / NAMES_PER_LISTING) or 1
        return iter(found)

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            if (data := self._folders[_folder(name)].pop(name, None)) is not None:
                objects, size = self._count("delete", name, len(data))
                self._live_objects[_folder(name)] -= objects
                self.live_bytes -= size

    def _count(self, operation: str, name: str, size: int) -> tuple[int, int]:
        """Count a request. Return the number of objects that it stands for, and their bytes."""
        kind, objects, total = name.rpartition(".")[2], self._copies, size * self._copies
        if kind == "point":
            objects, total = 1, size + max(size - self._empty_point_bytes, 0) * (self._copies - 1)
        elif kind in ("chunk", "pack"):
            total *= self._scale
        if kind == "pack" and operation != "read" and self._copies > 1:
            objects = BROKERS * ceil(self._copies / BROKERS / (self._pack_bytes // size))
        self.requests[operation, kind] += objects
        self.bytes[operation, kind] += total
        return objects, total


class Run:
    """Simulated brokers with the load's topic."""

    def __init__(self, sim: SimCluster, bucket: CountingBucket, load: Load, simulated: int) -> None:
        self._sim, self._load = sim, load
        self.bucket = bucket
        leaders = (sim[index % len(sim.brokers)] for index in range(simulated))
        self._logs = [
            (each, each.node.partitions.hosted("t", index).log) for index, each in enumerate(leaders)
        ]
        size = load.batch_bytes // load.scale
        values = (bytes(length) for length in range(size, 0, -1))
        self._value = next(each for each in values if len(_batch(each, 0)) <= size)
        self._minute = 0

    def count(self, minutes: int, age: Callable[[int], int] = AGES["timely"]) -> Usage:
        """Write for so many minutes, with a backup after each. Return the usage of a month like that."""
        sim, bucket, load = self._sim, self.bucket, self._load
        bucket.requests.clear()
        bucket.bytes.clear()
        live_bytes, longest = 0, 0.0
        for _ in range(minutes):
            began, points = sim.now, bucket.points
            self._write(sim.client.now_ms - _ms(age(self._minute)))
            sim.until(lambda points=points: bucket.points > points, what="a point")
            sim.run(_ms(1) / 2000)  # the seals are committed, and a sweep ends
            live_bytes, longest = live_bytes + bucket.live_bytes, max(longest, sim.now - began)
            self._minute += 1
            if not self._minute % HOUR:
                gc.collect(0)
        if problem := sim.controller().node.services.backup.status.problem:
            raise RuntimeError(f"the backup has failed: {problem}")

        def monthly(counts: Counter[tuple[str, str]], *operations: str) -> float:
            return sum(count for key, count in counts.items() if key[0] in operations) * MONTH / minutes

        return Usage(
            writes=monthly(bucket.requests, "write", "list"),
            reads=monthly(bucket.requests, "read"),
            produced_bytes=load.partitions * load.batches * load.batch_bytes * MONTH,
            record_bytes=(bucket.bytes["write", "chunk"] + bucket.bytes["write", "pack"]) * MONTH / minutes,
            uploaded_bytes=monthly(bucket.bytes, "write"),
            read_bytes=monthly(bucket.bytes, "read"),
            live_bytes=live_bytes / minutes,
            point_seconds=longest * TIME_SCALE,
        )

    def _write(self, timestamp: int) -> None:
        batch = _batch(self._value, timestamp)

        def append(log: PartitionLog) -> None:
            for _ in range(self._load.batches):
                log.append(RecordBatch(memoryview(bytearray(batch))), 0)

        for leader, log in self._logs:
            leader.process.inside(partial(append, log))


@contextmanager
def running(load: Load, *, simulated: int, retention_days: int | None, brokers: int = 1) -> Iterator[Run]:
    """Yield a run in which `simulated` partitions stand for all. Without `retention_days`, records stay for ever."""
    options = {
        "kbroker.bucket.url": CountingBucket.url,
        "kbroker.bucket.interval.ms": _ms(1),
        "kbroker.bucket.keep.ms": _ms(DAY),
        "kbroker.bucket.sweep.interval.ms": _ms(6 * HOUR),
        "log.retention.check.interval.ms": _ms(5),
        "log.segment.delete.delay.ms": _ms(1),
        "log.initial.task.delay.ms": _ms(1),
        "kbroker.fsync.before.ack": "false",
    }
    configs = {
        "remote.storage.enable": "true",
        "retention.ms": -1 if retention_days is None else _ms(retention_days * DAY),
        "local.retention.ms": _ms(HOUR),
        "segment.ms": _ms(DAY),
        "internal.segment.bytes": GIB // load.scale,
    }
    bucket = CountingBucket(load.scale, load.partitions // simulated)
    with (
        SimCluster(brokers, voters=brokers if brokers > 1 else 0, options=_texts(options)) as sim,
        _scaled_sizes(load.scale),
        _prefix_checks_of(bucket.brokers),
    ):
        sim.store.open = lambda url, **others: bucket
        for broker in sim.brokers:
            broker.disk_seconds = 1e-5
        sim.start()
        replicas = [[index % brokers] for index in range(simulated)]
        sim.wait(sim.client.create_topic("t", replicas=replicas, config=_texts(configs)))
        yield Run(sim, bucket, load, simulated)


def usage_of(load: Load, retention_days: int = RETENTION_DAYS) -> Usage:
    """Return a load's usage in the long run, and print its requests of a day."""
    with running(load, simulated=1, retention_days=retention_days) as run:
        run.count((retention_days + SETTLING_DAYS) * DAY)
        usage = run.count(DAY)
    counts = ", ".join(f"{' '.join(key)} {count:,}" for key, count in sorted(run.bucket.requests.items()))
    print(f"{load.title}, in a day: {counts}; points at most {usage.point_seconds:.0f} s apart", flush=True)
    return usage


def requests_by_age(minutes: int) -> dict[str, float]:
    """Return the requests that ten slow partitions cause in a month, for each kind of timestamps."""
    found = {}
    for title, age in AGES.items():
        with running(TEN, simulated=TEN.partitions, retention_days=None) as run:
            run.count(10, age)
            usage = run.count(minutes, age)
        found[title] = usage.writes + usage.reads
    return found


def tables(usages: dict[str, Usage], by_age: dict[str, float]) -> dict[str, str]:
    """Return the manual's tables by their names."""
    first = next(iter(PER_GIB_MONTH))

    def by_load(corner: str, rows: dict[str, Callable[[Usage], str]]) -> str:
        return _table([corner, *usages], [[name, *map(cell, usages.values())] for name, cell in rows.items()])

    counts: dict[str, Callable[[Usage], str]] = {
        "records produced, GiB": lambda each: _rounded(each.produced_bytes / GIB),
        "uploads per byte": lambda each: f"{each.record_bytes / each.produced_bytes:.2f}",
        "uploaded, GiB": lambda each: _rounded(each.uploaded_bytes / GIB),
        "read back, GiB": lambda each: _rounded(each.read_bytes / GIB),
        "writes and listings, millions": lambda each: _rounded(each.writes / 1e6),
        "reads, millions": lambda each: _rounded(each.reads / 1e6),
        "live objects, GiB": lambda each: _rounded(each.live_bytes / GIB),
        "soft-deleted objects, GiB": lambda each: _rounded(each.soft_deleted_bytes / GIB),
    }
    dollars: dict[str, Callable[[Usage], str]] = {
        "requests": lambda each: _rounded(each.request_dollars),
        "live objects": lambda each: _rounded(each.live_bytes / GIB * PER_GIB_MONTH[first]),
        "soft-deleted objects": lambda each: _rounded(each.soft_deleted_bytes / GIB * PER_GIB_MONTH[first]),
        f"**{first} total**": lambda each: f"**{_rounded(each.dollars(first))}**",
        "**S3 total**": lambda each: f"**{_rounded(each.dollars('S3'))}**",
        "extra cost with a NAT gateway": lambda each: _rounded(
            (each.uploaded_bytes + each.read_bytes) / GIB * NAT_PER_GIB
        ),
    }
    ages = [[name, _rounded(count), f"{count / by_age['timely']:.2f}"] for name, count in by_age.items()]
    return {
        "dollars": by_load("US dollars per month", dollars),
        "google": by_load("US dollars per month", {k: v for k, v in dollars.items() if "S3" not in k}),
        "counts": by_load("per month", counts),
        "timestamps": _table(["timestamps", "requests per month", "ratio"], ages),
    }


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.bill", description=__doc__)
    parser.add_argument("--only", nargs="*", choices=LOADS, default=list(LOADS), help="the loads to count")
    parser.add_argument(
        "--retention-days", type=int, default=RETENTION_DAYS, help="retention in days (fewer days run faster)"
    )
    parser.add_argument("--write", action="store_true", help="put the tables into the manual")
    asked = parser.parse_args(argv)
    if asked.write and (asked.only, asked.retention_days) != (list(LOADS), RETENTION_DAYS):
        parser.error("--write requires all loads and the default retention. Omit the other options")
    usages = {LOADS[name].title: usage_of(LOADS[name], asked.retention_days) for name in asked.only}
    by_age = requests_by_age(DAY)
    found = tables(usages, by_age)
    print("", found["dollars"], found["counts"], found["timestamps"], sep="\n\n")
    if asked.write:
        marked = re.compile(r"(<!--bill:(\w+)-->).*?(<!--/bill-->)", re.DOTALL)
        for page in PAGES:
            page.write_text(marked.sub(lambda at: f"{at[1]}\n\n{found[at[2]]}\n\n{at[3]}", page.read_text()))
    if max(by_age.values()) > LATE_RATIO_MAX * by_age["timely"]:
        print(f"late timestamps cause more than {LATE_RATIO_MAX} times the requests", file=sys.stderr)
        return 1
    return 0


@contextmanager
def _scaled_sizes(scale: int) -> Iterator[None]:
    with ExitStack() as stack:
        for module, name in _SIZES:
            stack.enter_context(patch.object(module, name, getattr(module, name) // scale))
        yield


@contextmanager
def _prefix_checks_of(brokers: int) -> Iterator[None]:
    """Repeat each check of the prefix for so many brokers."""
    read = evidence._summaries
    with patch.object(evidence, "_summaries", lambda *args: [read(*args) for _ in range(brokers)][-1]):
        yield


def _ms(minutes: int) -> int:
    return minutes * 60_000 // TIME_SCALE


def _batch(value: bytes, timestamp: int) -> bytes:
    return bytes(build_batch([record(value, timestamp=timestamp)]))


def _folder(name: str) -> str:
    return layout.POINTS if name.startswith(layout.POINTS) else layout.DATA


def _texts(values: dict[str, object]) -> dict[str, str]:
    return {name: str(value) for name, value in values.items()}


def _rounded(value: float) -> str:
    """Return a figure with three significant digits, and at most two decimals."""
    return f"{float(f'{value:.3g}'):,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def _table(headings: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (headings, *rows)]
    return "\n".join([lines[0], "|---|" + "--:|" * (len(headings) - 1), *lines[1:]])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

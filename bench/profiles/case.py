"""Run each profile with each client on all brokers in turn, and make the table."""

from __future__ import annotations

import contextlib
import math
import os
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import product

from bench import client, frames, generator, machine
from bench.brokers import Peer
from bench.common import IN_FLIGHT, Bench, running
from bench.profiles.drivers import Driver, Outcome
from bench.profiles.table import RECORD_BYTES_MAX, Profile

WITH_FSYNC = "with fsync"  # the column of the second kbroker
CONFIG = {"message.max.bytes": str(RECORD_BYTES_MAX), "transaction.state.log.num.partitions": "8"}

RATIO_MAX, RATIO_AIM = 2.0, 1.0  # of Kafka's time
# A job's share of the length of a round: the table has some 200 jobs.
JOB_SHARE = 0.4
# A job also ends after so many bytes for each second of its length, so that the disk is not measured.
BYTES_PER_SECOND = 200_000_000
# Before each profile, Kafka's compiler gets the time of so many jobs.
WARMING_JOBS = 8
LOG_END_S_MAX = 30


def profiles(bench: Bench, names: list[str]) -> None:
    """Measure the chosen profiles and clients. A job that fails does not stop the others."""
    with contextlib.ExitStack() as stack:
        stack.callback(_add_table, bench, names[0] if names[0] != "kbroker" else "kafka")
        drivers = [stack.enter_context(contextlib.closing(Driver(each))) for each in bench.profiles.clients]
        peers = {name: bench.new_peer(name, config=CONFIG) for name in names}
        if "kbroker" in names:
            apart = replace(bench, folder=bench.folder / "fsync")
            peers[WITH_FSYNC] = apart.new_peer("kbroker", fsync=True, config=CONFIG)
        for peer in peers.values():
            stack.enter_context(running(peer))
        for profile in bench.profiles.profiles:
            with contextlib.ExitStack() as topics:
                runs = [_ProfileRun(bench, profile, column, peer) for column, peer in peers.items()]
                for run in runs:
                    topics.enter_context(run.topic())
                _take_turns(bench, profile, runs, drivers)


def _take_turns(bench: Bench, profile: Profile, runs: list[_ProfileRun], drivers: list[Driver]) -> None:
    for run in runs:
        bench.attempt(run.column, f"{profile.name}, warming", partial(run.warm, drivers))
    for turn, driver in product(range(bench.rounds), drivers):
        for run in reversed(runs) if turn % 2 else runs:
            bench.attempt(run.column, f"{profile.name}, {driver.name}", partial(run.measure, driver))


class _ProfileRun:
    """The topic and the jobs of one profile on one broker."""

    def __init__(self, bench: Bench, profile: Profile, column: str, peer: Peer) -> None:
        self.column = column
        self._bench = bench
        self._profile = profile
        self._peer = peer
        self._seconds = bench.seconds * JOB_SHARE
        records = math.ceil(self._seconds * BYTES_PER_SECOND / profile.value_bytes)
        self._records = min(records, profile.records_max)
        self._backlog_start: list[int] = []

    @contextlib.contextmanager
    def topic(self) -> Iterator[None]:
        """Create the profile's topic, with its backlog, and delete it afterwards."""
        profile = self._profile
        client.create_topic(self._peer.plain, profile.name, profile.partitions)
        if profile.reads_backlog:
            self._write_backlog()
        yield
        client.delete_topics(self._peer.plain, [profile.name])

    def warm(self, drivers: list[Driver]) -> None:
        """Run jobs that do not count: for the compilers of both JVMs, and for the first use of a coordinator."""
        jobs, share = (WARMING_JOBS, 1.0) if self.column == "kafka" else (1, 0.1)
        for turn in range(jobs):
            self._run(drivers[turn % len(drivers)], share)

    def measure(self, driver: Driver) -> None:
        """Run one job, and remember its time for a record and how busy kbroker's loop was."""
        profile, pid = self._profile, self._peer.pid
        if profile.cold:
            self._write_backlog()  # a new one: pages that a broker has mapped cannot be evicted
            self._evict_backlog()
        with machine.touched_memory(self._records * profile.value_bytes):
            began, cpu_s = time.monotonic(), machine.cpu_s(pid, first_thread=True)
            outcome = self._run(driver)
            busy = (machine.cpu_s(pid, first_thread=True) - cpu_s) / (time.monotonic() - began)
        key = _key(profile.name, driver.name)
        self._bench.put(self.column, key, outcome.seconds / outcome.records * 1e6)
        if self.column == "kbroker":
            self._bench.put(self.column, f"{key} loop", busy)

    def _run(self, driver: Driver, share: float = 1.0) -> Outcome:
        """Run a job, or a share of one. Every record that it has sent must be in the log."""
        profile, before = self._profile, self._ends()
        outcome = driver.run(
            profile,
            port=self._peer.plain.port,
            offsets=self._backlog_start if profile.reads_backlog else before,
            records=math.ceil(self._records * share),
            seconds=self._seconds * share,
        )
        markers = outcome.sent if profile.load == "transact" else 0
        late_s = self._wait_for_log_end(sum(before) + outcome.sent + markers)
        # Without acknowledgements, a producer is done before the broker is.
        return (
            outcome._replace(seconds=outcome.seconds + late_s)
            if profile.producer.get("acks") == 0
            else outcome
        )

    def _ends(self) -> list[int]:
        return client.ends(self._peer.plain, self._profile.name, self._profile.partitions)

    def _wait_for_log_end(self, expected: int) -> float:
        began = time.monotonic()
        while (found := sum(self._ends())) != expected:
            if found > expected or time.monotonic() > began + LOG_END_S_MAX:
                raise RuntimeError(f"{expected} records and markers were sent, and the log has {found}")
            time.sleep(0.002)
        return time.monotonic() - began

    def _write_backlog(self) -> None:
        """Write more records than a job reads, so that no job has a reason to wait at the end."""
        profile = self._profile
        spare = 1 + 2 * int(profile.consumer.get("fetch.min.bytes", 0)) // profile.value_bytes
        batch = frames.batch(profile.burst, profile.value_bytes)
        self._backlog_start = self._ends()
        written = generator.pipelined(
            self._peer.plain,
            [frames.produce(profile.name, index, batch.data, acks=1) for index in range(profile.partitions)],
            response_size=frames.produce_response_size(profile.name),
            depth=IN_FLIGHT,
            seconds=math.inf,
            requests_max=math.ceil((self._records + spare) / profile.burst),
        )
        self._wait_for_log_end(sum(self._backlog_start) + written.requests * profile.burst)

    def _evict_backlog(self) -> None:
        for path in self._peer.data.glob(f"{self._profile.name}-*/*.log"):
            with path.open("rb") as file:
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _key(profile: str, client_name: str) -> str:
    return f"profile {profile} {client_name}"


def _add_table(bench: Bench, reference: str) -> None:
    headings = ("µs for a record", "client", reference, "kbroker", "ratio", WITH_FSYNC, "")
    rows: list[Sequence[str]] = []
    for profile, each in product(bench.profiles.profiles, bench.profiles.clients):
        if (key := _key(profile.name, each.name)) in bench.values:
            busy = bench.values.get(f"{key} loop", {}).get("kbroker", [0.0])
            rows.append(
                (profile.name, each.name, *cells(bench.values[key], reference, statistics.median(busy)))
            )
    bench.tables.append((headings, rows))


def cells(rounds: Mapping[str, Sequence[float]], reference: str, loop_busy: float) -> tuple[str, ...]:
    """Return a row's figures and its verdict. A slow row with an idle loop has waited for something."""
    times = {column: statistics.median(each) for column, each in rounds.items()}
    theirs, ours, synced = (
        f"{times[each]:,.2f}" if each in times else "" for each in (reference, "kbroker", WITH_FSYNC)
    )
    if not (theirs and ours):
        return theirs, ours, "", synced, ""
    ratio = times["kbroker"] / times[reference]
    verdict = "missed" if ratio > RATIO_MAX else "above the aim" if ratio > RATIO_AIM else ""
    return theirs, ours, f"{ratio:.2f}x", synced, verdict and f"{verdict}, loop {loop_busy:.0%} busy"

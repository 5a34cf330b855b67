"""What cases share: where figures go, brokers and topics that end with their case, loads that several of them use."""

from __future__ import annotations

import contextlib
import math
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from bench import client, frames, generator, machine
from bench.brokers import KAFKAS, ROOT, ApacheKafka, Certificate, Kbroker, Meter, Peer, start
from bench.client import Address
from bench.generator import Run
from bench.keyed_rows import Choice
from bench.limits import limited
from bench.metrics import BEFORE
from bench.profiles.table import ProfilesChoice
from bench.racks import CLUSTER_SIZES
from bench.service_rows import SERVICE_ROWS, ServiceRow

MB, GB = 1e6, 1e9

PARTITIONS = 6
IN_FLIGHT = 5  # what stock producers keep
REQUEST_SIZE = 64 << 10
FETCH_SIZE = 1 << 20
CONNECTIONS = 2_000
SETTLE_S = 2.0
# A row of latency includes a checkpoint, which comes every 60 s.
LATENCY_S_MIN = 62.0
OTHERS = "others"  # the key and the "broker" of the share of the machine that other processes took

# Bytes that one round may write. Below what the kernel lets stand dirty before it slows the writers down, else the
# disk is measured.
ROUND_BYTES_MAX = 1_500_000_000
ROUND_MEMORY_SHARE = 0.06
FETCHED_BYTES = 600_000_000


@dataclass(frozen=True, slots=True)
class StallsChoice:
    """The options of the case `stalls`. `wide` has the same size, and `monitoring` derives its sizes from it."""

    scenes: tuple[str, ...] = ()  # none: all
    size: int = 10_000
    profile: bool = False


@dataclass(frozen=True, slots=True)
class ToolsChoice:
    """The options of the case `tools`."""

    rounds: int = 3
    quick: bool = False  # one size, which is smaller than the usual two


@dataclass(slots=True)
class Bench:
    """The figures so far, and how long each case may take."""

    seconds: float
    rounds: int
    folder: Path
    kbroker_python: str
    builds: Mapping[str, Path]  # of kbroker, by the name of the broker that runs them
    certificate: Certificate | None
    say: Callable[[str], None]
    synced: tuple[str, ...] = ()  # the brokers with fsync in `start`, `memory` and the cases of `loaded`
    options: Mapping[str, str] = field(default_factory=dict)  # of every kbroker but the earlier build
    keyed: Choice = field(default_factory=Choice)
    service_rows: tuple[ServiceRow, ...] = SERVICE_ROWS  # they use the rounds and seconds of `keyed`
    stalls: StallsChoice = field(default_factory=StallsChoice)
    profiles: ProfilesChoice = field(default_factory=ProfilesChoice)
    tools: ToolsChoice = field(default_factory=ToolsChoice)
    cluster_sizes: tuple[int, ...] = CLUSTER_SIZES  # of the case `many-brokers`
    values: dict[str, dict[str, list[float]]] = field(default_factory=dict)  # metric -> broker -> rounds
    client_busy: dict[str, dict[str, float]] = field(default_factory=dict)
    tables: list[tuple[Sequence[str], list[Sequence[str]]]] = field(default_factory=list)  # of single cases
    notes: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    not_carried: list[tuple[str, str]] = field(default_factory=list)  # a broker and the key of a row

    @property
    def latency_s(self) -> float:
        """The length of a round of end-to-end latency."""
        return self.keyed.seconds or LATENCY_S_MIN

    def attempt(
        self, peer: str, case: str, measure: Callable[[], None], *, limit_s: float = math.inf
    ) -> bool:
        """Measure, and tell whether that worked. A failure is reported, and does not end the run."""
        self.say(f"{peer}: {case}")
        try:
            with limited(limit_s):
                measure()
        except Exception as error:  # noqa: BLE001 -- reported, and the exit status says so
            self.failed.append(f"{peer}: {case}: {type(error).__name__}: {error}")
            self.say(f"  FAILED: {error}")
            return False
        return True

    def put(self, peer: str, key: str, value: float) -> None:
        self.values.setdefault(key, {}).setdefault(peer, []).append(value)

    def fell_behind(self, peer: str, key: str, seconds: float) -> None:
        """Note that a broker has not carried a row's fixed rate."""
        self.not_carried.append((peer, key))
        self.notes.append(f"{peer} did not carry {key}: its consumer was {seconds:.0f} s behind")
        self.say(f"  {self.notes[-1]}")

    def put_run(self, peer: str, key: str, run: Run) -> None:
        """Remember how busy the client was: the worst of the rounds."""
        busy = self.client_busy.setdefault(key, {})
        busy[peer] = max(busy.get(peer, 0.0), run.client_busy)

    def told(self, peer: str, *keys: str) -> None:
        """Print the medians of what has just been measured."""
        for key in keys:
            if figures := self.values.get(key, {}).get(peer):
                self.say(f"  {peer:8} {key:24} {statistics.median(figures):>12,.3f}")

    def requests_max(self, size: int) -> int:
        """How many requests of `size` bytes one round may write."""
        return int(min(ROUND_BYTES_MAX, ROUND_MEMORY_SHARE * machine.free_memory()) / size)

    def page_cache(self, replicas: int = 1) -> contextlib.AbstractContextManager[None]:
        """Have the memory ready that one round may write to. Three replicas have at most half the speed of one."""
        return machine.touched_memory(self.requests_max(1) * (1 + replicas) // 2)

    def options_of(self, name: str) -> Mapping[str, str]:
        """Return the command line's options for a kbroker. The earlier build gets none: it may not know them."""
        return {} if name == BEFORE else self.options

    def new_peer(
        self,
        name: str,
        *,
        fsync: bool = False,
        tls: bool = False,
        config: Mapping[str, str] | None = None,
        probe: str | None = None,
    ) -> Peer:
        certificate = self.certificate if tls else None
        if name in KAFKAS:
            return ApacheKafka(self.folder, certificate, name=name, config=config)
        return Kbroker(
            self.folder,
            certificate,
            name=name,
            python=self.kbroker_python,
            code=self.builds[name],
            fsync=fsync,
            config=config,
            overrides=self.options_of(name),
            probe=probe,
        )


@contextlib.contextmanager
def running(peer: Peer) -> Iterator[Peer]:
    """A started broker with an empty folder, ended whatever happens."""
    try:
        start(peer)
        yield peer
    finally:
        peer.end()


@contextlib.contextmanager
def topic(peer: Peer, name: str, partitions: int) -> Iterator[str]:
    """A topic that leaves disk and page cache when its case is over."""
    client.create_topic(peer.plain, name, partitions)
    try:
        yield name
    finally:  # the next round needs the name
        client.delete_topics(peer.plain, [name])
    time.sleep(1.5)  # the delay in brokers.SHARED_CONFIG, and the deletion itself


@cache
def franz_program(folder: str = "") -> str:
    """Build the Go program in `bench/franz`, or in a folder of it, and return its path."""
    program = str(ROOT / ".cache" / f"bench-franz{folder}")
    command = ["go", "build", "-buildvcs=false", "-o", program, "."]
    subprocess.run(command, cwd=ROOT / "bench" / "franz" / folder, check=True, timeout=600)
    return program


# -- loads that several cases share


def produced(
    address: Address,
    name: str,
    batch: frames.Batch,
    *,
    seconds: float,
    requests_max: int,
    depth: int = IN_FLIGHT,
) -> Run:
    """Pipelined produce to every partition; afterwards every acknowledged record must be in the log."""
    sent = [frames.produce(name, p, batch.data) for p in range(PARTITIONS)]
    size = frames.produce_response_size(name)
    before = client.ends(address, name, PARTITIONS)
    check_produce(address, name, sent[0])
    run = generator.pipelined(
        address, sent, response_size=size, depth=depth, seconds=seconds, requests_max=requests_max
    )
    grown = sum(client.ends(address, name, PARTITIONS)) - sum(before)
    if grown != (run.requests + 1) * batch.records:
        raise RuntimeError(f"{(run.requests + 1) * batch.records} records acknowledged, {grown} in the log")
    return run


def check_produce(address: Address, name: str, frame: bytes) -> None:
    """One request, looked at closely, before many are only counted."""
    response = client.ask(address, frame)
    if error := frames.produce_error(name, response):
        raise RuntimeError(f"Produce answered error {error}")
    if len(response) != frames.produce_response_size(name):
        raise RuntimeError(f"an unexpected Produce answer: {response.hex()}")


def fetch_plan(address: Address, name: str, batch: frames.Batch) -> list[list[bytes]]:
    """For each partition the fetches that walk through it, each answered with (nearly) FETCH_SIZE bytes."""
    step = FETCH_SIZE // len(batch.data) * batch.records
    plan = []
    for partition, end in enumerate(client.ends(address, name, PARTITIONS)):
        offsets = range(0, end - step, step)
        plan.append([frames.fetch(name, partition, at, max_bytes=FETCH_SIZE) for at in offsets])
        got = frames.fetched(name, client.ask(address, plan[-1][0]))
        if got.error or got.records_size < 0.9 * FETCH_SIZE:
            raise RuntimeError(f"an unexpected Fetch answer: {got}")
    return plan


def sync_frames(name: str, connections: int) -> list[bytes]:
    """100 B records, one in a request, each connection with its own partition or sharing it evenly."""
    record = frames.batch(1, 100)
    return [frames.produce(name, i % PARTITIONS, record.data) for i in range(connections)]


def warm(peer: Peer, seconds: float) -> None:
    """All the loads in turn, little by little: what Kafka's compiler needs before it is itself."""
    batch, small = frames.batch_of_size(REQUEST_SIZE, 1024), frames.batch(100, 100)
    until = time.monotonic() + seconds
    with topic(peer, "warm", PARTITIONS) as name:
        size = frames.produce_response_size(name)
        first = True
        while first or time.monotonic() < until:
            # The fetches need over 1 MiB in each partition, which a cold broker that syncs may not write in a second.
            produced(peer.plain, name, batch, seconds=30 if first else 1, requests_max=1_000)
            if first:
                plan = fetch_plan(peer.plain, name, batch)
            generator.fetches(peer.plain, plan, seconds=0.5)
            produced(peer.plain, name, small, seconds=0.5, requests_max=5_000)
            for connections in (1, 16):
                sent = sync_frames(name, connections)
                generator.round_trips(peer.plain, sent, response_size=size, seconds=0.5)
            first = False


def put_rate(bench: Bench, peer: Peer, key: str, run: Run, meter: Meter) -> None:
    """Remember how fast a load was, what it cost the server, and how busy the client was."""
    bench.put(peer.name, key, run.bytes / run.seconds / MB)
    bench.put(peer.name, f"{key}_cpu", meter.cpu_s() / (run.bytes / GB))
    bench.put_run(peer.name, key, run)


def put_delays(bench: Bench, peer: Peer, key: str, delays: list[float]) -> None:
    """Remember the median and the 99th percentile of delays in seconds, as milliseconds."""
    for rank, milliseconds in percentiles(delays).items():
        bench.put(peer.name, f"{key}_{rank}", milliseconds)


def percentiles(delays: list[float]) -> dict[str, float]:
    """Sort delays in seconds, and return their median and 99th percentile in milliseconds."""
    delays.sort()
    return {f"p{rank}": delays[len(delays) * rank // 100] * 1e3 for rank in (50, 99)}


@contextlib.contextmanager
def disk_beside(bench: Bench, peer: Peer, key: str, *, fsync: bool) -> Iterator[None]:
    """Measure a bare `fdatasync` loop during a row with fsync. It waits behind the broker's writes too."""
    if not fsync:
        yield
        return
    with machine.bare_syncs(bench.folder) as delays:
        yield
    put_delays(bench, peer, f"{key}_bare", delays)


def synced(bench: Bench, peer: Peer, name: str, key: str, sent: list[bytes]) -> None:
    """One round of small requests, one in flight on each connection; every acknowledged record must be in the log."""
    before = sum(client.ends(peer.plain, name, PARTITIONS))
    check_produce(peer.plain, name, sent[0])
    meter = Meter(peer)
    size = frames.produce_response_size(name)
    run = generator.round_trips(peer.plain, sent, response_size=size, seconds=bench.seconds)
    bench.put(peer.name, key, run.requests / run.seconds)
    bench.put(peer.name, f"{key}_cpu", meter.cpu_s() / run.requests * 1e6)
    bench.put_run(peer.name, key, run)
    grown = sum(client.ends(peer.plain, name, PARTITIONS)) - before
    if grown != run.requests + 1:
        raise RuntimeError(f"{run.requests + 1} records acknowledged, {grown} in the log")


class Growth:
    """What a broker's memory grew by since this was made."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        time.sleep(SETTLE_S)
        self._before = machine.memory(peer.pid).pss

    def kb_for(self, things: int) -> float:
        time.sleep(SETTLE_S)
        return (machine.memory(self._peer.pid).pss - self._before) / things / 1e3

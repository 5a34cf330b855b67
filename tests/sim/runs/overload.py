"""A run in which producers offer far more than equal disks can write. Nothing but their own writes may suffer.

In every second run a broker then pauses or restarts, and must return to its in-sync sets under that load. Two small
producers write meanwhile, of which one begins late. Two thirds of the runs have an uneven load: see `_shape`.

Bytes are a tenth of those of a real cluster, and so are the limits that the broker counts in bytes.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice
from random import Random
from typing import Any
from unittest.mock import patch

from kbroker.errors import ErrorCode, KafkaError
from kbroker.replication.leader import session
from kbroker.storage.flushing import write_buffer_reserve
from kbroker.storage.journal import files, journal, live_entries, segment_syncs
from kbroker.storage.journal.format import BLOCK_BYTES
from kbroker.storage.pacing import admission, pace
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import StateCheck, checking_raft_messages
from tests.sim.client import SimClient
from tests.sim.cluster import SimCluster
from tests.sim.runs.run import Outcome
from tests.sim.world.scheduler import require

SCALE = 10
SECONDS = 25.0
OPTIONS = {"kbroker.journal.bytes": str(journal.JOURNAL_BYTES // SCALE)}
ALARMS = (
    "broker fenced",
    "slow broker demoted",
    "cut off from",
    "cluster log has no leader",
    "leaders moved",
)
# Seconds of one disk's rate that the producers have in flight together.
IN_FLIGHT_SECONDS = 12
# The next three figures are from docs/overload.md. They are not imported from the broker,
# so that a change of the broker cannot move its own limit.
# Slowed producers keep this share of their rate. With equal disks, a catch-up then takes five times the outage.
SLOWED_SHARE = 0.8
# A leader that is not saturated does not slow its producers for a follower that gains this much.
UNSLOWED_GAIN_MIN = 0.1
# A leader measures its load for 5 s before a slowdown. One that is not saturated waits for 20 s.
SLOWDOWN_DELAY_SECONDS = 5 + 20
# The manual says "about five times". Batches in flight, the journal and the small producers add to the backlog.
CATCH_UP_TOLERANCE = 1.5
# The share of the follower's disk bandwidth that CATCH_UP_TOLERANCE allows for the journal and the small producers when
# the disks are equal. These writes need the same bandwidth on a slower disk.
OTHER_WRITES_SHARE = (1 - SLOWED_SHARE) * (1 - 1 / CATCH_UP_TOLERANCE)
# One producer that keeps the disks busy, but never fills an admission.
LITTLE_IN_FLIGHT = {"partitions": 2, "batch_bytes": 100_000, "in_flight_bytes": 400_000, "producers": 1}
SMALL_WAIT_SECONDS_MAX = 8.0
SLOWED = "producers are slowed"
BYTE_LIMITS = (
    (admission, "LIMIT_BYTES_MIN"),
    (write_buffer_reserve, "WRITE_BUFFERS_BYTES_MAX"),
    (session, "RESPONSE_BYTES_MAX"),
    (live_entries, "RETIRED_BYTES_MIN"),
    (segment_syncs, "BACKLOG_BYTES_MAX"),
    (segment_syncs, "SYNC_BYTES"),
    (pace, "SYNC_BYTES"),
    (pace, "STEP_BYTES"),
    (pace, "BYTES_PER_SECOND_MIN"),
)


@contextmanager
def scaled_limits() -> Iterator[None]:
    with ExitStack() as patches:
        for module, name in BYTE_LIMITS:
            patches.enter_context(patch.object(module, name, getattr(module, name) // SCALE))
        for name in ("GROWTH_BYTES_MAX", "AHEAD_BYTES_MAX"):  # the journal grows in whole blocks
            blocks = getattr(files, name) // SCALE // BLOCK_BYTES
            patches.enter_context(patch.object(files, name, blocks * BLOCK_BYTES))
        yield


class Flood:
    """Producers without idempotence on the topic "bulk", beside a stream of changes to the cluster's log.

    They write as fast as they can, or `bytes_per_second` together. Those with a rate make up for their waits.
    """

    def __init__(
        self,
        sim: SimCluster,
        *,
        partitions: int,
        batch_bytes: int,
        in_flight_bytes: float,
        producers: int = 8,
        leaders: Sequence[SimBroker] = (),
        bytes_per_second: float | None = None,
    ) -> None:
        self.acknowledged = 0  # batches of one record
        self.errors: Counter[str] = Counter()
        self.unready: set[str] = set()
        self.in_flight_bytes = in_flight_bytes
        self._sim = sim
        self._partitions = partitions
        self._is_over = False
        _create(sim, "bulk", partitions, leaders, {"internal.segment.bytes": "4000000"})
        sim.run(10)  # until then a controller fences no broker for silence
        self._first_line = len(sim.log.lines)
        self._logged: dict[tuple[str, ...], tuple[int, list[str]]] = {}  # waits ask after each step
        self._bytes_per_second, self._due_at = bytes_per_second, sim.now
        clients = [sim.new_client(f"producer-{number}") for number in range(producers)]
        for client in clients:
            client.timeout_seconds = client.retry_seconds = 600
        senders = range(max(partitions, int(in_flight_bytes / batch_bytes)))
        self._tasks = [
            sim.spawn(self._send(clients[each % producers], each, bytes(batch_bytes))) for each in senders
        ]
        self._tasks.append(sim.spawn(self._change_configs()))
        self._tasks.append(sim.spawn(self._probe()))

    def logged(self, *events: str) -> list[str]:
        """Return the lines that begin with one of these, since the producers began."""
        lines = self._sim.log.lines
        read, found = self._logged.get(events, (self._first_line, []))
        found = found + [
            f"{line.speaker}: {line.text}" for line in lines[read:] if line.text.startswith(events)
        ]
        self._logged[events] = len(lines), found
        return found

    def batches_in(self, seconds: float) -> int:
        """Run for so long, and return the number of batches that were acknowledged meanwhile."""
        before = self.acknowledged
        self._sim.run(seconds)
        return self.acknowledged - before

    def is_in_sync(self) -> bool:
        return all(len(each.isr) == 3 for each in self._sim.newest.state.topics["bulk"].partitions)

    def finish(self) -> int:
        """Let the producers end. Return the number of stored records."""
        sim, self._is_over = self._sim, True
        for broker in sim.brokers:
            broker.mend_disk()
        for task in self._tasks:
            sim.wait(task)
        return sum(sim.wait(sim.client.list_offset("bulk", index)) for index in range(self._partitions))

    async def _send(self, client: SimClient, number: int, value: bytes) -> None:
        while not self._is_over:
            index, number = number % self._partitions, number + 1
            if self._bytes_per_second:
                self._due_at += len(value) / self._bytes_per_second
                await asyncio.sleep(max(0, self._due_at - self._sim.now))
            try:
                await client.produce("bulk", index, value, at=await client.leader("bulk", index))
                self.acknowledged += 1
            except KafkaError as error:
                self.errors[error.code.name] += 1
                client.forget_routes()
                await asyncio.sleep(0.1)

    async def _change_configs(self) -> None:
        while not self._is_over:
            await self._sim.client.set_config("bulk", "retention.ms", str(10**9 + self.acknowledged))
            await asyncio.sleep(self._sim.random.uniform(0, 2))

    async def _probe(self) -> None:
        while not self._is_over:
            self.unready.update(filter(None, (each.node.health.why_not_ready for each in self._sim.brokers)))
            await asyncio.sleep(0.1)


class Trickle:
    """A producer that sends a small request every 20 ms to a new topic, without waiting for the responses.

    With `burst_bytes`, a request of that size follows every five seconds.
    """

    def __init__(
        self,
        sim: SimCluster,
        topic: str = "small",
        *,
        leaders: Sequence[SimBroker] = (),
        record_bytes: int = 20,
        burst_bytes: int = 0,
    ) -> None:
        self._sim = sim
        self._topic = topic
        self._sizes = cycle([record_bytes] * 249 + [burst_bytes or record_bytes])
        self._client = sim.new_client(topic)
        self._client.timeout_seconds = self._client.retry_seconds = 600
        self._waiting: list[float] = []  # when each request was sent
        self._waits: list[float] = []  # of the requests that have a response
        self._counts_from = 0.0
        self._is_over = False
        _create(sim, topic, 1, leaders)
        sim.wait(self._client.produce(topic, 0, b"first"))
        self._task = sim.spawn(self._run())

    def forget_waits(self) -> None:
        """Count only the time from now on."""
        self._waits, self._counts_from = [], self._sim.now

    def finish(self) -> float:
        """Send no more. Return the longest wait for a response."""
        self._is_over = True
        return max(self.waits(), default=0.0)

    def waits(self) -> list[float]:
        """Return the time that each request has waited, including those that are still waiting."""
        return [*self._waits, *(self._sim.now - max(each, self._counts_from) for each in self._waiting)]

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as requests:
            while not self._is_over:
                requests.create_task(self._send())
                await asyncio.sleep(0.02)

    async def _send(self) -> None:
        self._waiting.append(began := self._sim.now)
        await self._client.produce(self._topic, 0, bytes(next(self._sizes)))
        self._waiting.remove(began)
        self._waits.append(self._sim.now - max(began, self._counts_from))


def _create(
    sim: SimCluster,
    topic: str,
    partitions: int,
    leaders: Sequence[SimBroker],
    config: dict[str, str] | None = None,
) -> None:
    """Create a topic with three replicas. Without `leaders`, the controller chooses them."""
    replicas = [
        [each.id for each in (leader, *sim.others(leader)[:2])]
        for leader in islice(cycle(leaders), partitions)
    ]
    try:
        sim.wait(
            sim.client.create_topic(topic, partitions, -1 if leaders else 3, replicas=replicas, config=config)
        )
    except KafkaError as error:
        if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:  # the client has sent its request again
            raise


def fall_behind(sim: SimCluster, broker: SimBroker, seconds: float, *, restarts: bool = False) -> None:
    """Let a broker miss the records of so many seconds."""
    if restarts:
        sim.stop(broker)
    else:
        broker.pause()
    sim.run(seconds)
    if restarts:
        broker.start()
    else:
        broker.resume()


def run_seed(seed: int, *, show_log: bool = False, rates: Sequence[float] = (5e6, 10e6, 20e6)) -> Outcome:
    random, counts, failure = Random(f"overload {seed}"), Counter[str](), None
    rate = random.choice(rates) / SCALE
    with SimCluster(3, seed=seed, options=OPTIONS) as sim, checking_raft_messages(sim), scaled_limits():
        try:
            sim.start()
            StateCheck(sim)
            shape = _shape(sim, seed, random, rate)
            flood = Flood(sim, **shape)
            sim.log.note("-", f"overload with {shape}")
            for broker in sim.brokers:
                broker.limit_disk(rate * random.uniform(0.95, 1.05))
            sim.run(SECONDS)
            waited = max(each.node.directory.admission.waited_seconds for each in sim.brokers)
            counts.update(
                {"batches acknowledged": flood.acknowledged, "seconds of backpressure": int(waited)}
            )
            counts["slow followers taken out"] = len(flood.logged("slow follower"))
            _check(flood, written_bytes=flood.acknowledged * shape["batch_bytes"], disk_bytes=rate * SECONDS)
            if seed % 2:
                follower = random.choice(sim.others(*shape.get("leaders", ())))
                away_seconds, leader = random.uniform(4, 12), random.choice(sim.others(follower))
                seconds = check_catch_up(
                    sim, flood, follower, away_seconds, restarts=seed % 4 == 3, leader_of_small=leader
                )
                counts["seconds of catching up"] = int(seconds)
                counts["producers slowed"] = len(flood.logged(SLOWED))
            else:
                stored = flood.finish()
                require(stored == flood.acknowledged, f"{stored} records are stored, of {flood.acknowledged}")
                _check(flood, written_bytes=stored * shape["batch_bytes"], disk_bytes=rate * SECONDS)
        except Exception as error:
            failure = f"{type(error).__name__}: {error}"
        if show_log:
            print(sim.log)
    return Outcome(seed, sim.now, sim.scheduler.steps, counts, sim.network.digest.hexdigest(), failure)


def _shape(sim: SimCluster, seed: int, random: Random, rate: float) -> dict[str, Any]:
    """Return the arguments of a flood. Each kind of load has four seeds in a row."""
    even = {
        "partitions": random.choice((1, 3, 12, 40)),
        "batch_bytes": random.choice((8000, 100_000)),
        "in_flight_bytes": IN_FLIGHT_SECONDS * rate,
    }
    one_leader = {**even, "leaders": [sim[seed // 12 % 3]]}
    little_in_flight = {**LITTLE_IN_FLIGHT, "leaders": sim.others(sim[seed // 12 % 3])}
    return (even, one_leader, little_in_flight)[seed // 4 % 3]


def check_catch_up(
    sim: SimCluster,
    flood: Flood,
    follower: SimBroker,
    away_seconds: float,
    *,
    restarts: bool,
    leader_of_small: SimBroker,
) -> float:
    """Let a follower fall behind, and return the time that it needs to catch up.

    Check that time against the manual, and check the waits of two small producers meanwhile.
    """
    rate = max(each.disk_queue.bytes_per_second for each in sim.others(follower))
    steady, left_at = Trickle(sim, leaders=[leader_of_small]), sim.now
    fall_behind(sim, follower, away_seconds, restarts=restarts)
    steady.forget_waits()  # for the broker that was away
    sim.until(lambda: follower.serving, what="the follower's start")
    returned_at = sim.now
    seconds_max = _catch_up_seconds_max(
        returned_at - left_at,
        follower.disk_queue.bytes_per_second / rate,
        is_saturated=flood.in_flight_bytes > rate,  # more than a second of writing
    )
    what = f"a catch-up within {seconds_max:.0f} s, after an outage of {returned_at - left_at:.0f} s"
    sim.until(lambda: flood.is_in_sync() or flood.logged(SLOWED), seconds_max, what)
    late = Trickle(
        sim, "late", leaders=[leader_of_small], record_bytes=int(rate / 10_000), burst_bytes=int(rate / 50)
    )
    sim.until(flood.is_in_sync, returned_at + seconds_max - sim.now, what)
    waited = max(steady.finish(), late.finish())
    require(waited < SMALL_WAIT_SECONDS_MAX, f"a small producer waited {waited:.1f} s during a catch-up")
    return sim.now - returned_at


def _catch_up_seconds_max(outage_seconds: float, disk_share: float, *, is_saturated: bool) -> float:
    """Return the manual's limit for a follower whose disk has `disk_share` of the speed of the fastest other disk.

    The backlog is the load of the outage. The follower gains by the part of its disk that slowed producers leave free.
    """
    gain = disk_share - SLOWED_SHARE
    if disk_share >= 1:
        seconds = CATCH_UP_TOLERANCE * outage_seconds / gain
    else:
        # The lag of a slower disk grows until the slowdown begins, and other writes take a larger part of its gain.
        backlog_seconds = outage_seconds + SLOWDOWN_DELAY_SECONDS * (1 - disk_share)
        seconds = backlog_seconds / (gain - OTHER_WRITES_SHARE)
    if not is_saturated:
        seconds = max(seconds, outage_seconds / UNSLOWED_GAIN_MIN)
    return SLOWDOWN_DELAY_SECONDS + seconds


def _check(flood: Flood, *, written_bytes: int, disk_bytes: float) -> None:
    require(not flood.logged(*ALARMS), f"overload taken for a failure: {flood.logged(*ALARMS)[:1]}")
    require(not flood.unready, f"overload made a broker unready: {flood.unready}")
    require(not flood.errors, f"overload failed writes: {flood.errors}")
    # The journal writes a small batch twice, into a file that it has filled with zeros.
    require(written_bytes > disk_bytes / 5, f"the disks idle: {written_bytes} of {disk_bytes:.0f} bytes")

"""A run in which small disks stay at their share, beside moves, a rebuild, compaction, transactions and a backup.

Nothing else deletes records here, so every rise of a log start is the option's, and is checked at once.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from math import inf
from random import Random

from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import AlterMovesRequest
from kbroker.protocol.records import build_batch, record
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.cluster import SimCluster
from tests.sim.runs.run import Outcome
from tests.sim.transactional import FENCED, SimProducer
from tests.sim.world.bucket import URL
from tests.sim.world.scheduler import require

WORK = ["deletions", "rebuilds", "removals", "reassignments", "reassignments refused", "transactions"]
DISK_BYTES = 6_000_000
VALUE = bytes(8000)
MIN_AGE_SECONDS = 2.0
# A disk may end so far below its share, and a segment further: other brokers step too, and have other segments.
SLACK_PERCENT = 6
SECONDS_MAX = 200.0
# docs/disk-space.md asks for room for 15 s of writes above the threshold, but these disks may have room for less than 2 s.
# Such a disk fills up again after each deletion, so its broker may catch up only under a lower load. The producers
# therefore halve their rate once a disk has filled up this often during a rebuild or a removal.
FULL_DISK_EVENTS_MAX = 20
OPTIONS = {
    "kbroker.retention.disk.min.age.ms": str(int(MIN_AGE_SECONDS * 1000)),
    "kbroker.rebuild.after.ms": "10000",
    "transaction.state.log.num.partitions": "1",
    "log.cleaner.backoff.ms": "2000",
}
SMALL = {"internal.segment.bytes": "60000"}
SPARED = {"table": SMALL | {"cleanup.policy": "compact"}, "archive": SMALL | {"retention.ms": "-1"}}
# Seconds by which the timestamps of a topic are off.
SKEWS = {"events": 0, "backfill": -86_400, "ahead": 3000}


class Run:
    def __init__(self, sim: SimCluster, random: Random, share: int, *, has_backup: bool) -> None:
        self.sim, self.random, self.share, self.has_backup = sim, random, share, has_backup
        self.counts: Counter[str] = Counter()
        self.is_over = False
        self.is_load_halved = False
        self.sent_at: defaultdict[PartitionKey, dict[int, float]] = defaultdict(dict)  # by offset
        self.starts: Counter[PartitionKey] = Counter()
        self.open_from: int | None = None  # the first offset of the open transaction
        self.saved: Counter[tuple] = Counter()  # the highest ends that a restore point has had
        self.above_at = dict.fromkeys(range(len(sim.brokers)), -inf)
        self.holders: dict[PartitionKey, dict[int, float]] = defaultdict(dict)  # when each last had a replica
        self.disturbed_at = 0.0  # a disk has lost a replica, or its broker
        self.deleted_at: dict[PartitionKey, float] = {}  # the last deletion of each partition
        self.segment_percent = 0.0  # of the largest so far

    def play(self) -> None:
        sim, random = self.sim, self.random
        sim.start()
        self.states = StateCheck(sim)
        sim.client.retry_seconds = SECONDS_MAX
        shapes = {"events": (random.choice((2, 12)), {}), "backfill": (1, SMALL), "ahead": (1, SMALL)}
        shapes |= {"ledger": (1, SMALL)} | {name: (1, config) for name, config in SPARED.items()}
        for name, (partitions, config) in shapes.items():
            sim.wait(sim.client.create_topic(name, partitions, 3, config=config))
        for broker in sim.brokers:
            broker.observers.append(self._observe)
        work = [self._write(name, shapes[name][0], 0.03 if name == "events" else 0.2) for name in SKEWS]
        work += [self._write("table", 1, 0.5), self._write("archive", 1, 3), self._transact(), self._watch()]
        tasks = [sim.spawn(each) for each in work]
        for task in tasks:
            task.add_done_callback(asyncio.Task.result)
        sim.until(lambda: self.counts["deletions"], SECONDS_MAX, "the first deletion")
        for event in random.sample([self._restart, self._reassign, self._reassign, self._balance], 3):
            event()
            sim.run(random.uniform(0, 3))
        self._vacate(random.choice(sim.brokers[3:]))
        self.is_over = True
        for task in tasks:
            sim.wait(task, SECONDS_MAX)
        self._verify()

    # -- clients

    async def _write(self, topic: str, partitions: int, pause_seconds: float) -> None:
        client = self.sim.new_client(topic)
        client.timeout_seconds, client.retry_seconds = 3.0, SECONDS_MAX
        while not self.is_over:
            index, sent_at = self.random.randrange(partitions), self.sim.now
            timestamp = client.now_ms + 1000 * SKEWS.get(topic, 0)
            batch = build_batch([record(VALUE, key=b"%d" % self.random.randrange(3), timestamp=timestamp)])
            self.sent_at[topic, index][await client.produce_batch(topic, index, batch)] = sent_at
            await asyncio.sleep(pause_seconds * (2 if self.is_load_halved else 1))

    async def _transact(self) -> None:
        client = self.sim.new_client("transactions")
        client.timeout_seconds, client.retry_seconds = 3.0, SECONDS_MAX
        producer = await SimProducer(client, "ledger", timeout_ms=int(SECONDS_MAX * 1000)).init()
        while not self.is_over:
            try:
                for number in range(self.random.choice((2, 30))):
                    offset = await producer.send("ledger", 0, VALUE)
                    self.open_from = self.open_from if number else offset
                    await asyncio.sleep(0.6)
                self.open_from = None
                await producer.end(commit=self.random.random() < 0.7)
                self.counts["transactions"] += 1
            except KafkaError as error:
                require(error.code in FENCED, f"transaction failed: {error}")
                self.open_from = None
                await producer.init()

    # -- events

    def _restart(self) -> None:
        victim = self.random.choice(self.sim.brokers)
        self.random.choice((victim.kill, victim.power_cut))()
        self.sim.run(self.random.uniform(0, 4))
        self.sim.start(victim)

    def _reassign(self) -> None:
        topic = self.random.choice([*SKEWS, "archive"])
        try:
            replicas = self.random.sample(range(len(self.sim.brokers)), 3)
            self.sim.wait(self.sim.client.reassign(topic, 0, replicas))
            self.counts["reassignments"] += 1
        except KafkaError as error:
            require(error.code is ErrorCode.INVALID_REPLICA_ASSIGNMENT and "disk" in str(error), str(error))
            self.counts["reassignments refused"] += 1

    def _balance(self) -> None:
        self.sim.wait(self.sim.client.ask_controller(AlterMovesRequest(balance=True)))
        self.sim.run(3)
        self.sim.wait(self.sim.client.ask_controller(AlterMovesRequest(balance=True, cancel=True)))

    def _vacate(self, broker: SimBroker) -> None:
        """Kill or remove a broker. Its replicas fit: the others can delete most of what they hold."""
        sim = self.sim
        if self.random.random() < 0.6:
            broker.kill()
            self._cancel_reassignments_to(broker)
            self.counts["rebuilds"] += 1
        else:
            sim.wait(self._remove(broker), SECONDS_MAX)
            self.counts["removals"] += 1

        def is_empty() -> bool:
            return all(broker.id not in view.replicas for _, _, view in self.states.state.partitions())

        def full_disk_events() -> Counter[int]:
            return Counter({each.id: len(each.lines("log directory full")) for each in sim.brokers})

        deadline, events_before = sim.now + SECONDS_MAX, full_disk_events()
        while not is_empty():
            require(sim.now < deadline, f"a rebuild that fits does not end: {broker} keeps replicas")
            self.is_load_halved = (
                max((full_disk_events() - events_before).values(), default=0) >= FULL_DISK_EVENTS_MAX
            )
            sim.run(1)

    def _cancel_reassignments_to(self, broker: SimBroker) -> None:
        """Cancel the manual reassignments that add a dead broker, because the controller never changes them."""
        for topic, index, view in list(self.states.state.partitions()):
            if broker.id in view.adding and not view.reassignment.planned:
                try:
                    self.sim.wait(self.sim.client.reassign(topic.name, index, None), SECONDS_MAX)
                except KafkaError as error:
                    require(error.code is ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, str(error))

    async def _remove(self, broker: SimBroker) -> None:
        while True:
            try:
                return await self.sim.client.ask_controller(AlterMovesRequest(remove=[broker.id]))
            except KafkaError as error:  # the records may be too young yet, or not backed up
                require("too few of its records" in str(error), str(error))
                await asyncio.sleep(1)

    # -- checks

    def _percent(self, broker: SimBroker) -> float:
        return 100 * broker.disk.used() / broker.disk.capacity

    async def _watch(self) -> None:
        while not self.is_over:
            self._look()
            for tp, deleted_at in self.deleted_at.items():
                if self.disturbed_at + 5 < deleted_at and self.sim.now < deleted_at + 1:
                    self._check_still_full(tp)
            await asyncio.sleep(0.1)

    def _check_still_full(self, tp: PartitionKey) -> None:
        """Check that one of the disks for which a partition has just lost records is still near its share."""
        fullest = max(self._percent(self.sim[id]) for id in self._recent_holders(tp))
        require(
            fullest > self.share - SLACK_PERCENT - self.segment_percent,
            f"too much deleted: the fullest disk with {tp} uses {fullest:.0f} %",
        )

    def _recent_holders(self, tp: PartitionKey) -> list[int]:
        return [id for id, at in self.holders[tp].items() if self.sim.now - at < 3]

    def _look(self) -> None:
        now = self.sim.now
        for broker in self.sim.brokers:
            if self._percent(broker) > self.share:
                self.above_at[broker.id] = now
            for log in broker.node.directory.logs.values() if broker.serving else ():
                self.segment_percent = max(
                    [self.segment_percent, *(100 * each.size / DISK_BYTES for each in log.segments)]
                )
            if broker.serving and (backup := broker.node.services.backup) and backup._scheduler:
                self.saved |= Counter(dict(backup._scheduler.points.saved_ends))
        for topic, index, view in self.states.state.partitions():
            self.holders[topic.name, index] |= dict.fromkeys(view.replicas, now)
            if view.reassignment is not None:
                self.disturbed_at = now

    def _observe(self, broker: SimBroker) -> None:
        for partition in broker.node.partitions._by_name.values() if broker.opened else ():
            if partition.log.start > self.starts[partition.tp]:
                self._check_deletion(partition)

    def _check_deletion(self, partition: Partition) -> None:
        self._look()
        tp, start, now = partition.tp, partition.log.start, self.sim.now
        what = f"{tp} below {start}"
        require(tp.topic in (*SKEWS, "ledger"), f"protected record deleted: {what}")
        youngest = max(self.sent_at[tp].get(each, 0.0) for each in range(self.starts[tp], start))
        require(now - youngest >= MIN_AGE_SECONDS, f"young record deleted: {what}")
        is_open = tp.topic == "ledger" and self.open_from is not None and self.open_from < start
        require(not is_open, f"record of an open transaction deleted: {what}")
        is_saved = not self.has_backup or start <= self.saved[partition.topic_id, tp.partition]
        require(is_saved, f"record deleted before its backup: {what}")
        holders = self._recent_holders(tp)
        require(any(now - self.above_at[id] < 3 for id in holders), f"deleted below the share: {what}")
        self.starts[tp], self.deleted_at[tp] = start, now
        self.counts["deletions"] += 1

    def _verify(self) -> None:
        sim = self.sim
        running = [each for each in sim.brokers if each.running]
        deadline = sim.now + SECONDS_MAX
        while above := [each for each in running if self._percent(each) > self.share]:
            require(sim.now < deadline, f"a disk stays above its share: {above}")
            sim.run(1)
        kept = {each.offset for each in sim.wait(sim.client.read("archive"))}
        require(kept >= self.sent_at["archive", 0].keys(), "protected record deleted: of the archive")
        require(
            not [line for line in sim.log.lines if "Traceback" in line.text], "a broker logged a traceback"
        )


def run_seed(seed: int, *, show_log: bool = False) -> Outcome:
    random, failure = Random(f"retention {seed}"), None
    share, has_backup = random.choice((60, 80, 90)), random.random() < 0.4
    options = OPTIONS | {"kbroker.retention.disk.percent": str(share)}
    if has_backup:
        options |= {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "2000"}
    with SimCluster(random.choice((4, 5)), seed=seed, voters=3, options=options) as sim:
        for broker in sim.brokers:
            broker.disk.capacity = int(DISK_BYTES * random.uniform(0.9, 1.3))
        run = Run(sim, random, share, has_backup=has_backup)
        try:
            run.play()
        except Exception as error:
            failure = f"{type(error).__name__}: {error}"
        if show_log:
            print(sim.log)
    return Outcome(seed, sim.now, sim.scheduler.steps, run.counts, sim.network.digest.hexdigest(), failure)

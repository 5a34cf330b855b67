"""Restores in simulated clusters: one topic under faults, and a damaged backup that brokers see differently."""

from random import Random

import pytest

from kbroker.bucket.restore.source import Source
from kbroker.cli.restore.copying import Copying
from kbroker.cluster import commands as c
from kbroker.cluster import snapshot
from kbroker.config import ResourceType
from kbroker.config.alter import DELETE, SET, ConfigOp
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.protocol.markers import ABORT, COMMIT
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.records import build_batch, record
from tests.sim.checks.points import Saved, point_numbers
from tests.sim.client import EARLIEST
from tests.sim.cluster import SimCluster
from tests.sim.transactional import read_committed
from tests.sim.world.bucket import URL
from tests.support.at_once import AtOnce
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import NEVER_DELETED, HandMade, batch_at, in_transaction, marker_at

OPTIONS = {
    "broker.session.timeout.ms": "2000",
    "log.retention.check.interval.ms": "500",
    "log.cleaner.backoff.ms": "300",
}


class SimTarget:
    """The topic "t" of a simulated cluster, as `Copying` calls it. `before` is awaited before each request."""

    def __init__(self, sim, **config):
        self._client = sim.client
        created = sim.client.create_topic(
            "t", 3, 3, config={RESTORE_SOURCE: "1/here"} | NEVER_DELETED | config
        )
        self._id = sim.wait(created).topic_id
        self.before = lambda partition: None

    async def send(self, cluster, partition, **fields):
        self.before(partition)
        request = RestoreRecordsRequest(
            topic="t", topic_id=self._id, partition=partition, source="1/here", **fields
        )
        return await self._client.call(
            request, lambda each: each, None, lambda: self._client.leader("t", partition)
        )


def three_entries(backup):
    """Return entries with transactions behind a late start, with gaps, and without records; and their committed offsets."""
    fates = [COMMIT if at % 3 else ABORT for at in range(6)]
    ended = [
        piece
        for at, fate in enumerate(fates)
        for piece in (in_transaction(102 + 2 * at, 1), marker_at(103 + 2 * at, 1, fate))
    ]
    entries = [
        backup.entry(batch_at(100, 2), *ended, in_transaction(114, 1), start=101),
        backup.entry(*(batch_at(at) for at in range(7, 60, 5)), partition=1, start=5, end=70),
        backup.entry(partition=2, start=40, end=40),
    ]
    return entries, [[101, 104, 106, 110, 112], [*range(7, 60, 5)], []]


async def copied(target, backup, entries):
    world = AtOnce()
    copying = Copying(
        None, Source(backup.bucket, clock=world, threads=world), target, entries, lambda faults: None
    )
    await copying.copy(await copying.plan(), lambda size: None)
    return await copying.finish(lambda entry: [])


def opened(sim):
    change = c.ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(RESTORE_SOURCE, DELETE)])
    sim.propose(sim.controller(), c.AlterConfigs([change]))


def committed_offsets(sim, partition):
    start = sim.wait(sim.client.list_offset("t", partition, EARLIEST))
    records = sim.wait(read_committed(sim.client, "t", partition, start=start))
    assert [each.offset for each in records] == [int(each.value) for each in records]
    return [each.offset for each in records]


def check_replicas_are_equal(sim):
    def logs(partition):
        replicas = sim.newest.state.topics["t"].partitions[partition].replicas
        found = [sim[each].node.partitions.hosted("t", partition).log for each in replicas]
        return [
            (log.start, log.end, sim[id].records("t", partition))
            for id, log in zip(replicas, found, strict=True)
        ]

    count = len(sim.newest.state.topics["t"].partitions)
    sim.until(
        lambda: all(each == logs(at)[0] for at in range(count) for each in logs(at)), what="equal replicas"
    )
    assert not [line.text for line in sim.log.lines if "Traceback" in line.text or "log damaged" in line.text]


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(each, marks=pytest.mark.long) for each in range(3, 60))]
)
def test_a_topic_is_restored_whole_on_all_replicas_though_its_leaders_crash(seed, monkeypatch):
    # One or two extents in a request, so that crashes fall between many requests.
    monkeypatch.setattr("kbroker.cli.restore.sending.JOINED_BYTES_MAX", 160 if seed % 3 == 2 else 0)
    random, backup = Random(seed), HandMade(bucket=MemoryBucket())
    entries, expected = three_entries(backup)
    with SimCluster(random.choice((3, 5)), seed=seed, voters=3, options=OPTIONS) as sim:
        sim.start()
        target, asked = SimTarget(sim), []
        target.before = asked.append
        copy = sim.spawn(copied(target, backup, entries))
        crashes_during_the_copy = 0
        for requests in sorted([random.randrange(4, 12), *random.sample(range(12, 33), 2)]):
            sim.until(lambda requests=requests: copy.done() or len(asked) >= requests)
            sim.run(random.uniform(0, 0.01))
            victim = sim.leader_of("t", asked[-1]) if random.random() < 0.7 else None
            victim = victim or random.choice(sim.brokers)
            crashes_during_the_copy += not copy.done()
            random.choice((victim.kill, victim.power_cut))()
            sim.run(random.choice((0, 4)))
            sim.start(victim)
        assert crashes_during_the_copy
        assert [116, 70, 40] == [each.end_offset for each in sim.wait(copy)]

        opened(sim)

        assert expected == [committed_offsets(sim, each) for each in range(3)]
        assert [116, 70, 40] == [sim.wait(sim.client.produce("t", each, b"new")) for each in range(3)]
        check_replicas_are_equal(sim)


def test_small_extents_share_requests_of_a_mebibyte():
    backup = HandMade(bucket=MemoryBucket())
    entry = backup.entry(*(batch_at(at, padding=50_000) for at in range(50)))
    with SimCluster(3, options=OPTIONS) as sim:
        sim.start()
        target, asked = SimTarget(sim), []
        target.before = asked.append

        sim.wait(copied(target, backup, [entry]))

        opened(sim)
        assert list(range(50)) == committed_offsets(sim, 0)
        assert 3 == len(asked[1:-1])  # the first request asks for the log's end, and the last one ends it


def test_an_unfinished_topic_is_in_no_point_and_nothing_ends_its_transactions():
    backup = HandMade(bucket=MemoryBucket())
    first = in_transaction(0, 1) + batch_at(1)
    whole = backup.entry(first, marker_at(2, 1, COMMIT))
    options = OPTIONS | {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "1000"}
    with SimCluster(3, options=options) as sim:
        sim.start()
        target = SimTarget(sim)
        sim.wait(target.send(None, 0, end_offset=3, records=memoryview(first)))

        sim.run(20)

        point = Saved(sim.store.objects)
        assert ({}, True) == (point.state.topics, point.point.summary.is_whole)
        sim.wait(copied(target, backup, [whole]))
        opened(sim)
        assert [0, 1] == committed_offsets(sim, 0)
        before = point_numbers(sim.store.objects)
        sim.until(
            lambda: (
                before != point_numbers(sim.store.objects) and Saved(sim.store.objects).point.summary.is_whole
            )
        )
        assert [b"0", b"1"] == Saved(sim.store.objects).values("t")


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 30))])
def test_all_replicas_lack_what_one_broker_could_not_read_also_after_a_crash(seed):
    random, backup = Random(seed), HandMade(bucket=MemoryBucket(), partitions=3)
    entries, expected = three_entries(backup)
    backup.point(*entries)
    lost = {
        entries[0].extents[2].name,
        entries[1].extents[-1].name,
    }  # the abort marker at 103, and the record at 57
    options = OPTIONS | {"kbroker.restore.url": URL, "kbroker.restore.partial.enable": "true"}
    with SimCluster(3, seed=seed, options=options) as sim:
        sim.store.objects.update(backup.bucket.objects)

        def hide_from_one(broker, operation, name):
            if name in lost:
                sim.store.objects[name] = b"" if broker == sim[1].name else backup.bucket.objects[name]

        sim.store.on_request.append(hide_from_one)
        for broker in sim.brokers:
            broker.start()
        sim.until(lambda: sim[1].lines("leaves out"))
        sim.run(random.uniform(0, 0.05))
        victim = random.choice(sim.brokers)
        random.choice((victim.kill, victim.power_cut))()
        sim.start()

        assert [[101, 106, 110, 112], expected[1][:-1], []] == [
            committed_offsets(sim, each) for each in range(3)
        ]
        check_replicas_are_equal(sim)


def test_a_point_has_the_brokers_retention_the_largest_timestamps_and_no_private_key():
    options = {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "1000", "log.retention.ms": "-1"}
    with SimCluster(1, voters=0, options=options) as sim:
        sim.start()
        key = ConfigOp("listener.name.ssl.ssl.keystore.key", SET, "SECRET")
        sim.propose(sim[0], c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, "0", [key])]))
        sim.wait(sim.client.create_topic("t"))
        for timestamps in [5, 9, 7], [3]:
            for each in timestamps:
                sim.wait(sim.client.produce_batch("t", 0, build_batch([record(b"x", timestamp=each)])))
            sim.run(3)

        point = Saved(sim.store.objects).point

        assert "-1" == snapshot.decode(point.state).topic_defaults["retention.ms"]
        assert [9, 3] == [each.max_timestamp for each in point.entries[0].extents]
        assert (True, False) == (b"SECRET" in sim[0].state.snapshot(), b"SECRET" in point.state)


def test_compaction_goes_on_in_a_restored_topic_and_its_backup_has_the_same_records():
    backup = HandMade(bucket=MemoryBucket())
    versions = [
        build_batch([record(b"%d" % at, key=b"%d" % (at % 3), timestamp=1)], base_offset=at)
        for at in range(4, 60, 5)
    ]
    options = OPTIONS | {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "1000"}
    with SimCluster(3, options=options | {"log.initial.task.delay.ms": "500"}) as sim:
        sim.start()
        target = SimTarget(sim, **{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"})
        sim.wait(copied(target, backup, [backup.entry(*versions, end=70)]))
        sim.run(5)
        assert len(versions) == len(sim.leader_of("t").records("t", 0))

        opened(sim)
        sim.run(20)

        assert [49, 54, 59] == committed_offsets(sim, 0)
        assert [b"49", b"54", b"59"] == Saved(sim.store.objects).values("t")[-3:]
        assert not [
            line.text for line in sim.log.lines if "Traceback" in line.text or "log damaged" in line.text
        ]

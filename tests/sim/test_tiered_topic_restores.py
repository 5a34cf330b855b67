"""The restore and the mirroring of one tiered topic, which is sealed and offloaded meanwhile."""

import asyncio
from random import Random

import pytest
from msgspec.structs import replace

from kbroker.bucket.archive import manifest
from kbroker.bucket.restore.points import state_of
from kbroker.bucket.restore.source import Source
from kbroker.bucket.restore.topics import topic_in
from kbroker.cli.restore.copying import Copying
from kbroker.cluster import commands as c
from kbroker.cluster import restored_state
from kbroker.cluster.archive import Trim
from kbroker.config import ResourceType
from kbroker.config.alter import DELETE, ConfigOp
from kbroker.config.topic_state import MIRROR_SOURCE, RESTORE_SOURCE
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.markers import COMMIT
from kbroker.protocol.messages.own import RestoreRecordsRequest
from tests.sim.backups import SWEEPING, saved, swept
from tests.sim.borrowing import restore
from tests.sim.tiered import (
    archive_of,
    archived,
    elect_uncleanly,
    numbered,
    offloaded,
    partition_of,
    tiered,
    two_replicas,
)
from tests.sim.transactional import Scene
from tests.support.at_once import AtOnce
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import HandMade, batch_at, in_transaction, marker_at

RESTORING = {RESTORE_SOURCE: "1/here", "local.retention.ms": "1"}
FOLLOWING = {MIRROR_SOURCE: "following cluster topic", "local.retention.ms": "1"}


@pytest.fixture(autouse=True)
def one_extent_in_a_request(monkeypatch):
    """Let crashes, seals and offloads fall between the tiny extents of these tests."""
    monkeypatch.setattr("kbroker.cli.restore.sending.JOINED_BYTES_MAX", 0)


class Target:
    """The topic "t", as `Copying` calls it. Each request comes `seconds` late."""

    def __init__(self, sim, seconds=0):
        self._sim, self._seconds, state = sim, seconds, sim.newest.state
        configs = state.topic_config("t")
        self._id, self._mark = (
            state.topics["t"].id.bytes,
            configs.get(RESTORE_SOURCE) or configs[MIRROR_SOURCE],
        )

    async def send(self, cluster, partition, at=None, **fields):
        await asyncio.sleep(self._seconds)
        client = self._sim.client
        request = RestoreRecordsRequest(
            topic="t", topic_id=self._id, partition=partition, source=self._mark, **fields
        )
        return await client.call(request, lambda each: each, at, lambda: client.leader("t", partition))


def send(sim, *batches, **fields):
    records = memoryview(b"".join(batches)) if batches else None
    return sim.wait(Target(sim).send(None, 0, sim.leader_of("t"), records=records, **fields))


async def copied(target, bucket, entries, archives=None):
    source = Source(bucket, clock=AtOnce(), threads=AtOnce())
    copying = Copying(None, source, target, entries, lambda faults: None, archives)
    await copying.copy(await copying.plan(), lambda size: None)
    return await copying.finish(lambda entry: [])


def await_empty_log(sim):
    sim.until(lambda: not partition_of(sim).log.size, what="an offloaded log")


def opened(sim):
    change = c.ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(RESTORE_SOURCE, DELETE)])
    sim.propose(sim.controller(), c.AlterConfigs([change]))


@pytest.fixture(scope="module")
def original():
    """A bucket, and its topic with the offsets 4 to 39 in several indexes and an entry."""
    with pytest.MonkeyPatch.context() as patch, tiered() as sim:
        patch.setattr(manifest, "BLOCK_BYTES_MAX", 400)
        patch.setattr(manifest, "INDEX_BLOCKS", 3)
        offloaded(sim, *numbered(20))
        offloaded(sim, *numbered(40, 20))
        sim.wait(sim.client.delete_records("t", 0, 4))
        point, bucket = saved(sim).point, MemoryBucket()
        bucket.objects.update(sim.store.objects)
    return bucket, topic_in(point, state_of(point), "t")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 8))])
def test_a_restore_goes_on_after_crashes_and_sweeps(original, seed):
    (bucket, topic), random = original, Random(seed)
    with tiered(3, SWEEPING, RESTORING) as sim:
        interrupted = 0
        for _ in range(3):
            copy = sim.spawn(copied(Target(sim, 0.3), bucket, topic.entries, topic.archives))
            sim.run(random.uniform(0.6, 2))
            interrupted += copy.cancel()
            victim = sim.leader_of("t") or sim[0]
            random.choice((victim.kill, victim.power_cut))()
            sim.run(random.choice((0, 4)))
            sim.start(victim)
        assert interrupted
        swept(sim)

        sim.wait(copied(Target(sim), bucket, topic.entries, topic.archives))

        await_empty_log(sim)
        assert (4, numbered(40, 4)) == (partition_of(sim).start, archived(sim))


def test_a_half_restored_topic_keeps_its_objects_and_no_restore_takes_it():
    with tiered(1, SWEEPING, RESTORING) as sim:
        send(sim, batch_at(5, 2), start_offset=6, end_offset=8)
        await_empty_log(sim)
        swept(sim)
        point = saved(sim).point
        fitted = restored_state.fit(state_of(point), sim.newest.state.brokers).state
        assert (None, [], []) == (topic_in(point, state_of(point), "t"), fitted.topics, fitted.archives)

        send(sim, batch_at(7), start_offset=6, end_offset=8)
        await_empty_log(sim)
        send(sim, start_offset=6, end_offset=8, is_last=True)
        opened(sim)

        point = saved(sim).point
        [entry] = topic_in(point, state_of(point), "t").entries
        assert (6, 8, [b"6", b"7"]) == (entry.start, entry.end, archived(sim))


@pytest.mark.parametrize("behind", [batch_at(2), marker_at(2, 1, COMMIT)], ids=["no marker", "a marker"])
def test_a_transaction_in_doubt_holds_back_no_seal_and_is_reported_after_it_is_offloaded(behind):
    backup = HandMade(bucket=MemoryBucket())
    entry = backup.entry(in_transaction(0, 1), batch_at(1), behind, batch_at(3))
    backup.bucket.delete([entry.extents[1].name])
    with tiered(configs=RESTORING) as sim:
        [response] = sim.wait(copied(Target(sim, 4), backup.bucket, [entry]))

        assert 4 == partition_of(sim).log.start
        assert [(1, 2, 0, 2)] == [
            (each.base, each.end, each.aborted_base, each.aborted_end) for each in response.gaps
        ]


def test_a_restored_cluster_lacks_a_half_restored_topic():
    with tiered(configs=RESTORING) as sim:
        send(sim, batch_at(0), end_offset=2)
        sim.until(lambda: archive_of(sim).end)

        restore(sim)

        assert ({}, {}) == (sim.newest.state.topics, sim.newest.state.archives)


@pytest.mark.slow
def test_a_topic_of_twice_a_followers_disk_is_restored_without_filling_it():
    backup = HandMade(bucket=MemoryBucket())
    entry = backup.entry(*(batch_at(each, padding=200_000) for each in range(200)))
    configs = {RESTORE_SOURCE: "1/here", "local.retention.bytes": "-2", "internal.segment.bytes": "1000000"}
    with tiered(3, {"kbroker.bucket.interval.ms": "60000"}, configs) as sim:
        sim[0].disk.capacity = sim[0].disk.used() + 20_000_000

        sim.wait(copied(Target(sim), backup.bucket, [entry]))

        opened(sim)
        assert [] == sim[0].lines("log directory full")
        assert list(range(200)) == [int(each) for each in sim.wait(sim.client.values("t"))]


@pytest.mark.slow
def test_batches_wait_for_a_seal_while_a_followers_disk_is_full_but_not_for_an_open_transaction():
    with tiered(3, {"kbroker.bucket.interval.ms": "3600000"}, {RESTORE_SOURCE: "1/here"}) as sim:
        survey = sim[0].node.services.disk_retention.survey
        space = survey.space()
        survey.space = lambda: replace(space, free_bytes=space.total_bytes // 10)
        large = [batch_at(each, padding=400) for each in (1, 2, 3)]
        for batch in in_transaction(0, 1), *large, marker_at(4, 1, COMMIT):
            send(sim, batch, end_offset=6)

        with pytest.raises(KafkaError, match="disk of broker 0") as refused:
            send(sim, batch_at(5), end_offset=6)

        assert ErrorCode.THROTTLING_QUOTA_EXCEEDED is refused.value.code
        sim.until(lambda: archive_of(sim).end)
        sim.run(1)
        assert 6 == send(sim, batch_at(5), end_offset=6).end_offset


@pytest.mark.slow
def test_a_copys_start_follows_its_source_within_the_archive_and_beyond_it():
    with tiered(3, configs=FOLLOWING | {"retention.ms": "1"}) as sim:
        send(sim, batch_at(0, 3), end_offset=3)
        await_empty_log(sim)
        send(sim, batch_at(3), start_offset=2, end_offset=4, reached_offset=3)
        await_empty_log(sim)
        assert [b"2", b"3"] == archived(sim)

        send(sim, batch_at(9), start_offset=9, end_offset=10, reached_offset=4)

        await_empty_log(sim)
        assert (9, [b"9"]) == (archive_of(sim).start, archived(sim))


def test_a_log_follows_a_start_that_was_committed_for_an_abandoned_request():
    with tiered(configs=FOLLOWING) as sim:
        trim = Trim(*archive_of(sim).key, partition_of(sim).leader_epoch, 9)
        sim.propose(sim[0], c.TrimArchives([trim]))

        assert 9 == send(sim).end_offset


def saved_topic(sim):
    sim.run(0.5)
    point, bucket = saved(sim).point, MemoryBucket()
    bucket.objects.update(sim.store.objects)
    topic = topic_in(point, state_of(point), "t")
    return bucket, topic.entries, topic.archives


@pytest.mark.slow
@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("later", [0, 7], ids=["at the archive's end", "within the archive"])
def test_a_sealed_transaction_keeps_its_outcome_although_an_election_has_lost_its_marker(commit, later):
    with two_replicas() as sim:
        producer = Scene(sim).producer()
        for value in numbered(7, 2):
            sim.wait(producer.send("t", 0, value))
        sim.wait(producer.end(commit=commit))
        offloaded(sim)
        elect_uncleanly(sim, sim[3], sim[4])
        sim.wait(producer.send("t", 0, b"next"))
        sim.wait(producer.end(commit=not commit))
        if later:  # else the gap stays unsealed, with the marker that was written anew
            offloaded(sim, *numbered(later))
        expected = (numbered(6) if commit else [*numbered(2), b"next"]) + numbered(later)
        assert expected == Scene(sim).committed()
        backup = saved_topic(sim)
    with tiered(configs=RESTORING) as sim:
        sim.wait(copied(Target(sim), *backup))
        opened(sim)

        assert expected == Scene(sim).committed()


@pytest.mark.parametrize("later", [0, 7], ids=["at the archive's end", "within the archive"])
def test_an_aborted_transaction_across_a_seal_keeps_its_records_under_one_leader(later):
    with tiered() as sim:
        producer = Scene(sim).producer()
        for value in numbered(4):
            sim.wait(producer.send("t", 0, value))
        sim.wait(producer.end(commit=False))
        offloaded(sim)
        offloaded(sim, *numbered(later))
        backup = saved_topic(sim)
    with tiered(configs=RESTORING) as sim:
        sim.wait(copied(Target(sim), *backup))
        opened(sim)

        assert numbered(later) == Scene(sim).committed()
        assert numbered(4) == sim.wait(sim.client.values("t"))[:4]

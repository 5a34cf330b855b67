"""A disk that fills offloads the sealed segments of tiered topics, with no other config than the switch (rule T20)."""

from contextlib import contextmanager, suppress

import pytest

from kbroker.bucket.layout import PartitionEntry
from kbroker.bucket.uploader import PartitionUploader
from kbroker.config.topic_state import MIRROR_SOURCE, RESTORE_SOURCE
from kbroker.cooperative import sleep
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import DescribeRefusalsRequest, RestoreRecordsRequest
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.replication import record_deletion
from kbroker.retention import deletions
from kbroker.storage.expiry import Cause
from tests.sim.backups import ask
from tests.sim.cluster import SimCluster
from tests.sim.replicated import create, refusal, replica, stored, until_in_sync
from tests.sim.tiered import archive_of, archived
from tests.sim.world.bucket import URL
from tests.support.long import long_except

pytestmark = pytest.mark.slow

VALUE = bytes(200_000)
ROOM_BYTES = 100 * len(VALUE)
SEGMENTS = {"internal.segment.bytes": "250000"}  # of one record
SHARE = {"kbroker.retention.disk.percent": "50", "kbroker.retention.disk.min.age.ms": "0"}


@contextmanager
def small_disks(size=1, small=(0,), partitions=1, options=None, **config):
    """Yield a cluster whose broker 0 leads the tiered topic "t". The `small` disks hold a hundred records."""
    options = {"kbroker.bucket.url": URL} | (options or {})
    with SimCluster(size, voters=size if size > 1 else 0, options=options) as sim:
        for broker in sim.brokers:
            broker.disk.capacity = ROOM_BYTES if broker.id in small else 1 << 40
        sim.start()
        create(sim, range(size), partitions, remote_storage_enable="true", **config)
        yield sim
        assert not [line.text for line in sim.log.lines if "Traceback" in line.text]


def load(sim, count, partitions=1, topic="t"):
    """Write a twentieth of a small disk in each second."""
    for number in range(count):
        sim.wait(sim.client.produce(topic, number % partitions, VALUE))
        sim.run(0.2)


def fill(sim, broker):
    with suppress(KafkaError):
        for _ in range(150):
            load(sim, 1)
    assert broker.lines("log directory full")


def percent_used(broker):
    return 100 * broker.disk.used() / broker.disk.capacity


def refusals_of(sim, broker):
    return sim.wait(sim.client.ask(broker, DescribeRefusalsRequest()))


def kept_records(sim):
    log = replica(sim[0]).log
    return len(archived(sim)[: log.start] + stored(sim[0]))


@pytest.mark.parametrize(
    "size, small, partitions, config",
    [
        (1, [0], 1, {}),
        (1, [0], 1, {"segment_bytes": 1 << 30}),
        (1, [0], 200, {}),
        (3, [2], 1, {}),
        (3, [0, 1, 2], 10, {}),
    ],
)
def test_a_small_disk_takes_twice_its_size_within_one_backup_interval(size, small, partitions, config):
    with small_disks(size, small, partitions, **config) as sim:
        load(sim, 200, partitions)
        sim.run(3)

        assert not any(each.lines("log directory full") for each in sim.brokers)
        assert all(50 < percent_used(sim[each]) <= 80 for each in small)
        assert (0, 200 // partitions) == (replica(sim[0]).start, kept_records(sim))


def test_a_disk_above_its_share_keeps_records_whose_chunks_are_lost_until_they_are_sealed_anew():
    with small_disks(**SEGMENTS) as sim:
        load(sim, 30)
        ask(sim)
        for name in [name for name in sim.store.objects if name.endswith(".chunk")]:
            del sim.store.objects[name]

        load(sim, 55)
        sim.until(lambda: replica(sim[0]).log.start > 0)

        assert 85 == kept_records(sim)


def test_a_disk_above_its_share_offloads_while_the_bucket_hangs():
    with small_disks(**SEGMENTS) as sim:
        load(sim, 60)
        ask(sim)
        gate = sim[0].threads.pools["archive-checks"].work
        gate.hold()

        load(sim, 60)

        assert (True, []) == (replica(sim[0]).log.start > 30, sim[0].lines("log directory full"))
        gate.release()


def test_a_disk_with_room_asks_for_no_backup_and_keeps_its_segments():
    with small_disks(small=[], **SEGMENTS) as sim:
        sim.run(3)
        requests = len(sim.store.requests)
        load(sim, 20)
        assert requests == len(sim.store.requests)

        sim.run(70)

        assert (19, 0) == (archive_of(sim).end, replica(sim[0]).log.start)


@pytest.mark.parametrize("size, small", long_except([(1, [0]), (3, [2]), (3, [0, 1, 2])], (1, [0]), (3, [2])))
def test_a_disk_fills_while_the_bucket_is_down_and_frees_itself_afterwards(size, small):
    with small_disks(size, small) as sim:
        sim.store.faults["down"] = 1
        fill(sim, sim[small[-1]])
        sim.run(20)
        assert (0, 1) == (replica(sim[0]).log.start, len(sim[small[-1]].lines("disk cannot offload")))

        sim.store.faults.clear()
        sim.until(lambda: all(percent_used(each) <= 80 for each in sim.brokers), 90)
        until_in_sync(sim, range(size))
        sim.run(5)
        load(sim, 100)

        assert replica(sim[0]).log.end == kept_records(sim)


def test_a_disk_without_a_free_byte_rolls_and_offloads_its_only_segment():
    with small_disks(small=[]) as sim:
        load(sim, 50)
        sim[0].disk.capacity = sim[0].disk.used()

        sim.until(lambda: percent_used(sim[0]) < 80, 30)

        assert 50 == len(archived(sim))


def test_a_full_disk_asks_a_bucket_that_is_down_about_once_a_minute():
    with small_disks() as sim:
        sim.store.faults["down"] = 1
        fill(sim, sim[0])
        sim.run(120)
        hits = sim.store.hits

        sim.run(120)

        assert 1 <= sim.store.hits - hits <= 4
        assert ErrorCode.KAFKA_STORAGE_ERROR == refusal(sim, sim.client.produce("t", 0, VALUE))


@pytest.mark.parametrize("options", [{}, SHARE])
def test_no_topic_loses_records_for_a_tiered_one_even_while_the_bucket_is_down(options):
    with small_disks(options=options) as sim:
        sim.wait(sim.client.create_topic("plain", replicas=[[0]], config=SEGMENTS))
        load(sim, 20, topic="plain")
        load(sim, 100)
        sim.store.faults["down"] = 1
        load(sim, 30)
        sim.run(60)

        assert (0, 130) == (sim[0].node.partitions.get("plain", 0).start, kept_records(sim))
        assert bool(options) == ("until they are uploaded" in refusals_of(sim, sim[0]).above_share)


def test_the_share_deletes_untiered_records_that_exceed_it_alone_and_trims_no_archive():
    with small_disks(small=[], options=SHARE, **SEGMENTS) as sim:
        sim.wait(sim.client.create_topic("plain", replicas=[[0]], config=SEGMENTS))
        load(sim, 10)
        load(sim, 10, topic="plain")
        sim.run(70)

        sim[0].disk.capacity = 2 * int(sim[0].disk.used() - 12.5 * len(VALUE))
        sim.run(60)

        assert 3 == sim[0].node.partitions.get("plain", 0).start
        assert (0, 9, 10) == (replica(sim[0]).start, replica(sim[0]).log.start, kept_records(sim))


def test_a_leader_offloads_no_unsealed_record_whatever_it_is_asked():
    with small_disks(small=[], **SEGMENTS) as sim:
        load(sim, 5)
        sim.run(70)
        partition, responses = replica(sim[0]), []
        address = "t", partition.topic_id, 0, partition.leader_epoch
        calls = sim[0].node.services.disk_retention._deletions._calls

        calls.call(0, deletions.DELETE_OLDEST, (0, [deletions.Deletion(*address, 5, 0)]), responses.append)
        calls.call(0, deletions.OFFLOAD, (0, [deletions.Offload(*address, start=5)]), responses.append)
        sim.run(1)

        assert ([[False], [True]], 0, 4) == (responses, partition.start, partition.log.start)


@pytest.mark.parametrize(
    "mark, source", [(RESTORE_SOURCE, "1/here"), (MIRROR_SOURCE, "following cluster topic")]
)
def test_a_topic_that_is_restored_or_mirrored_is_offloaded_too(mark, source):
    with small_disks(**{mark: source}) as sim:
        target = {
            "topic": "t",
            "topic_id": sim[0].state.topics["t"].id.bytes,
            "source": source,
        }
        offset, deadline = 0, sim.now + 55
        while offset < 150 and sim.now < deadline:
            batch = bytearray(build_batch([record(VALUE, timestamp=sim.client.now_ms)]))
            RecordBatch(memoryview(batch)).stamp(offset, 0)
            request = RestoreRecordsRequest(
                **target, reached_offset=offset, end_offset=offset + 1, records=bytes(batch)
            )
            offset += not sim.wait(sim.client.ask(sim[0], request)).error_code
            sim.run(0.2)

        assert (150, []) == (kept_records(sim), sim[0].lines("log directory full"))


def test_a_repair_gets_room_for_its_second_copy():
    with small_disks(3, [2]) as sim:
        load(sim, 80)
        sim.run(3)
        replicator, last = sim[2].node.partitions.replicator, replica(sim[2]).log.segments[-1]
        sim[2].flip_bit(f"t-0/{last.base:020}.log", 100)

        sim[2].process.inside(lambda: replicator.check(replica(sim[2])))

        sim.until(lambda: replicator.counters.repairs, 30)


@pytest.mark.parametrize("is_uploaded_anew", [False, True])
def test_an_offload_of_all_uploaded_records_during_a_backup_leaves_its_point_whole(
    monkeypatch, is_uploaded_anew
):
    with small_disks(small=[]) as sim:
        load(sim, 3)
        partition, upload = replica(sim[0]), PartitionUploader.run
        sim[0].process.inside(partition.log.roll)
        ask(sim)
        load(sim, 1)

        def upload_after_offload(self, entries):
            record_deletion.delete_local(partition, 3, lambda start, error: None, 0, Cause.DISK_USAGE)
            yield sleep(self._clock, 1)
            if is_uploaded_anew:
                entries = [PartitionEntry(*each.key) for each in entries]
            return (yield from upload(self, entries))

        monkeypatch.setattr(PartitionUploader, "run", upload_after_offload)
        ask(sim)

        assert (3, []) == (partition.log.start, sim[0].lines("no whole restore point"))


def test_sealed_segments_count_as_room_for_new_replicas():
    with small_disks() as sim:
        load(sim, 100)

        assert percent_used(sim[0]) > 70
        assert refusals_of(sim, sim[0]).room_bytes > ROOM_BYTES // 2

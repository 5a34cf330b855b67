"""A Fetch waits for `min_bytes` only while waiting can add bytes. The clock stands still, so each wait is seen."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from kbroker import is_compiled
from kbroker.errors import ErrorCode
from kbroker.net.responses import Slot
from kbroker.protocol.messages import OWN_SOFTWARE
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import RecordBatch, bare_header, build_batch, record, split_batches
from kbroker.replication.append_waiters import WRITTEN
from kbroker.replication.partition import Partition
from kbroker.server.call import Call
from kbroker.server.fetch_sessions import FINAL_EPOCH, INITIAL_EPOCH, FetchSessions
from kbroker.server.handlers.fetch import READ_COMMITTED, handle_fetch
from kbroker.storage import sifting
from kbroker.storage.derived.transactions import Skipped
from kbroker.storage.segments.scan import Damaged
from kbroker.storage.segments.segment import RECENT_BATCHES
from tests.support.in_memory_broker import CALLER, NODE, FakeConnection, InMemoryBroker
from tests.support.storage import region_bytes
from tests.support.transactions import Writer

BATCH = bytes(build_batch([record(b"v" * 900, key=b"k")]))
SIZE = len(BATCH)
MUCH = 1 << 20


class Consumer:
    """Reads the topic "t" from its start."""

    def __init__(self, house, *, with_session):
        self.house = house
        self.offsets = [0, 0]
        self.software = ""
        self.session = {"session_epoch": INITIAL_EPOCH if with_session else FINAL_EPOCH}

    def fetch(self, partition_max_bytes=MUCH, min_bytes=MUCH, **fields):
        """Send a Fetch, and return `received`."""
        asked = [
            FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=partition_max_bytes)
            for index, offset in enumerate(self.offsets)
        ]
        topics = [FetchTopic(topic="t", partitions=asked)]
        request = FetchRequest(max_wait_ms=500, min_bytes=min_bytes, topics=topics, **self.session, **fields)
        call = Call(12, SimpleNamespace(**CALLER | {"software": (self.software, "")}), FakeConnection())
        self.response = self.house.begin(handle_fetch, call, request)
        return self.received()

    def received(self):
        """Return the next offsets behind the last request's response; None while that request waits."""
        for _ in range(20):
            self.house.step()
        response = self.response.response if isinstance(self.response, Slot) else self.response
        if response is None:
            return None
        if response.session_id:
            self.session = {
                "session_id": response.session_id,
                "session_epoch": self.session["session_epoch"] + 1,
            }
        self.parts = [each for topic in response.responses for each in topic.partitions]
        for each in self.parts:
            if each.records:
                data = each.records if isinstance(each.records, bytes) else region_bytes(each.records)
                last = split_batches(memoryview(data))[-1]
                self.offsets[each.partition_index] = last.next_offset
        return list(self.offsets)


@pytest.fixture
def house():
    house = InMemoryBroker()
    house.services = replace(
        house.services, sessions=FetchSessions(10, clock=house.clock, random=house.random)
    )
    return house


@pytest.fixture(params=["without a session", "with a session", "in slices"])
def consumer(request, house, monkeypatch):
    if request.param == "in slices":
        monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    return Consumer(house, with_session=request.param != "without a session")


def append(house, batches, partition=0):
    for _ in range(batches):
        house.partitions.get("t", partition).append(memoryview(bytearray(BATCH)), WRITTEN)
        house.broker.settle()


@pytest.mark.parametrize("limit", ["partition_max_bytes", "max_bytes"])
@pytest.mark.parametrize("min_bytes", [10 * SIZE + 1, MUCH])
def test_a_backlog_is_read_without_a_wait_until_its_rest_fits_one_response(house, consumer, limit, min_bytes):
    batches = 2 * RECENT_BATCHES + 30
    house.create("t", 2)
    append(house, batches)

    assert not all(consumer.fetch(min_bytes=min_bytes, **{limit: 10 * SIZE + 1}) for _ in range(batches))
    assert consumer.offsets[0] >= batches - 10


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_only_a_fetch_in_the_newest_segment_waits(house, consumer, policy):
    house.create("t", 2, configs={"internal.segment.bytes": str(3 * SIZE), "cleanup.policy": policy})
    append(house, 8)

    assert [[3, 0], [6, 0], None] == [consumer.fetch() for _ in range(3)]

    append(house, 2)
    assert [9, 0] == consumer.received()


def test_a_waiting_fetch_is_answered_when_a_new_batch_does_not_fit(house, consumer):
    house.create("t", 2)
    assert consumer.fetch(partition_max_bytes=2 * SIZE + 1) is None
    append(house, 2)
    assert consumer.received() is None

    append(house, 1)

    assert [2, 0] == consumer.received()


def test_a_fetch_does_not_wait_when_the_first_batch_of_a_further_partition_does_not_fit(house, consumer):
    house.create("t", 2)
    append(house, 1)
    append(house, 1, partition=1)

    assert [1, 0] == consumer.fetch(max_bytes=SIZE + 1)


def test_a_fetch_does_not_wait_with_a_batch_that_is_larger_than_its_limit(house, consumer):
    house.create("t", 2)
    append(house, 1)

    assert [[1, 0], None] == [consumer.fetch(partition_max_bytes=1) for _ in range(2)]


@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_a_waiting_fetch_reads_only_the_partition_that_has_moved_until_all_have_enough(
    house, consumer, monkeypatch
):
    house.create("t", 2)
    append(house, 2)
    assert consumer.fetch(min_bytes=6 * SIZE) is None
    reads, read = [], Partition.read
    monkeypatch.setattr(
        Partition, "read", lambda self, *args, **more: reads.append(self.tp) or read(self, *args, **more)
    )

    for _ in range(3):
        append(house, 1, partition=1)
        assert consumer.received() is None
    assert [1, 1, 1] == [tp.partition for tp in reads]

    append(house, 1)
    assert [3, 3] == consumer.received()


def test_records_behind_an_open_transaction_end_the_wait_only_when_it_is_decided(house, consumer):
    house.create("t", 2)
    append(house, 3)
    writer = Writer(house.partitions.get("t", 0).log)
    writer.send(1)
    append(house, 5)
    options = {"partition_max_bytes": 2 * SIZE + 1, "isolation_level": READ_COMMITTED}
    assert [[2, 0], None] == [consumer.fetch(**options) for _ in range(2)]

    writer.abort(1)
    house.broker.settle()

    assert [4, 0] == consumer.received()


def create_with_emptied(house, batches):
    """Create "t". Partition 0 has only batches that compaction has emptied."""
    house.create("t", 2, configs={"cleanup.policy": "compact"})
    log = house.get("t").log
    for offset in range(batches):
        emptied = RecordBatch(memoryview(bytearray(bare_header(RecordBatch(memoryview(BATCH))))))
        emptied.stamp(offset, 0)
        log.append_fetched(emptied)
    house.broker.settle()
    log.roll()
    house.broker.settle()


def test_an_emptied_last_batch_is_sent_to_an_unnamed_client_only_when_the_time_is_over(house, consumer):
    create_with_emptied(house, 1)
    assert consumer.fetch(min_bytes=1) is None

    house.clock.advance(500)

    assert [1, 0] == consumer.received()


def test_an_emptied_last_batch_is_sent_with_the_first_batch_of_another_partition(house, consumer):
    create_with_emptied(house, 1)
    assert consumer.fetch(min_bytes=1, partition_max_bytes=100) is None

    append(house, 1, partition=1)

    assert [1, 1] == consumer.received()


def test_a_read_that_is_repeated_next_to_an_emptied_last_batch_still_gets_a_large_batch(
    house, consumer, monkeypatch
):
    create_with_emptied(house, 1)
    append(house, 1, partition=1)
    house.register(NODE)  # after a new leader epoch, a read looks for emptied batches in the file
    cold = house.get("t", 1).log.segments[0].file
    read_into, misses = type(cold).read_into, []

    def miss_twice(self, view, at, *, wait=True):
        if self is cold and not wait and len(misses) < 2:
            misses.append(at)
            raise BlockingIOError
        return read_into(self, view, at)

    monkeypatch.setattr(type(cold), "read_into", miss_twice)

    assert [1, 1] == consumer.fetch(min_bytes=1, partition_max_bytes=100)
    assert 2 == len(misses)


def test_a_record_after_an_emptied_last_batch_ends_the_wait(house, consumer):
    create_with_emptied(house, 1)
    consumer.fetch(min_bytes=1)

    append(house, 1)

    assert [2, 0] == consumer.received()


def test_a_client_with_a_software_name_gets_an_emptied_last_batch_at_once(house, consumer):
    create_with_emptied(house, 1)
    consumer.software = "apache-kafka-java"

    assert [1, 0] == consumer.fetch()


def test_a_header_for_the_first_of_many_emptied_batches_is_sent_at_once(house, consumer):
    create_with_emptied(house, sifting.SKIPS_MAX + 1)

    assert [sifting.SKIPS_MAX, 0] == consumer.fetch(partition_max_bytes=1)


def fail_reads(house, *, damaged):
    """Create "t". read_committed cannot read partition 0, because a marker may be among its damaged batches."""
    house.create("t", 2)
    log = house.get("t").log
    writer = Writer(log)
    writer.send(1)
    writer.commit(1)
    house.broker.settle()
    log.transactions.note_damage((Skipped(0, 1, 2),), ())
    if damaged:
        log.damaged(Damaged(0, "its CRC is wrong"))


@pytest.mark.parametrize("software, error", [("", 0), (OWN_SOFTWARE, ErrorCode.KAFKA_STORAGE_ERROR)])
def test_a_storage_error_of_a_damaged_log_waits_and_reaches_only_our_own_client(
    house, consumer, software, error
):
    fail_reads(house, damaged=True)
    consumer.software = software
    append(house, 1, partition=1)
    assert consumer.fetch(min_bytes=2 * SIZE, isolation_level=READ_COMMITTED) is None

    append(house, 1, partition=1)

    assert [0, 2] == consumer.received()
    assert {0: error, 1: 0} == {each.partition_index: each.error_code for each in consumer.parts}


def test_a_storage_error_of_a_log_without_known_damage_is_sent_at_once(house, consumer):
    fail_reads(house, damaged=False)

    assert [0, 0] == consumer.fetch(isolation_level=READ_COMMITTED)
    assert ErrorCode.KAFKA_STORAGE_ERROR == consumer.parts[0].error_code


def test_another_error_of_a_damaged_log_is_sent_at_once(house, consumer):
    fail_reads(house, damaged=True)
    consumer.offsets[0] = 100

    assert [100, 0] == consumer.fetch()
    assert ErrorCode.OFFSET_OUT_OF_RANGE == consumer.parts[0].error_code


def test_a_session_lists_a_damaged_partition_only_when_its_offsets_change(house):
    def listed():
        consumer.fetch(isolation_level=READ_COMMITTED)
        house.clock.advance(500)
        consumer.received()
        return [(each.partition_index, each.high_watermark) for each in consumer.parts]

    fail_reads(house, damaged=True)
    consumer = Consumer(house, with_session=True)
    assert [[(0, 2), (1, 0)], []] == [listed(), listed()]

    append(house, 1)

    assert [(0, 3)] == listed()

"""A Fetch waits for `min_bytes` only while waiting can add bytes. The clock stands still, so each wait is seen."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kbroker import is_compiled
from kbroker.net.responses import Slot
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import build_batch, record, split_batches
from kbroker.replication.append_waiters import WRITTEN
from kbroker.replication.partition import Partition
from kbroker.server.fetch_sessions import FINAL_EPOCH, INITIAL_EPOCH, FetchSessions
from kbroker.server.handlers.fetch import READ_COMMITTED, handle_fetch
from kbroker.storage.segments.segment import RECENT_BATCHES
from tests.support.in_memory_broker import InMemoryBroker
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
        self.session = {"session_epoch": INITIAL_EPOCH if with_session else FINAL_EPOCH}

    def fetch(self, partition_max_bytes=MUCH, min_bytes=MUCH, **fields):
        """Send a Fetch, and return `received`."""
        asked = [
            FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=partition_max_bytes)
            for index, offset in enumerate(self.offsets)
        ]
        topics = [FetchTopic(topic="t", partitions=asked)]
        request = FetchRequest(max_wait_ms=500, min_bytes=min_bytes, topics=topics, **self.session, **fields)
        self.response = self.house.begin(handle_fetch, self.house.call(12), request)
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
        for each in response.responses[0].partitions:
            if each.records:
                last = split_batches(memoryview(region_bytes(each.records)))[-1]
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

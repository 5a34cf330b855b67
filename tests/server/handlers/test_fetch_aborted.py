"""A Fetch response names a bounded number of aborted transactions. The clock stands still, so each wait is seen."""

from __future__ import annotations

import random
from contextlib import nullcontext

import pytest

from kbroker.net.responses import Slot
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import split_batches
from kbroker.server import fetch_sessions
from kbroker.server.fetch_sessions import FINAL_EPOCH, INITIAL_EPOCH
from kbroker.server.handlers.fetch import READ_COMMITTED, handle_fetch
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.storage import region_bytes
from tests.support.transactions import Writer, committed, tiny_pages

PARTITIONS = range(3)
MUCH = 1 << 20


class Consumer:
    """Reads the topic "t" from its start, and always names its partitions in the same order."""

    def __init__(self, house, epoch=FINAL_EPOCH):
        self.house = house
        self.offsets = [0 for _ in PARTITIONS]
        self.shown = [[] for _ in PARTITIONS]  # offsets of the records that it takes for committed
        self.session_id, self.epoch = 0, epoch

    def fetch(self, isolation_level=READ_COMMITTED, **fields):
        """Send a Fetch, and return `received`."""
        asked = [
            FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=MUCH)
            for index, offset in enumerate(self.offsets)
        ]
        request = FetchRequest(
            isolation_level=isolation_level,
            session_id=self.session_id,
            session_epoch=self.epoch,
            topics=[FetchTopic(topic="t", partitions=asked)],
            **fields,
        )
        self.response = self.house.begin(handle_fetch, self.house.call(12), request)
        return self.received()

    def received(self):
        """Return the number of aborted transactions that the response names for each partition; None: it waits."""
        for _ in range(20):
            self.house.step()
        response = self.response.response if isinstance(self.response, Slot) else self.response
        if response is None:
            return None
        if response.session_id:
            self.session_id, self.epoch = response.session_id, self.epoch + 1
        counts = [0 for _ in PARTITIONS]
        for data in [each for topic in response.responses for each in topic.partitions if each.records]:
            batches = split_batches(memoryview(region_bytes(data.records)))
            aborted = [(each.producer_id, each.first_offset) for each in data.aborted_transactions or ()]
            self.shown[data.partition_index] += committed(batches, aborted)
            self.offsets[data.partition_index] = batches[-1].next_offset
            counts[data.partition_index] = len(aborted)
        return counts


@pytest.fixture(params=[nullcontext, tiny_pages], ids=["in memory", "in cold pages"])
def house(request, monkeypatch):
    monkeypatch.setattr(fetch_sessions, "ABORTED_MAX", 5)
    monkeypatch.setattr(fetch_sessions, "PARTITION_ABORTS_MIN", 1)
    with request.param():
        house = InMemoryBroker()
        house.create("t", len(PARTITIONS))
        yield house


def writer_of(house, index):
    partition = house.get("t", index)
    return Writer(partition.log, partition.leader_epoch)


def abort(house, *counts):
    """Abort so many transactions of one record in each partition."""
    for index, count in enumerate(counts):
        writer = writer_of(house, index)
        for _ in range(count):
            writer.send(1)
            writer.abort(1)
            house.broker.settle()


def test_without_a_session_every_partition_advances_in_every_response(house):
    abort(house, 8, 8, 8)
    consumer = Consumer(house)

    assert [[5, 1, 1], [3, 2, 1], [0, 5, 1], [0, 0, 5]] == [consumer.fetch() for _ in range(4)]
    assert [16, 16, 16] == consumer.offsets


def test_the_partitions_of_a_session_take_turns_at_the_large_share(house):
    abort(house, 15, 15, 15)
    consumer = Consumer(house, INITIAL_EPOCH)

    assert [[5, 1, 1], [1, 5, 1], [1, 1, 5], [5, 1, 1]] == [consumer.fetch() for _ in range(4)]


def test_a_partition_without_aborts_is_read_to_its_end_although_the_limit_is_reached(house):
    abort(house, 8)
    for _ in range(20):
        house.produce("t", b"a", partition=1)
    consumer = Consumer(house)

    assert ([5, 0, 0], [10, 20, 0]) == (consumer.fetch(), consumer.offsets)


def test_the_limit_does_not_apply_to_read_uncommitted(house):
    abort(house, 8, 8)
    consumer = Consumer(house)

    assert ([0, 0, 0], [16, 16, 0]) == (consumer.fetch(isolation_level=0), consumer.offsets)


@pytest.mark.parametrize("epoch", [FINAL_EPOCH, INITIAL_EPOCH], ids=["without a session", "with a session"])
def test_a_fetch_waits_for_min_bytes_only_until_the_limit_ends_its_records(house, epoch):
    abort(house, 8)
    consumer = Consumer(house, epoch)

    assert [[5, 0, 0], None] == [consumer.fetch(min_bytes=MUCH, max_wait_ms=500) for _ in range(2)]

    abort(house, 0, 4)  # too many only together with the three of the other partition
    assert 5 == sum(consumer.received())


def test_a_replay_of_overlapping_transactions_shows_exactly_the_committed_records(house):
    rng, producers = random.Random(1), range(4)
    expected = [[] for _ in PARTITIONS]
    for index in PARTITIONS:
        writer = writer_of(house, index)
        begun = {each: writer.send(each) for each in producers}
        for step, producer in enumerate([*rng.choices(producers, k=30), *producers]):
            if rng.random() < 0.7:
                writer.abort(producer)
            else:
                writer.commit(producer)
                expected[index].append(begun[producer])
            if step < 30:
                begun[producer] = writer.send(producer)
            house.broker.settle()
    consumer = Consumer(house)

    counts = [sum(consumer.fetch()) for _ in range(20)]

    assert [sorted(each) for each in expected] == consumer.shown
    assert 5 < max(counts) <= 5 + len(PARTITIONS) * len(producers)

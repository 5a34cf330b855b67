"""Searches by time share the loop and the threads, and end with the leadership."""

import pytest

from kbroker.cooperative import SLICE
from kbroker.errors import ErrorCode
from kbroker.protocol import compression
from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.records import build_batch, record
from kbroker.replication import time_search
from kbroker.replication.append_waiters import WRITTEN
from kbroker.replication.time_search import SEARCHES_MAX
from kbroker.server.handlers.list_offsets import SEARCH_ITEMS, handle_list_offsets
from kbroker.storage.segments import lookup
from tests.support.in_memory_broker import InMemoryBroker

PARTITIONS = 10
LARGE = build_batch([record(bytes(300_000), timestamp=5)])


@pytest.fixture
def house():
    house = InMemoryBroker()
    house.create("t", PARTITIONS)
    return house


def fill(house, batch):
    partitions = [house.partitions.get("t", index) for index in range(PARTITIONS)]
    for partition in partitions:
        partition.append(memoryview(bytearray(batch)), WRITTEN)
    house.broker.settle()
    return partitions


@pytest.mark.slow
@pytest.mark.parametrize("timestamp", [9_999, -3])
def test_list_offsets_passes_the_records_of_few_large_batches_in_one_turn(house, monkeypatch, timestamp):
    fill(house, build_batch([record(b"x", timestamp=time) for time in range(10_000)], codec=compression.LZ4))
    skip_older, walked = lookup.skip_older, [0]

    def counting(records, position, count, time_min):
        walked[-1] += count
        return skip_older(records, position, count, time_min)

    monkeypatch.setattr(lookup, "skip_older", counting)
    asked = [ListOffsetsPartition(partition_index=index, timestamp=timestamp) for index in range(PARTITIONS)]
    request = ListOffsetsRequest(topics=[ListOffsetsTopic(name="t", partitions=asked)])

    slot = house.begin(handle_list_offsets, house.call(11), request)
    while slot.response is None and len(walked) < 1000:
        walked.append(0)
        house.step()

    assert [9_999] * PARTITIONS == [each.offset for each in slot.response.topics[0].partitions]
    assert max(walked) <= 20_000 < sum(walked)


def test_only_some_searches_hold_a_large_batch_at_a_time(house):
    outcomes = []
    for partition in fill(house, LARGE):
        house.partitions.searches.find(partition, 0, 1, lambda *outcome: outcomes.append(outcome))

    assert SEARCHES_MAX == len(house.broker.threads.waiting)
    for _ in range(5 * PARTITIONS):
        house.step()
    assert [((0, 5, 0), None)] * PARTITIONS == outcomes


def test_searches_that_are_asked_for_in_one_turn_begin_one_after_the_other(house):
    found = []
    for partition in fill(house, build_batch([record(b"x", timestamp=5)])):
        house.partitions.searches.find_in_turn(partition, 0, 1, lambda result, _: found.append(result))

    assert 1 == len(found)
    for _ in range(5 * PARTITIONS):
        house.step()
    assert [(0, 5, 0)] * PARTITIONS == found


def test_a_search_ends_with_an_error_if_the_leader_epoch_has_changed_during_its_pause(house):
    partition, errors = fill(house, LARGE)[0], []
    house.partitions.searches.find(partition, 0, 1, lambda _, error: errors.append(error.code))

    partition.lead(1, partition.leader_epoch + 2)
    house.step()

    assert [ErrorCode.NOT_LEADER_OR_FOLLOWER] == errors


def begin_list_offsets(house, partitions=PARTITIONS):
    asked = [ListOffsetsPartition(partition_index=index, timestamp=0) for index in range(partitions)]
    request = ListOffsetsRequest(topics=[ListOffsetsTopic(name="t", partitions=asked)])
    return house.begin(handle_list_offsets, house.call(11), request)


def test_list_offsets_starts_no_job_or_timer_for_an_untiered_partition(house, monkeypatch):
    fill(house, build_batch([record(b"x", timestamp=5)]))
    timers = len(house.clock.timers)
    monkeypatch.delattr(time_search, "Job")

    response = begin_list_offsets(house)

    assert [(0, 5)] * PARTITIONS == [(each.offset, each.timestamp) for each in response.topics[0].partitions]
    assert timers == len(house.clock.timers)


def test_list_offsets_pauses_between_many_short_searches():
    house, count = InMemoryBroker(), SLICE // SEARCH_ITEMS + 1
    house.create("t", count)
    for index in range(count):
        house.produce("t", b"x", partition=index)

    assert begin_list_offsets(house, count).response is None


def test_a_search_pauses_between_batches_that_are_not_small(house):
    fill(house, build_batch([record(bytes(lookup.LOOP_BYTES_MAX // 2), timestamp=5)]))

    assert begin_list_offsets(house).response is None
    assert [] == house.broker.threads.waiting


async def test_list_offsets_reads_large_batches_in_a_thread_and_fails_only_the_partition_that_moved(house):
    first = fill(house, LARGE)[0]
    slot = begin_list_offsets(house)
    assert (None, 1) == (slot.response, len(house.broker.threads.waiting))

    first.lead(1, first.leader_epoch + 2)

    partitions = (await house.finished(slot)).topics[0].partitions
    expected = [(ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)] + [(ErrorCode.NONE, 0)] * (PARTITIONS - 1)
    assert expected == [(each.error_code, each.offset) for each in partitions]

"""The choice between the brokers' copies of a partition, and the switch to another copy."""

from uuid import UUID

import pytest

from kbroker.client.errors import Unreachable
from kbroker.client.trash.entries import _part
from kbroker.client.trash.reading import Lost, SourceFailed, TrashReader
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.trash import ReadTrashResponse, TrashPartition

DOWN = Unreachable("it is down")


class Brokers:
    """Each broker returns one offset at a time, unless `faults` has a response or an error for that broker and offset."""

    def __init__(self, faults):
        self.faults, self.asked = faults, []

    def backoff(self, seconds):
        pauses = iter([True, False])

        async def pause():
            return next(pauses)

        return pause

    async def send(self, request, node, **options):
        self.asked.append((node, request.offset, request.position))
        if isinstance(fault := self.faults.get((node, request.offset)), Exception):
            raise fault
        records = memoryview(b"%d" % node)
        return fault or ReadTrashResponse(records=records, next_offset=request.offset + 1, next_position=7)


def damaged(next_offset=0):
    return ReadTrashResponse(error_code=ErrorCode.INVALID_RECORD, next_offset=next_offset)


def part(*ends, in_sync=(0, 1), **fields):
    """Return a partition that broker 0 leads, with one copy for each end offset. A field has a value for each copy."""
    told = {
        node: TrashPartition(has_copy=True, end=end, **{name: each[node] for name, each in fields.items()})
        for node, end in enumerate(ends)
    }
    return _part(TrashPartition(leader=0, replicas=[0, 1, 2], in_sync=list(in_sync)), told)


async def read(reader, found):
    """Return the broker that has supplied each offset, or the lost range."""
    pieces = reader.pieces(0, found, found.start)
    return [each[:2] if isinstance(each, Lost) else int(each.records) async for each in pieces]


@pytest.mark.parametrize(
    ("ends", "faults", "expected"),
    [
        ((3, 3, 3), {}, [0, 0, 0]),
        ((0, 3, 2), {}, [1, 1, 1]),
        ((3, 3), {(0, 1): DOWN}, [0, 1, 1]),
        ((3, 3), {(0, 1): damaged()}, [0, 1, 1]),
        ((3, 3), {(0, 1): ReadTrashResponse(error_code=ErrorCode.INVALID_REQUEST)}, [0, 1, 1]),
        ((3, 3), {(0, 1): ReadTrashResponse(next_offset=1)}, [0, 1, 1]),
        ((3, 3), {(0, 0): damaged(1), (1, 1): damaged()}, [1, 0, 0]),
        ((3, 3, 2), {(0, 1): damaged(2), (1, 1): damaged(2)}, [0, 2, 0]),
        ((4, 4), {(0, 1): damaged(3), (1, 1): damaged(2)}, [0, (1, 2), 1, 0]),
        ((3, 2), {(0, 2): damaged()}, [0, 0, (2, 3)]),
        ((3, 2), {(0, 1): DOWN}, [0, 1]),  # the leader's last record was not committed
    ],
)
async def test_each_offset_comes_from_the_best_copy_that_has_it(ends, faults, expected):
    assert expected == await read(TrashReader(Brokers(faults), UUID(int=1)), part(*ends))


@pytest.mark.parametrize(
    ("found", "faults"),
    [
        (part(3), {(0, 1): DOWN}),
        (part(3, 3), {(0, 1): DOWN, (1, 1): damaged()}),
        (part(3, 0), {(0, 1): DOWN}),
        (part(3, 1, in_sync=[0]), {(0, 1): DOWN}),
    ],
)
async def test_records_of_a_failed_broker_are_never_reported_as_lost(found, faults):
    with pytest.raises(SourceFailed, match="offset 1 of partition 0 cannot be read from broker 0"):
        await read(TrashReader(Brokers(faults), UUID(int=1)), found)


async def test_a_switch_forgets_the_position_and_later_partitions_skip_the_failed_broker():
    reader = TrashReader(brokers := Brokers({(0, 1): DOWN}), UUID(int=1))

    await read(reader, part(3, 3))
    await read(reader, part(1, 1))

    assert [(0, 0, 0), (0, 1, 7), (1, 1, 0), (1, 2, 7), (1, 0, 0)] == brokers.asked


async def test_a_denial_is_not_a_failure_of_one_copy():
    denied = ReadTrashResponse(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED)

    with pytest.raises(KafkaError):
        await read(TrashReader(Brokers({(0, 0): denied}), UUID(int=1)), part(3, 3))


def test_a_partition_starts_where_records_were_deleted_early_and_otherwise_at_the_newest_log_start():
    lagging = part(9, 9, start=(5, 3), deleted_end=(5, 3))
    early = part(9, 9, start=(5, 2), first=(5, 4), deleted_end=(5, 5))

    assert (5, 5, 5) == (lagging.start, lagging.first, lagging.log_start)
    assert (2, 4, 5) == (early.start, early.first, early.log_start)


@pytest.mark.parametrize(
    "ends, outdated, in_sync, expected",
    [
        ((3,), (True,), [0, 1], []),
        ((3,), (False,), [0, 1], [0]),
        ((3,), (True,), [0], [0]),
        ((3, 3), (True, False), [0, 2], []),
        ((3, 3), (True, True), [0, 1, 2], [0, 1]),
        ((3, 9), (True, True), [0, 1], [1]),
        ((3, 9), (False, True), [0, 1], [1, 0]),
    ],
)
def test_a_copy_that_may_be_outdated_is_in_sync_only_if_another_confirms_its_end(
    ends, outdated, in_sync, expected
):
    copies = part(*ends, in_sync=in_sync, may_be_outdated=outdated).copies

    assert expected == [each.broker for each in copies if each.is_in_sync]


def test_only_an_in_sync_copy_knows_the_end_and_only_an_old_replica_knows_the_start():
    assert (True, False) == (part(3).has_end, part(3, in_sync=[1]).has_end)
    assert [True, False] == [
        part(9, 9, start=(5, 5), is_unsure=(True, each)).is_unsure for each in (True, False)
    ]

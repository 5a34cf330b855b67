"""Reads and purges the trash of simulated brokers, one broker at a time."""

from __future__ import annotations

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.trash import (
    DescribeTrashRequest,
    PurgedTopic,
    PurgeTrashRequest,
    ReadTrashRequest,
    TrashEntry,
)
from tests.sim.client import records_in

DAY_MS = 24 * 3600 * 1000


def ask(sim, broker, request):
    sim.client.disconnect()  # the broker may have restarted
    return sim.wait(sim.client.ask(broker, request, 0))


def entries(sim, broker, *names, with_existing=False) -> list[TrashEntry]:
    """Return a broker's entries, once no replica is arriving."""
    for _ in range(100):
        response = ask(sim, broker, DescribeTrashRequest(topics=list(names), with_existing=with_existing))
        assert ErrorCode.NONE == response.error_code
        if not response.is_busy:
            return response.entries
        sim.run(0.1)
    raise AssertionError("the trash stays busy")


def kept(sim, broker, name="t") -> list[dict[int, bytes] | None]:
    """Return a broker's copy of each partition of a deleted topic as values by offset, or None if it has no copy."""
    (entry,) = entries(sim, broker, name)
    return [values_of(sim, broker, entry, index) for index in range(len(entry.partitions))]


def values_of(sim, broker, entry, index) -> dict[int, bytes] | None:
    part, values = entry.partitions[index], {}
    offset, position = part.first, 0
    while offset < part.end:
        response = read(sim, broker, entry, index, offset, position)
        assert ErrorCode.NONE == response.error_code, response.error_message
        values |= {each.offset: bytes(each.value) for each in records_in(response.records, offset)}
        offset, position = response.next_offset, response.next_position
    return values if part.has_copy else None


def read(sim, broker, entry, index, offset, position=0):
    request = ReadTrashRequest(topic_id=entry.topic_id, partition=index, offset=offset, position=position)
    return ask(sim, broker, request)


def purge(sim, broker, entry) -> None:
    response = ask(sim, broker, PurgeTrashRequest(topics=[PurgedTopic(topic_id=entry.topic_id)]))
    assert [ErrorCode.NONE] == [each.error_code for each in response.topics]


def files_with(broker, value: bytes) -> list[str]:
    """Return the segment files that contain `value`, wherever they are."""
    return [name for name in broker.files("*.log") if value in broker.read(name)]

"""The snapshot of very many producers is encoded ahead, and equals one that is encoded at once."""

from __future__ import annotations

import random

import pytest

from kbroker.storage.derived.producers import ENCODED_AT_ONCE_MAX, ENTRIES_PER_STEP, ProducerStates
from tests.support.memory_disk import MemoryDisk

MANY = 2 * ENCODED_AT_ONCE_MAX


def many() -> ProducerStates:
    """Each producer's timestamp is its id, and its offset the id of a later one in its bucket."""
    states = ProducerStates()
    for producer_id in range(MANY):
        states.note_batch(producer_id, 0, 0, producer_id + 4093, 0, producer_id, 0)
    states.mark_written()
    return states


def reloaded(states: ProducerStates) -> ProducerStates:
    disk = MemoryDisk()
    states.write_to(disk.open("/snapshot", create=True))
    return ProducerStates.decode(disk.read("/snapshot"))


def test_a_snapshot_of_many_producers_has_at_most_one_step_left_to_encode():
    states = many()

    assert len(states._ahead.outdated) <= ENTRIES_PER_STEP
    assert set() == reloaded(states)._ahead.outdated


@pytest.mark.parametrize("restarts", [False, True])
def test_a_snapshot_follows_batches_markers_failed_writes_and_expiry(restarts):
    states, chance = reloaded(many()) if restarts else many(), random.Random(0)

    for end_write, expired in (
        (states.take_back, 500),
        (states.mark_written, 1000),
        (states.take_back, MANY),
    ):
        for offset in range(2 * ENTRIES_PER_STEP):
            states.note_batch(chance.randrange(2 * MANY), 1, 0, offset, 3, MANY, offset % 2)
            states.took_marker(chance.randrange(MANY), 2, MANY, 5)
        end_write()
        states.expire(expired)

        assert ProducerStates.decode(states.encode()).producers == reloaded(states).producers

"""`RecordCount`, against a topic in memory."""

from __future__ import annotations

import random

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing.isolation import first_offset
from kbroker.testing.record import Record, in_partition
from kbroker.testing.record_count import RecordCount


class Topic:
    """Each partition is a list with a record for each offset, or None for a marker or a removed record."""

    def __init__(self):
        self.id, self.logs, self.records_read = "0", [[], []], 0

    def append(self, index, *, is_record=True):
        log = self.logs[index]
        log.append(Record(len(log), 0, None, self.id.encode(), ()) if is_record else None)

    def ends(self):
        return self.id, [len(log) for log in self.logs]

    def read(self, since):
        found = []
        for index, log in enumerate(self.logs):
            found += in_partition(index, filter(None, log[first_offset(since, self.id, index) :]))
        self.records_read += len(found)
        return found


@pytest.mark.parametrize("seed", range(20))
def test_every_check_agrees_with_a_complete_read(seed):
    topic, chance = Topic(), random.Random(seed)
    topic.append(0)
    since = topic.ends()
    count = RecordCount(topic.read, since, 8)

    while not count.has_enough(topic.ends):
        assert len(topic.read(since)) < 8
        roll, index = chance.random(), chance.randrange(len(topic.logs))
        if roll < 0.03:
            topic.id, topic.logs = f"{roll}", [[]]
            for _ in range(chance.randrange(12)):
                topic.append(0)
        elif roll < 0.06:
            topic.logs.append([])
        elif roll < 0.3 and topic.logs[index]:
            topic.logs[index][chance.randrange(len(topic.logs[index]))] = None
        else:
            topic.append(index, is_record=roll < 0.7)

    assert len(count.found) >= 8
    assert topic.read(since) == count.found


def test_the_work_is_linear_although_most_offsets_have_no_record():
    topic = Topic()
    count = RecordCount(topic.read, None, 100)

    for is_record in [True] * 99 + [False] * 500 + [True]:
        assert not count.has_enough(topic.ends)
        topic.append(0, is_record=is_record)

    assert count.has_enough(topic.ends)
    assert topic.records_read <= 2 * 100


def test_records_are_counted_after_a_read_has_failed():
    topic, errors = Topic(), []

    def read(since):
        if errors:
            raise errors.pop()
        return topic.read(since)

    count = RecordCount(read, None, 2)
    for is_record in (False, False, False, True):
        assert not count.has_enough(topic.ends)
        topic.append(0, is_record=is_record)
    topic.append(0, is_record=False)
    errors.append(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
    assert not count.has_enough(topic.ends)

    topic.append(0)
    assert count.has_enough(topic.ends)

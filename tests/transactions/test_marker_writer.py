"""Markers of a transaction with many partitions are written in several turns of the loop."""

from types import SimpleNamespace

from kbroker.cooperative import items_per_step
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.replication.transaction_rules import EndMarker
from kbroker.transactions.marker_writer import MARKER_ITEMS, MarkerWriter
from tests.support.storage import ManualClock, scheduler_on

MARKERS_PER_STEP = items_per_step(MARKER_ITEMS)


def test_only_calls_of_the_same_producer_wait_for_a_wide_transaction():
    clock, visited, completed = ManualClock(), [], []

    def hosted(topic, index):
        visited.append(topic)
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def write(topic, producer_id, count):
        partitions = [(TopicPartition(topic, index), -1) for index in range(count)]
        marker = EndMarker(producer_id, 0, True, 0, False)
        writer.write_all(marker, partitions, lambda errors: completed.append((topic, len(errors))))

    writer = MarkerWriter(SimpleNamespace(hosted=hosted), None, scheduler_on(clock).transactions)
    write("wide", 1, 3 * MARKERS_PER_STEP)
    write("repeated", 1, 1)
    write("other", 2, 1)
    assert ["wide"] * MARKERS_PER_STEP + ["other"] == visited

    for _ in range(3):
        clock.advance(0)
    write("next", 1, 1)

    assert [("other", 1), ("wide", 3 * MARKERS_PER_STEP), ("repeated", 1), ("next", 1)] == completed

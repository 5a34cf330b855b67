"""A single broker ends the transactions that an Apache Kafka left open before it serves, by `__transaction_state`."""

import pytest

from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.model import TopicPartition
from kbroker.protocol.markers import ABORT, COMMIT, marker_in
from kbroker.protocol.records import RecordBatch, build_batch, record, split_batches
from kbroker.transactions.machine import Status, Transaction
from kbroker.transactions.records import state_key, state_value
from tests.support.transactions import Writer

PRODUCER = 7


def state(status, *topics, epoch=0):
    """The value of a state whose time-out is long over."""
    partitions = frozenset(TopicPartition(topic, 0) for topic in topics)
    return state_value(Transaction(PRODUCER, epoch, 60_000, status, partitions, 0, 0, raises_epoch=epoch > 0))


def take_over(scene, *values, before=lambda writer: None):
    """Leave a transaction open in "t", and these states of its id. Return how the next start has ended it."""
    sim, broker = scene.sim, scene.sim[0]
    if values:
        sim.wait(sim.client.create_topic(TRANSACTIONS_TOPIC))

    def write():
        writer = Writer(broker.node.partitions.get("t", 0).log)
        before(writer)
        writer.send(PRODUCER)
        for value in values:
            batch = build_batch([record(value, key=state_key("id"))])
            broker.node.partitions.get(TRANSACTIONS_TOPIC, 0).append_own(
                RecordBatch(memoryview(bytearray(batch)))
            )

    broker.process.inside(write)
    sim.run(0.5)
    scene.restart(clean=True)
    partition = broker.node.partitions.get("t", 0)
    assert partition.log.end == partition.last_stable_offset
    last = split_batches(memoryview(sim.wait(sim.client.fetch("t", 0, partition.log.end - 1)).records))[-1]
    return *marker_in(last.view), last.producer_epoch


@pytest.mark.parametrize(
    "values, kind, epoch",
    [
        ([state(Status.PREPARE_COMMIT, "t", "u", epoch=1)], COMMIT, 1),
        ([state(Status.PREPARE_ABORT, "t", "u", epoch=1)], ABORT, 1),
        ([state(Status.ONGOING, "t", "u")], ABORT, 1),
        ([state(Status.PREPARE_COMMIT, "t"), state(Status.COMPLETE_COMMIT)], COMMIT, 0),
        ([state(Status.COMPLETE_COMMIT, epoch=1)], COMMIT, 0),
        ([state(Status.COMPLETE_COMMIT, epoch=2)], ABORT, 1),
        ([state(Status.PREPARE_COMMIT, "u")], ABORT, 1),
        ([state(Status.PREPARE_COMMIT, "t"), None], ABORT, 1),
        ([b"\0\1torn", state(Status.PREPARE_COMMIT, "t")], COMMIT, 0),
        ([], ABORT, 1),
    ],
    ids=[
        "prepared commit",
        "prepared abort",
        "timed out",
        "complete without its marker",
        "complete without its marker, in the next epoch",
        "a later transaction is complete",
        "the commit does not name the partition",
        "the id has expired",
        "behind a damaged state",
        "no state",
    ],
)
def test_a_transaction_ends_as_its_coordinator_would_have_ended_it(scene, values, kind, epoch):
    assert (kind, epoch) == take_over(scene, *values)[::2]


def test_the_markers_coordinator_epoch_is_not_below_one_that_the_partition_has_seen(scene):
    assert (ABORT, 9, 1) == take_over(scene, before=lambda writer: writer.commit(PRODUCER, 9))

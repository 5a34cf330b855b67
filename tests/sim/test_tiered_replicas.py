"""A replica of a tiered partition copies only the local part, and still knows the producers of the rest (rule T22)."""

from itertools import count

import pytest

from kbroker.errors import ErrorCode, ProtocolError
from kbroker.storage.derived import earlier_producers
from kbroker.storage.derived.producers import ProducerStates
from tests.sim import replicated
from tests.sim.replicated import place, refusal, replica, stored, until_in_sync
from tests.sim.tiered import numbered, offloaded, partition_of, tiered
from tests.sim.transactional import Scene

pytestmark = pytest.mark.slow


def send(sim, sequence):
    return sim.client.produce_batch("t", 0, replicated.numbered(sim, sequence))


def offload_producer(sim):
    """Write a producer's batches 0 to 2 at these offsets, and have all replicas remove their segment."""
    for sequence in range(3):
        sim.wait(send(sim, sequence))
    offloaded(sim, *numbered(20))
    sim.run(1)
    assert partition_of(sim).log.start >= 20


def lead_with(sim, broker):
    until_in_sync(sim)
    place(sim, "t", [broker.id, *(each.id for each in sim.others(broker))])


def rebuild(sim, broker):
    sim.stop(broker)
    broker.wipe()
    sim.start()


@pytest.mark.parametrize("kind", ["new", "rebuilt", "left behind", "repaired"])
def test_a_replica_copies_only_the_local_part_and_recognises_retries_of_the_rest(kind):
    with tiered(3, replicas=[[2, 1] if kind == "new" else [2, 1, 0]]) as sim:
        if kind == "left behind":
            sim.stop(sim[0])
        offload_producer(sim)
        counters = sim[2].node.partitions.replicator.counters
        sent_bytes = counters.bytes_out

        if kind == "new":
            sim.wait(sim.client.reassign("t", 0, [2, 1, 0]))
        elif kind == "rebuilt":
            rebuild(sim, sim[0])
        elif kind == "repaired":
            replicator = sim[0].node.partitions.replicator
            sim[0].flip_bit(f"t-0/{replica(sim[0]).log.start:020}.log", 100)
            sim[0].process.inside(lambda: replicator.check(replica(sim[0])))
            sim.until(lambda: replicator.counters.repairs)
        sim.start()
        lead_with(sim, sim[0])

        assert (replica(sim[2]).log.size, stored(sim[2])) == (counters.bytes_out - sent_bytes, stored(sim[0]))
        assert ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER == refusal(sim, send(sim, 9))
        assert [0, 1, 2, 23] == [sim.wait(send(sim, sequence)) for sequence in range(4)]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("end", ["stop", "kill", "power cut"])
def test_all_replicas_keep_the_producers_of_offloaded_segments_across_a_restart(size, end):
    with tiered(size) as sim:
        offload_producer(sim)

        if end == "stop":
            sim.stop(*sim.brokers)
        for broker in sim.brokers if end != "stop" else ():
            broker.kill() if end == "kill" else broker.power_cut("none")
        sim.start()

        assert 2 == sim.wait(send(sim, 2))
        assert all(7 in replica(each).log.producers.producers for each in sim.brokers)


def test_a_replica_without_records_has_the_producers_on_its_disk_when_it_joins():
    with tiered(3, configs={"local.retention.ms": "1000"}, replicas=[[2, 1]]) as sim:
        offload_producer(sim)
        sim.until(lambda: not partition_of(sim).log.size)
        sim.wait(sim.client.reassign("t", 0, [2, 1, 0]))
        until_in_sync(sim)

        sim[0].power_cut("none")

        assert [7] == list(ProducerStates.decode(sim[0].read(f"t-0/{23:020}.snapshot")).producers)


@pytest.mark.long
@pytest.mark.parametrize("keep", ["none", "torn"])
def test_a_power_cut_at_any_step_of_a_copy_loses_no_producer(keep):
    for step in count():
        with tiered(3, replicas=[[2, 1]]) as sim:
            offload_producer(sim)
            changes = count(-step)
            sim[0].power_cut_at(lambda _, path, left=changes: "/t-0" in path and not next(left), keep)
            sim.wait(sim.client.reassign("t", 0, [2, 1, 0], at=sim[2]))
            sim.run(3)
            if sim[0].serving:
                break
            sim[0].mend_disk()
            sim.start()
            lead_with(sim, sim[0])

            assert 2 == sim.wait(send(sim, 2))
    assert step > 5


def test_a_truncation_of_several_segments_keeps_the_producers_of_offloaded_ones():
    with tiered(3) as sim:
        offload_producer(sim)
        sim.isolate(sim[2])
        for value in numbered(12):
            sim.wait(sim.client.produce("t", 0, value, acks=1, at=sim[2]))
            sim.run(0.02)
        # Until the new leader knows its role, it would accept the batches that the cut has delayed.
        sim.until(lambda: replica(sim[1]).is_leader)
        sim.heal()
        until_in_sync(sim)
        assert 23 == replica(sim[2]).log.end

        sim[2].power_cut("none")
        sim.start()
        lead_with(sim, sim[2])

        assert 2 == sim.wait(send(sim, 2))


@pytest.mark.parametrize("commit", [True, False])
def test_a_transaction_that_spans_the_local_start_has_its_outcome_on_a_new_replica(commit):
    with tiered(3, replicas=[[2, 1]]) as sim:
        scene = Scene(sim)
        producer = scene.producer()
        for value in numbered(7):
            sim.wait(producer.send("t", 0, value))
        sim.wait(producer.end(commit=commit))
        sim.until(lambda: partition_of(sim).log.start == 6)

        place(sim, "t", [0, 1, 2])
        sim.wait(producer.send("t", 0, b"next"))
        sim.wait(producer.end(commit=True))
        sim.wait(sim.client.fetch("t", 0, 0, wait_ms=1000))  # loads the block

        assert [*numbered(7 * commit), b"next"] == scene.committed()


def test_the_state_below_an_offset_has_no_later_batch_and_the_newest_producers(monkeypatch):
    monkeypatch.setattr(earlier_producers, "PRODUCERS_MAX", 2)
    states = ProducerStates()
    for offset, (producer_id, sequence) in enumerate([(1, 0), (2, 0), (3, 0), (3, 1), (4, 0)]):
        states.note_batch(producer_id, 0, sequence, offset, 0, 1000 + offset, 0)

    data = memoryview(earlier_producers.encode_below(states, 3))

    found = earlier_producers.decode(data).producers
    assert {2: 1, 3: 1} == {producer_id: known.next_sequence for producer_id, known in found.items()}
    with pytest.raises(ProtocolError):
        earlier_producers.decode(data[:-1])

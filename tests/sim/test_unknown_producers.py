"""After a change of the leader, a producer's batches keep their order, and a forgotten producer goes on."""

from __future__ import annotations

import pytest

from kbroker.errors import ErrorCode
from tests.sim.cluster import SimCluster
from tests.sim.replicated import create, move, numbered, refusal, stored, until_in_sync, write

RETRY = ErrorCode.NOT_ENOUGH_REPLICAS


def send(sim, sequence):
    return sim.client.produce_batch("t", 0, numbered(sim, sequence), at=sim.leader_of("t"))


def fail_over(sim):
    sim[0].kill()
    sim.until(lambda: sim.leader_of("t") is sim[1])
    sim.run(1)


def must_hold(sim, *sequences):
    sim.start()
    until_in_sync(sim)
    for broker in sim.brokers:
        assert [b"%d" % each for each in sequences] == [each for each in stored(broker) if each != b"other"]


@pytest.mark.parametrize("log, early", [("empty", [1, 2, 1]), ("used", [1, 2, 1]), ("deleted", [1, 2, 2])])
def test_later_batches_wait_for_a_first_one_that_was_lost_with_the_leader(sim, log, early):
    create(sim)
    if log != "empty":
        write(sim, b"other")
    if log == "deleted":
        sim.wait(sim.client.delete_records("t", 0, 1))
    fail_over(sim)

    assert [RETRY] * 3 == [refusal(sim, send(sim, each)) for each in early]
    for sequence in range(3):
        sim.wait(send(sim, sequence))

    must_hold(sim, 0, 1, 2)


def test_a_second_batch_waits_after_the_only_replica_has_moved(sim):
    create(sim, [0])
    move(sim, 1)
    sim.run(2)

    assert RETRY == refusal(sim, send(sim, 1))
    assert [0, 1] == [sim.wait(send(sim, each)) for each in (0, 1)]


def test_an_expired_producer_goes_on_with_the_retry_of_its_oldest_batch():
    options = {"producer.id.expiration.ms": "2000", "log.retention.check.interval.ms": "1000"}
    with SimCluster(3, options=options) as sim:
        sim.start()
        create(sim)
        sim.wait(send(sim, 0))
        sim.run(4)
        fail_over(sim)

        assert [RETRY] * 3 == [refusal(sim, send(sim, each)) for each in (2, 1, 2)]
        assert [1, 2] == [sim.wait(send(sim, each)) for each in (1, 2)]

        must_hold(sim, 0, 1, 2)


def test_the_producer_of_a_topic_that_was_created_anew_goes_on_at_once(sim):
    create(sim)

    assert 0 == sim.wait(send(sim, 5))


def test_the_producer_of_a_new_topic_whose_leader_has_changed_goes_on_after_retries(sim):
    create(sim)
    fail_over(sim)

    assert 0 == sim.wait(sim.client.produce_batch("t", 0, numbered(sim, 5)))

    must_hold(sim, 5)

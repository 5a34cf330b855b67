"""The journal in a cluster: it mends segments after a crash, and damage to it costs no committed record."""

import pytest

from kbroker.storage.files.presence import LOOK_SECONDS
from kbroker.storage.journal.format import BLOCK_BYTES, FILES
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.damaged import VALUES, assert_all_serve, fill, flip, segment


def flip_in_each_file(broker):
    for name in FILES:
        for at in range(2 * BLOCK_BYTES, len(broker.read(name)), 2 * BLOCK_BYTES):
            broker.flip_bit(name, at + 60)


def remove_both(broker):
    for name in FILES:
        broker.remove(name)


def test_leader_and_followers_acknowledge_small_writes_without_a_sync_of_the_segment(sim):
    fill(sim)

    for broker in sim.brokers:
        assert VALUES[-1] not in broker.disk.synced_files("/data/t-0")[segment(20).partition("/")[2]]
        broker.power_cut("none")

    assert_all_serve(sim)


def test_a_replay_mends_a_damaged_batch_that_the_journal_has(sim):
    fill(sim, replicas=[0])
    sim[0].kill()
    flip(sim[0], 29)

    assert_all_serve(sim)


def test_a_broker_whose_journal_is_removed_ends_and_no_record_is_lost(sim):
    fill(sim)
    remove_both(sim[0])
    sim.wait(sim.client.produce("t", 0, b"to the removed file"))

    sim.run(LOOK_SECONDS + 1)

    assert "flush-journal.0 (and 1 more) was removed" in str(sim[0].error)
    sim[0].power_cut("none")
    assert_all_serve(sim, [*VALUES, b"to the removed file"])


@pytest.mark.parametrize("damage", [flip_in_each_file, remove_both])
def test_a_damaged_journal_of_the_leader_costs_no_record_after_a_power_cut_of_all(sim, damage):
    ReplicaCheck(sim)
    fill(sim)
    for broker in sim.brokers:
        broker.power_cut("none")
    damage(sim[0])

    sim.start(sim[0], sim[1])

    assert "compares its logs with those replicas" in sim[0].lines("journal damaged")[0]
    assert_all_serve(sim)

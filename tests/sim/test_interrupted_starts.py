"""A broker reports each loss to the cluster: also if its start is interrupted, and only once."""

from unittest.mock import patch

import pytest

from kbroker.errors import StartError
from kbroker.node.registration import Registration
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.replicated import view

SEGMENT = f"{DATA_DIR}/t-0/{0:020}.log"


def write(sim, value):
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    return sim.wait(sim.client.produce("t", 0, value))


def interrupt_start(sim, signal):
    """Let broker 0 recover its log, and end it before it can report a loss."""
    sim[0].start()
    sim.until(lambda: sim[0].node.directory.logs)
    sim.isolate(sim[0])
    sim.run(8)
    getattr(sim[0], signal)()
    sim.run(1)
    for other in sim.others(sim[0]):
        if other.running:
            sim.break_connections(other, sim[0])
    sim.heal()


@pytest.mark.parametrize("signal", ["stop", "kill"])
def test_a_shortened_log_is_not_elected_after_a_start_that_could_not_report_it(signal):
    with SimCluster(5) as sim:
        sim.start()
        write(sim, b"a")
        size = sim[0].disk.size(SEGMENT)
        sim.stop(sim[2])
        sim.wait(sim.client.produce("t", 0, b"b"))
        sim.stop(sim[1])
        sim.stop(sim[0])
        sim[0].disk.open(SEGMENT).truncate(size)
        interrupt_start(sim, signal)

        sim.start(sim[0], sim[2])
        sim.run(2)
        sim.start()

        assert [b"a", b"b"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("signal", ["stop", "kill"])
@pytest.mark.parametrize("batches_left", [0, 1])
def test_a_log_that_ends_before_its_start_is_not_elected_after_an_interrupted_start(signal, batches_left):
    with SimCluster(5) as sim:
        sim.start()
        write(sim, b"a")
        size = sim[0].disk.size(SEGMENT)
        sim.stop(sim[2])
        for value in b"b", b"c":
            sim.wait(sim.client.produce("t", 0, value))
        sim.wait(sim.client.delete_records("t", 0, 2))
        sim.stop(sim[1])
        sim[0].kill()  # before it has saved a recovery point
        sim[0].disk.open(SEGMENT).truncate(size * batches_left)
        sim[0].start()
        sim.until(lambda: sim[0].node.directory.logs)
        getattr(sim[0], signal)()
        sim.run(1)

        sim.start(sim[0], sim[2])
        sim.run(2)
        sim.start()

        assert [b"c"] == sim.wait(sim.client.values("t"))


def test_a_copy_that_a_peer_has_recognised_counts_as_a_new_directory_after_a_crash(sim):
    backup, before = sim[2].copy_disk(), sim[2].state.brokers[2].directory
    sim.stop(sim[2])
    sim.start()
    sim.stop(sim[2])
    sim.stop(sim[1])
    sim[2].restore(backup)
    sim[2].start()
    sim.run(2)
    assert sim[2].lines("older than a peer remembers")
    sim[2].kill()
    sim[0].kill()  # it forgets the entries that broker 2 had acknowledged

    sim.start()

    assert before != sim[2].state.brokers[2].directory


def test_a_lost_folder_is_fetched_from_its_first_record_and_reported_once(sim):
    write(sim, b"a")
    sim.stop(sim[0])
    sim[0].remove("t-0")
    sim[0].start()
    sim.until(
        lambda: sim[0].opened and 0 in sim[0].state.unfenced and sim[0].node.membership.registration.entry
    )
    sim[0].kill()

    sim.start()
    sim.until(lambda: len(view(sim).isr) == 3)

    assert 1 == len(sim[0].lines("partition lost"))
    assert sim[1].disk.read(SEGMENT) == sim[0].disk.read(SEGMENT)


def test_the_lost_folder_of_a_deleted_topic_leaves_no_offset_to_a_new_topic_of_its_name(sim):
    write(sim, b"old")
    sim.stop(sim[0])
    sim[0].remove("t-0")
    sim.wait(sim.client.delete_topic("t"))
    sim.start()

    assert 0 == write(sim, b"new")


def test_a_first_start_in_a_cluster_that_fails_before_the_logs_are_open_adds_no_checksums():
    with SimCluster(3) as sim:
        voters = sim[0].options.pop("kbroker.cluster.voters")
        sim.start(sim[0])
        sim.wait(sim.client.create_topic("t"))
        sim.wait(sim.client.produce("t", 0, b"x"))
        sim.stop(sim[0])
        before = sim[0].read("recovery-point-offset-checkpoint")
        sim[0].options["kbroker.cluster.voters"] = voters

        with patch.object(Registration, "report_logs", side_effect=StartError("interrupted")):
            for broker in sim.brokers:
                broker.start()
            sim.until(lambda: not sim[0].running)

        assert "interrupted" == str(sim[0].error)
        assert before == sim[0].read("recovery-point-offset-checkpoint")

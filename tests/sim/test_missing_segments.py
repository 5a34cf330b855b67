"""A replica that lacks closed segments is fetched anew. A log that is whole keeps its folder."""

import errno

import pytest

from kbroker.cluster import features
from kbroker.storage.checkpoints.offset_checkpoints import STARTS_FILE
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind

# each fills a segment
VALUES = [letter * 600_000 for letter in (b"a", b"b", b"c")]
CHECKPOINT_SECONDS = 70


def path(base, suffix="log"):
    return f"{DATA_DIR}/t-0/{base:020}.{suffix}"


def create(sim, replicas=(0, 1, 2)):
    sim.wait(sim.client.create_topic("t", replicas=[list(replicas)], config={"segment.bytes": str(1 << 20)}))


def fill(sim, replicas=(0, 1, 2)):
    create(sim, replicas)
    produce(sim, *VALUES)


def produce(sim, *values):
    for value in values:
        sim.wait(sim.client.produce("t", 0, value))


def lead_again(sim):
    """Start broker 0, and make it the leader once all replicas are in sync."""
    sim.start()
    sim.until(lambda: len(sim.newest.state.topics["t"].partitions[0].isr) == 3)
    if sim.leader_of("t") is not sim[0]:
        sim.wait(sim.client.elect_preferred("t", 0))
    sim.run(1)
    assert sim[0] is sim.leader_of("t")


@pytest.mark.parametrize("crash", [False, True])
@pytest.mark.parametrize("base", [0, 1])
@pytest.mark.parametrize("bytes_left", [None, 0, 1000])
def test_a_removed_or_shortened_segment_comes_back_from_the_other_replicas(sim, base, bytes_left, crash):
    fill(sim)
    sim.stop(sim[0])
    if crash:
        sim.start()
        sim[0].kill()
    if bytes_left is None:
        sim[0].disk.remove(path(base))
    else:
        sim[0].disk.open(path(base)).truncate(bytes_left)

    lead_again(sim)

    assert VALUES == sim.wait(sim.client.values("t"))
    assert all(each.disk.exists(path(base)) for each in sim.brokers)
    assert f"offset={base}" in sim[0].lines("segment is missing")[0]


@pytest.mark.parametrize("entry", [None, b"\0\0\0\0\0\0\0\7", b"\xff" * 8, b"\1"])
def test_a_missing_or_wrong_index_is_no_loss(sim, entry):
    fill(sim)
    sim.stop(sim[0])
    if entry is None:
        sim[0].disk.remove(path(1, "index"))
    else:
        sim[0].disk.open(path(1, "index")).append([entry])

    lead_again(sim)

    assert [] == sim[0].lines("log damaged")


def test_segments_that_a_client_has_deleted_are_no_loss(sim):
    fill(sim)
    sim.wait(sim.client.delete_records("t", 0, 2))
    sim.stop(sim[0])
    assert not sim[0].disk.exists(path(0))

    lead_again(sim)

    assert [] == sim[0].lines("log damaged")


def test_segments_that_were_gone_before_the_log_had_followers_are_no_loss(sim):
    """A directory of Apache Kafka looks the same: its checkpoint leaves out a start at a segment's base."""
    fill(sim, replicas=[0])
    sim.stop(sim[0])
    sim[0].disk.remove(path(0))
    sim.start()
    sim.wait(sim.client.reassign("t", 0, [0, 1, 2]))
    lead_again(sim)
    sim.stop(*sim.brokers)

    lead_again(sim)

    assert [] == [line for each in sim.brokers for line in each.lines("log damaged")]
    assert VALUES[1:] == sim.wait(sim.client.values("t"))


def test_a_removed_segment_that_held_the_recovery_point_comes_back(sim):
    create(sim)
    produce(sim, b"old")
    sim.run(CHECKPOINT_SECONDS)
    produce(sim, *VALUES)
    sim[0].kill()
    sim[0].disk.remove(path(0))

    lead_again(sim)

    assert [b"old", *VALUES] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("base", [0, 1, 2])
def test_the_members_serve_what_is_left_when_all_lack_a_segment_and_start_together(sim, base):
    fill(sim)
    sim.stop()
    for broker in sim.brokers:
        broker.disk.remove(path(base))

    lead_again(sim)

    served = [bool(sim.wait(sim.client.fetch("t", 0, offset)).records) for offset in range(not base, 3)]
    assert [offset != base for offset in range(not base, 3)] == served
    assert all(each.lines("log damaged") and not each.lines("repair begins") for each in sim.brokers)


@pytest.mark.parametrize("fault", ["power cut", "failed write"])
def test_a_follower_that_began_anew_and_could_not_save_its_log_start_is_whole(sim, fault):
    def saves_start(operation, name):
        return STARTS_FILE in name and sim[2].disk.exists(path(2))

    create(sim)
    produce(sim, b"old")
    sim.stop(sim[2])
    produce(sim, *VALUES)
    sim.wait(sim.client.delete_records("t", 0, 2))
    sim[2].start()
    if fault == "power cut":
        sim[2].power_cut_at(saves_start, "all")
        sim.until(lambda: not sim[2].running)
    else:
        sim[2].fail_disk(errno.EMFILE, saves_start)
        sim.until(lambda: sim[2].lines("log start not saved"))
        sim[2].mend_disk()
    lead_again(sim)
    sim.run(CHECKPOINT_SECONDS)
    sim[2].kill()

    sim.start()

    assert [] == sim[2].lines("log damaged")


def test_without_fsync_a_segment_that_was_removed_after_a_crash_comes_back():
    with SimCluster(3, options={"kbroker.fsync.before.ack": "false"}) as sim:
        sim.start()
        fill(sim)
        sim.run(CHECKPOINT_SECONDS)
        sim[0].kill()
        sim[0].disk.remove(path(0))

        lead_again(sim)

        assert VALUES == sim.wait(sim.client.values("t"))


def test_a_damaged_replica_is_repaired_while_a_broker_with_an_old_registration_is_missing():
    with SimCluster(3) as sim:
        sim.start()
        fill(sim)
        leave_behind(sim, 2, features.MOVE_LEADERS)
        sim.stop(sim[0])
        sim[0].disk.remove(path(0))
        sim[1].power_cut()

        sim.start(sim[0], sim[1])
        sim.until(lambda: sim[1].state.topics["t"].partitions[0].leader >= 0)
        sim.run(10)
        sim.start(sim[2])
        sim.run(10)
        sim.stop(sim[1])
        sim.start(sim[1])
        lead_again(sim)

        assert VALUES == sim.wait(sim.client.values("t"))

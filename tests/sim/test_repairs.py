"""Damage that a serving broker finds moves the lead, and the replica is copied anew."""

from contextlib import suppress

import pytest

from kbroker.cluster.condition import Stage
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.errors import KafkaError
from tests.sim.cluster import SimCluster
from tests.sim.damaged import (
    EPOCH,
    LENGTH,
    OFFSET,
    VALUE,
    VALUES,
    assert_all_serve,
    fill,
    flip,
    segment,
    stored,
    until_whole,
    view,
)
from tests.sim.replicated import set_for_brokers

OPTIONS = {
    "kbroker.scrub.bytes.per.second": "0",
    "offsets.topic.num.partitions": "1",
    "log.retention.check.interval.ms": "1000",
}


@pytest.fixture
def sim(request):
    """Three brokers without a scrubber: the test decides when damage is found."""
    with SimCluster(3, options=OPTIONS | getattr(request, "param", {})) as cluster:
        cluster.start()
        yield cluster
        print(cluster.log)


slowly = pytest.mark.parametrize(
    "sim", [{"kbroker.repair.bytes.per.second": "1024"}], indirect=True, ids=["slowly"]
)


def find_damage(broker, topic="t"):
    flip(broker, 5, topic=topic)
    partitions = broker.node.partitions
    broker.process.inside(lambda: partitions.replicator.check(partitions.get(topic, 0)))


def stage(sim, topic="t"):
    return view(sim, topic).condition and view(sim, topic).condition.repairs.get(0)


@pytest.mark.parametrize(
    "policy, offset, field, bit",
    [
        ("delete", 5, VALUE, 0),
        ("delete", 5, LENGTH, 4),
        ("delete", 5, EPOCH, 3),
        ("delete", 5, OFFSET, 4),
        ("delete", 10, OFFSET, 2),
        ("compact", 5, OFFSET, 4),
        ("compact", 19, OFFSET, 4),
    ],
)
def test_a_new_follower_that_meets_damage_copies_the_whole_replica(sim, policy, offset, field, bit):
    fill(sim, config={"cleanup.policy": policy})
    whole = stored(sim[0])
    flip(sim[0], offset, field, bit)
    sim.stop(sim[2])
    sim[2].wipe()
    sizes = set()
    sim[1].observers.append(lambda broker: sizes.add(len(broker.state.topics["t"].partitions[0].isr)))

    assert_all_serve(sim)

    assert [whole] * 3 == [stored(each) for each in sim.brokers]
    assert {2, 3} == sizes
    assert 1 == sim[0].node.partitions.replicator.counters.repairs
    assert set() == sim[0].node.directory.health.damaged


def test_a_wrong_epoch_that_fits_between_its_neighbours_is_not_copied(sim):
    fill(sim)
    sim.stop(sim[0])
    sim.wait(sim.client.produce("t", 0, b"of epoch 1"))
    until_whole(sim)
    whole = stored(sim[1])
    flip(sim[1], 29, EPOCH)
    sim.stop(sim[2])
    sim[2].wipe()

    until_whole(sim)

    assert [whole] * 3 == [stored(each) for each in sim.brokers]


@pytest.mark.parametrize(
    "sim", [{"log.initial.task.delay.ms": "0", "log.cleaner.backoff.ms": "500"}], indirect=True
)
@pytest.mark.parametrize("field, bit", [(OFFSET, 1), (OFFSET - 4, 2), (EPOCH, 0), (VALUE, 0)])
def test_compaction_has_a_damaged_log_repaired_and_hides_nothing(sim, field, bit):
    fill(sim, keys=[*VALUES[:5], *[b"same"] * 15, *VALUES[20:]])
    flip(sim[0], 4, field, bit)

    sim.wait(sim.client.set_config("t", "cleanup.policy", "compact"))
    sim.run(5)

    assert sim[0].lines("replica repaired")
    assert_all_serve(sim, VALUES[:5] + VALUES[19:])


def test_a_repair_touches_no_other_partition(sim):
    fill(sim)
    fill(sim, "other")
    before = repr(view(sim, "other")), sim[0].state.brokers[0]

    find_damage(sim[0])

    assert_all_serve(sim)
    assert before == (repr(view(sim, "other")), sim[0].state.brokers[0])


@slowly
def test_a_broker_copies_one_replica_at_a_time_at_the_set_rate_and_keeps_the_old_files(sim):
    for topic in ("t", "u"):
        fill(sim, topic)
    for topic in ("t", "u"):
        find_damage(sim[0], topic)
    sim.until(lambda: Stage.COPYING in (stage(sim), stage(sim, "u")))
    first, second = ("t", "u") if stage(sim) == Stage.COPYING else ("u", "t")
    began, size = sim.now, len(stored(sim[1]))

    sim.until(lambda: not stage(sim, first) or stage(sim, second) != Stage.DAMAGED)

    assert not stage(sim, first)
    assert sim.now - began > 0.8 * size / 1024
    assert size == len(stored(sim[0], f"{first}-0.*-damaged"))
    assert_all_serve(sim, topic=second)


@slowly
@pytest.mark.parametrize("at", [*Stage, None])
def test_a_repair_goes_on_after_a_power_cut(sim, at):
    fill(sim)
    find_damage(sim[0])
    sim.until(lambda: stage(sim))
    sim.until(lambda: stage(sim) == at)

    sim[0].power_cut()

    assert_all_serve(sim)


@slowly
def test_the_old_files_go_with_their_topic(sim):
    fill(sim)
    find_damage(sim[0])
    sim.until(lambda: stage(sim) == Stage.COPYING)

    sim.wait(sim.client.delete_topic("t"))
    sim.run(2)

    assert [] == sim[0].files("t-0*")


def test_a_repair_waits_while_the_isr_is_at_its_minimum(sim):
    fill(sim, replicas=(0, 1))
    find_damage(sim[0])
    sim.run(7)
    sim.wait(sim.client.produce("t", 0, b"new"))
    assert (1, (0, 1)) == (view(sim).leader, view(sim).isr)
    assert "lower min.insync.replicas" in sim[0].lines("repair waits")[0]
    with pytest.raises(KafkaError, match="PREFERRED_LEADER_NOT_AVAILABLE"):
        sim.wait(sim.client.elect_preferred("t", 0, at=sim[1]))

    sim.wait(sim.client.set_config("t", "min.insync.replicas", "1"))

    assert_all_serve(sim, [*VALUES, b"new"])


def test_a_repair_waits_for_room(sim):
    fill(sim)
    sim[0].disk.capacity = sim[0].disk.used() + len(stored(sim[0])) - 1
    find_damage(sim[0])
    sim.run(7)
    assert (1, (0, 1, 2)) == (view(sim).leader, view(sim).isr)
    assert "no room" in sim[0].lines("repair waits")[0]

    sim[0].free_disk()

    assert_all_serve(sim)


@pytest.mark.parametrize("fix", ["delete the records", "restore one file"])
def test_damage_that_all_replicas_share_is_only_reported(sim, fix):
    fill(sim)
    backup = sim[1].read(segment(0))
    for broker in sim.brokers[1:]:
        flip(broker, 5)
    find_damage(sim[0])
    sim.run(7)
    sim.wait(sim.client.produce("t", 0, b"new"))
    assert ([0, 1, 2], (0, 1, 2)) == (view(sim).condition.damaged, view(sim).isr)
    assert [] == [line for each in sim.brokers for line in each.lines("repair begins")]

    if fix == "delete the records":
        sim.wait(sim.client.delete_records("t", 0, 10))
    else:
        sim.stop(sim[1])
        sim[1].rewrite(segment(0), backup)

    assert_all_serve(sim, [*VALUES[10 * (fix == "delete the records") :], b"new"])


def test_a_closed_segment_that_is_removed_does_not_end_the_broker(sim):
    fill(sim)
    for broker in reversed(sim.brokers):
        sim.stop(broker)
    until_whole(sim)
    leader = sim.leader_of("t")
    leader.remove(segment(0))

    assert VALUES == sim.wait(sim.client.values("t"))
    assert leader.serving
    assert_all_serve(sim)


def test_a_wrong_index_makes_no_consumer_skip_records(sim):
    fill(sim)
    sim.stop(sim[0])
    sim[0].flip_bit(segment(0, "index"), 3, 1)  # the entry of offset 2 claims offset 0
    until_whole(sim)
    sim.wait(sim.client.elect_preferred("t", 0))
    sim.run(0.5)

    assert VALUES == sim.wait(sim.client.values("t"))
    assert_all_serve(sim)


def test_a_damaged_timestamp_expires_no_record(sim):
    set_for_brokers(sim, "kbroker.retention.grace.ms", 0)  # otherwise the check comes only after the delay
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    sim.wait(sim.client.produce("t", 0, b"only"))
    sim.stop(sim[0])
    sim[0].flip_bit(segment(0), 37)  # 35 years earlier
    until_whole(sim)
    with suppress(KafkaError):
        sim.wait(sim.client.elect_preferred("t", 0, at=sim[1]))
    sim.run(3)

    assert_all_serve(sim, [b"only"])


@pytest.mark.parametrize("damaged, expected", [(1, 700), (3, 600)])
def test_a_coordinator_leaves_a_batch_out_only_if_no_replica_has_it(sim, damaged, expected):
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
    for offset in (600, 700):
        sim.wait(sim.client.commit("g", "t", 0, offset))
    replicas = view(sim, GROUPS_TOPIC).replicas
    for id in (replicas[1], replicas[2], replicas[0])[:damaged]:
        sim[id].flip_bit(segment(0, topic=GROUPS_TOPIC), -3)

    sim.stop(sim[replicas[0]])
    asked = sim.spawn(sim.client.committed("g", "t", 0))
    sim.run(3)
    assert (damaged == 1) == asked.done()
    sim.start()

    assert expected == sim.wait(asked)
    if damaged == 1:
        until_whole(sim, GROUPS_TOPIC)

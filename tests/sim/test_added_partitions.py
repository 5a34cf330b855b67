"""Groups get offset 0 in added partitions although their coordinator fails, and a replayed addition rewinds no group."""

import pytest

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.protocol.messages import offsets
from kbroker.protocol.messages.consumer_groups import ConsumerGroupHeartbeatRequest
from kbroker.protocol.messages.topics import CreatePartitionsRequest, CreatePartitionsTopic


def read_and_stop(sim, group):
    """Give a group that has had a member an offset in partition 0, and return its coordinator."""
    client = sim.client
    subscription = {"rebalance_timeout_ms": 1000, "subscribed_topic_names": ["t"], "topic_partitions": []}
    for epoch, fields in ((0, subscription), (-1, {})):
        beat = ConsumerGroupHeartbeatRequest(group_id=group, member_id="a", member_epoch=epoch, **fields)
        sim.wait(client.call(beat, route=lambda: client.coordinator(group)))
    sim.wait(client.commit(group, "t", 0, 5))
    return sim.wait(client.coordinator(group))


def grow(sim, at):
    more = CreatePartitionsTopic(name="t", count=2, assignments=None)
    request = CreatePartitionsRequest(topics=[more], timeout_ms=5000)
    sim.wait(sim.client.call(request, lambda response: response.results[0], route=lambda: at_once(at)))


async def at_once(broker):
    return broker


@pytest.fixture
def coordinator(sim):
    sim.wait(sim.client.create_topic("t", 1, 3))
    found = read_and_stop(sim, "g")
    sim.until(lambda: all(len(each.isr) == 3 for each in sim.newest.state.topics[GROUPS_TOPIC].partitions))
    return found


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_next_coordinator_commits_the_offsets_of_an_addition_that_the_former_missed(
    sim, coordinator, fault
):
    getattr(coordinator, fault)()

    grow(sim, sim.others(coordinator)[0])

    assert 0 == sim.wait(sim.client.committed("g", "t", 1))


@pytest.fixture
def follower(sim, coordinator):
    """A group that reads "t", and its coordinator, which is not the controller."""
    readers = ((group, read_and_stop(sim, group)) for group in "abcdef")
    return next((group, found) for group, found in readers if found is not sim.controller())


async def fetched(sim, broker, group, index, version=10):
    """Return the error code and the offset that one OffsetFetch gets for a partition of "t"."""
    if version < 8:
        topic = offsets.OffsetFetchRequestTopic(name="t", partition_indexes=[index])
        request = offsets.OffsetFetchRequest(group_id=group, topics=[topic])
    else:
        named = {"name": "t"} if version < 10 else {"topic_id": broker.state.topics["t"].wire_id}
        topics = [offsets.OffsetFetchRequestTopics(partition_indexes=[index], **named)]
        request = offsets.OffsetFetchRequest(
            groups=[offsets.OffsetFetchRequestGroup(group_id=group, topics=topics)]
        )
    response = await sim.client.ask(broker, request, version=version)
    [partition] = (response if version < 8 else response.groups[0]).topics[0].partitions
    return partition.error_code, partition.committed_offset


@pytest.mark.parametrize("version", [7, 9, 10])
def test_a_coordinator_that_has_not_applied_the_addition_catches_up_for_a_fetch(sim, follower, version):
    group, lagging = follower
    sim.isolate(lagging)
    grow(sim, sim.controller())

    fetch = sim.spawn(fetched(sim, lagging, group, 1, version))
    sim.run(0.1)
    assert 1 == len(lagging.state.topics["t"].partitions)
    sim.heal()

    assert (0, 0) == sim.wait(fetch)


def test_only_a_fetch_of_an_unknown_partition_writes_to_the_metadata_log(sim, follower):
    group, broker = follower
    sim.run(5)
    index = broker.applied_index

    assert (0, 5) == sim.wait(fetched(sim, broker, group, 0))
    assert index == broker.applied_index
    assert (0, -1) == sim.wait(fetched(sim, broker, group, 1))
    assert index + 1 == broker.applied_index


def test_a_fetch_for_an_unknown_topic_gets_no_offset_and_no_error(sim, coordinator):
    topic = offsets.OffsetFetchRequestTopic(name="unknown", partition_indexes=[0])
    request = offsets.OffsetFetchRequest(group_id="g", topics=[topic])

    [partition] = sim.wait(sim.client.ask(coordinator, request)).topics[0].partitions

    assert (0, -1) == (partition.error_code, partition.committed_offset)


def test_a_failure_to_catch_up_adds_no_error(sim, follower, monkeypatch):
    group, broker = follower
    monkeypatch.setattr(type(broker.node.cluster), "barrier", lambda log, done: None)

    assert (0, -1) == sim.wait(fetched(sim, broker, group, 1))


@pytest.mark.parametrize("fault, cure", [("kill", "start"), ("pause", "resume")])
def test_a_returning_broker_does_not_rewind_a_group_that_started_after_the_addition(
    sim, coordinator, fault, cure
):
    getattr(coordinator, fault)()
    grow(sim, sim.others(coordinator)[0])
    read_and_stop(sim, "j")  # in the same partition of the offsets topic as g
    index = sim.newest.node.groups.partition_of("j")

    getattr(coordinator, cure)()
    sim.until(lambda: coordinator.id in sim.newest.state.topics[GROUPS_TOPIC].partitions[index].isr)
    sim.until(lambda: coordinator.serving and coordinator.id in sim.newest.state.unfenced)
    sim.wait(sim.client.elect_preferred(GROUPS_TOPIC, index))
    sim.run(2)

    assert [0, -1] == [sim.wait(sim.client.committed(group, "t", 1, at=coordinator)) for group in "gj"]

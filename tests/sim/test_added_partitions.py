"""Groups get offset 0 in added partitions although their coordinator fails, and a replayed addition rewinds no group."""

import pytest

from kbroker.cluster.names import GROUPS_TOPIC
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

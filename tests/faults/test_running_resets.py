"""A reset of a running group is cut off by a failover to a version that knows no such resets.

The members send their requests by hand, so that the coordinator dies exactly while they work without the withheld
partition. Stock clients pass that moment within a heartbeat.
"""

from uuid import uuid4

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import consumer_protocol as cp
from kbroker.protocol.messages.own import ResetAction, ResetOffset, ResetRunningGroupRequest, ResetState
from tests.faults.clusters import eventually, partition_of
from tests.faults.releases import VERSION_0_24_1, VersionedCluster, home_of
from tests.support import raw_groups
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.routing import until_coordinated

NAME = "billing"  # of the group and of its topic
PARTITIONS = list(range(6))
COMMITTED = {(NAME, partition): 7 for partition in PARTITIONS}
UPGRADED = 0

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]


@pytest.fixture
def cluster(new_cluster):
    """Three brokers, of which only the group's coordinator has been upgraded."""
    cluster = new_cluster(3, kind=VersionedCluster)
    cluster.home = home_of(VERSION_0_24_1)
    cluster.start().coordinator_of(NAME)
    cluster.home = None
    cluster.restart(UPGRADED)
    eventually(
        lambda: [len(partition_of(cluster[UPGRADED], "__consumer_offsets", at).isr_nodes) for at in range(3)],
        equals=[3, 3, 3],
    )
    cluster.move_coordinator(NAME, to=UPGRADED)
    return cluster


@pytest.fixture
def scene(cluster):
    with Scene(Endpoint(cluster[UPGRADED].bootstrap_servers), NAME) as scene:
        yield scene


def start_reset(scene, partitions):
    """Start a rewind, and return a function that gives its state."""
    named = {"group_id": NAME, "reset_id": uuid4().bytes}
    offsets = [ResetOffset(topic=NAME, partition=each, offset=0, previewed_offset=7) for each in partitions]
    started = scene.ask(ResetRunningGroupRequest(action=ResetAction.START, offsets=offsets, **named), 0)
    assert ResetState.REVOKING == started.state
    return lambda: scene.ask(ResetRunningGroupRequest(action=ResetAction.STATUS, **named), 0).state


def fail_over(cluster):
    """Kill the upgraded coordinator, and return a connection to the next one."""
    cluster.kill(UPGRADED)
    return RawClient(address_of(cluster[cluster.coordinator_of(NAME)].bootstrap_servers))


def rebalance(member):
    """Join as the only member, assign it all partitions, and return those that it gets."""
    assert ErrorCode.NONE == member.join(metadata=raw_groups.subscription(NAME)).error_code
    everything = cp.ConsumerProtocolAssignment(
        assigned_partitions=[cp.TopicPartition(topic=NAME, partitions=PARTITIONS)], user_data=None
    )
    error, assignment = member.sync({member.member_id: cp.write(everything, 0)})
    assert ErrorCode.NONE == error
    return cp.read(cp.ConsumerProtocolAssignment, bytes(assignment)).assigned_partitions[0].partitions


def test_an_older_coordinator_makes_a_classic_member_rejoin_for_its_withheld_partition(cluster, scene):
    with RawClient(address_of(cluster[UPGRADED].bootstrap_servers)) as raw:
        member = raw_groups.Member(raw, NAME)
        assert PARTITIONS == rebalance(member)
        assert ErrorCode.NONE == member.commit_all(COMMITTED)
        state = start_reset(scene, [0])
        eventually(member.beat, equals=ErrorCode.REBALANCE_IN_PROGRESS)
        assert PARTITIONS[1:] == rebalance(member)
        assert ResetState.REVOKING == state()

    with fail_over(cluster) as member.client:
        eventually(member.beat, equals=ErrorCode.REBALANCE_IN_PROGRESS)
        assert PARTITIONS == rebalance(member)
        assert COMMITTED == raw_groups.committed(member.client, NAME)


def test_an_older_coordinator_hands_out_the_withheld_partition_of_a_consumer_group(cluster, scene):
    prompt, slow = members = [RawConsumer(scene, name).join() for name in ("prompt", "slow")]

    def assignments():
        for member in members:
            assert ErrorCode.NONE == until_coordinated(member.acknowledge).error_code
        return [member.partitions for member in members]

    before = eventually(assignments, such_that=lambda shares: [3, 3] == list(map(len, shares)))
    for member in members:
        assert [ErrorCode.NONE] * 3 == scene.commit(member.id, member.epoch, member.partitions)
    state = start_reset(scene, [prompt.partitions[0], slow.partitions[0]])
    eventually(prompt.acknowledge, such_that=lambda _: prompt.partitions == before[0][1:])
    prompt.acknowledge()
    assert (before[0][1:], ResetState.REVOKING) == (prompt.partitions, state())

    with fail_over(cluster) as raw:
        scene.ask = raw.ask
        eventually(assignments, equals=before)
        assert COMMITTED == raw_groups.committed(raw, NAME)

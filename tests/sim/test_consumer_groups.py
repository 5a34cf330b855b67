"""Groups of the consumer protocol in a cluster: failovers, and old registrations."""

import pytest

from kbroker.cluster import features
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.groups.consumer import records
from kbroker.groups.consumer.member import Profile
from kbroker.protocol.messages import consumer_groups as cg
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from tests.sim.checks.holders import HolderCheck, partitions_of
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind
from tests.sim.replicated import place

JOIN = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"], "topic_partitions": []}


def heartbeat(member, epoch=0, **fields):
    return cg.ConsumerGroupHeartbeatRequest(
        group_id="g", member_id=member, member_epoch=epoch, **JOIN | fields
    )


def send(sim, request):
    return sim.wait(sim.client.call(request, route=lambda: sim.client.coordinator("g")))


def group_version(sim):
    request = ApiVersionsRequest(client_software_name="a", client_software_version="1")
    found = sim.wait(sim.client.ask(sim[0], request)).finalized_features
    return {each.name: each.max_version_level for each in found}.get("group.version")


def test_a_group_forms_while_a_broker_with_an_old_registration_is_missing(sim):
    sim.wait(sim.client.retry(lambda: sim.client.coordinator("g")))
    leave_behind(sim, 2, features.CLUSTER)

    assert (1, 2) == (group_version(sim), send(sim, heartbeat("a")).member_epoch)


def taken_over(sim):
    """Load a group as from Kafka's log, whose member never comes. Return its partition's log."""
    coordinator = sim.wait(sim.client.retry(lambda: sim.client.coordinator("g")))
    sim.run(0.5)
    state_log = coordinator.node.services.groups.shards.serving("g").state_log
    state_log.append([records.profile("g", "a", Profile())], lambda _: None, lambda: None)
    sim.run(0.5)
    state_log.read_anew()
    sim.run(0.5)
    assert 1 == coordinator.node.services.groups.group("g").members
    return state_log.partition.log


def test_a_group_from_kafkas_log_writes_no_record_before_its_level_is_in_use():
    options = {"group.consumer.session.timeout.ms": "8000", "offsets.topic.num.partitions": "1"}
    with SimCluster(4, voters=3, options=options) as sim:
        sim.start()
        sim.wait(sim.client.retry(lambda: sim.client.coordinator("g")))
        place(sim, GROUPS_TOPIC, [0, 1, 2])
        log = taken_over(sim)

        sim.until(lambda: sim[0].node.services.groups.describe("g").state == "Empty" or log.end > 1)

        is_in_use = sim[0].state.level_in_use >= features.CONSUMER_GROUPS
        assert (True, True) == (log.end > 1, is_in_use)


@pytest.mark.parametrize("seconds", [0.0005, 0.002, 0.005, 0.05])
def test_a_failover_never_finds_half_of_a_change(seconds):
    with SimCluster(5, voters=3, options={"group.consumer.assignment.interval.ms": "0"}) as sim:
        holders = HolderCheck(ReplicaCheck(sim))
        sim.start()
        sim.wait(sim.client.create_topic("t", 4, 3))
        first = send(sim, heartbeat("a"))
        coordinator = sim.wait(sim.client.coordinator("g"))
        joining = sim.spawn(sim.client.call(heartbeat("b"), route=lambda: sim.client.coordinator("g")))
        sim.run(seconds)

        coordinator.power_cut()

        assert [] == sim.wait(joining).assignment.topic_partitions
        kept = send(sim, heartbeat("a", 2, topic_partitions=first.assignment.topic_partitions)).assignment
        send(sim, heartbeat("a", 2, topic_partitions=kept.topic_partitions))
        given = partitions_of(send(sim, heartbeat("b", 3)).assignment.topic_partitions)
        holders.check_told("g", "b", 3, given)
        assert (2, partitions_of(first.assignment.topic_partitions)) == (
            len(given),
            given | partitions_of(kept.topic_partitions),
        )

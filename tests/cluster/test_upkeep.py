"""The controller's upkeep on the cluster's state alone: unclean elections, and cordons of removed brokers."""

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.voters import Voters
from kbroker.config import ConfigOp, Settings
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER
from tests.support.states import TOPIC_ID, Scene


def next_command(scene):
    upkeep = Upkeep(scene.state, Settings({}), voters=Voters([0, 1, 2]), now=0)
    return (decision := upkeep.decide(0)) and decision.command


def without_members(ends):
    """All replicas have left the in-sync set. Those of `ends` run and have reported; the others are down."""
    scene = Scene((0, 1, 2), configs={"unclean.leader.election.enable": "true"})
    scene.fence(0, 1, 2)
    for id in range(3):
        scene.register(id, directory=1)
    for id, end in ends.items():
        scene.unfence(id)
        report = c.ReplicaReport(TOPIC_ID, 0, c.Finding.OFFERED, scene.partition.leader_epoch, end)
        scene.apply(c.ReportReplicas(id, scene.epoch(id), [] if end is None else [report]))
    return scene


@pytest.mark.parametrize(
    "ends, leader",
    [
        ({0: None}, NO_BROKER),
        ({0: 0}, NO_BROKER),
        ({0: 0, 1: 0}, NO_BROKER),
        ({0: 0, 1: 5}, 1),
        ({2: 5}, 2),
        ({0: 0, 1: 0, 2: 0}, 0),
    ],
)
def test_an_automatic_election_takes_an_empty_replica_only_if_all_are_empty(ends, leader):
    scene = without_members(ends)

    if command := next_command(scene):
        scene.apply(command)

    assert leader == scene.partition.leader


def test_a_replica_that_has_reported_an_empty_log_is_not_awaited():
    scene = without_members({0: 0, 1: 0, 2: 0})
    scene.fence(0, 1)

    scene.apply(next_command(scene))

    assert 2 == scene.partition.leader


def test_an_automatic_election_is_refused_if_the_replica_with_records_has_stopped_since_the_decision():
    scene = without_members({0: 0, 1: 5})
    command = next_command(scene)
    scene.fence(1, stopping=True)

    [refusal] = scene.apply(command)

    assert (ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, NO_BROKER) == (refusal.code, scene.partition.leader)


def test_a_cordon_ends_with_the_registration_of_its_broker():
    scene = Scene((0, 1, 2), brokers=5)
    ops = [ConfigOp("cordoned.log.dirs", 0, "*"), ConfigOp("log.retention.ms", 0, "5")]
    scene.apply(c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, id, ops) for id in "34"]))
    scene.fence(3, 4)
    scene.apply(c.UnregisterBroker(4))

    scene.apply(next_command(scene))
    scene.restart(4, directory=1)

    assert [True, False] == [scene.state.is_cordoned(id) for id in (3, 4)]
    assert {"log.retention.ms": "5"} == scene.state.config(ResourceType.BROKER, "4")

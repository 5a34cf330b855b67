"""Fenced brokers, feature levels and installed snapshots in `ClusterState`; the controller's sessions."""

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.controller.fencing import Fencing
from kbroker.cluster.placement import place_in
from kbroker.cluster.sessions import Sessions
from kbroker.cluster.state import ClusterState
from kbroker.config import ConfigOp, ResourceType, Settings
from kbroker.errors import ErrorCode, KafkaError
from tests.support.states import TOPIC_ID, Scene


def test_a_partition_has_no_leader_while_its_broker_is_fenced():
    scene = Scene((1,))

    scene.fence(1)
    assert (-1, 1) == (scene.partition.leader, scene.partition.leader_epoch)
    scene.unfence(1)
    assert (1, 2) == (scene.partition.leader, scene.partition.leader_epoch)


def test_a_late_fencing_spares_the_next_registration():
    scene = Scene((1,))
    late = c.FenceBroker(1, scene.epoch(1))
    scene.restart(1)

    scene.apply(late)

    assert scene.change.empty


def test_a_broker_that_stops_is_not_unfenced():
    scene = Scene((1,))
    scene.fence(1, stopping=True)

    scene.unfence(1)

    assert [0, 2] == list(scene.state.unfenced)


def test_only_a_fenced_broker_is_unregistered():
    scene = Scene((1,))

    assert ErrorCode.INVALID_REQUEST == scene.apply(c.UnregisterBroker(1)).code
    scene.fence(1)
    assert scene.apply(c.UnregisterBroker(1)) is None
    assert ErrorCode.BROKER_ID_NOT_REGISTERED == scene.apply(c.UnregisterBroker(1)).code


def test_one_broker_of_a_lower_level_keeps_replicas_from_all_even_while_it_is_fenced():
    scene = Scene((1,))
    for id, level in enumerate([features.REPLICATION, features.CLUSTER, features.REPLICATION]):
        scene.restart(id, feature_level=level)
    scene.fence(1)
    replicated = c.CreateTopics([c.NewTopic("r", UUID(int=2), [(0, 2)])])

    with pytest.raises(KafkaError, match="unregister broker 1 first"):
        features.check(replicated, scene.state.brokers.values())
    with pytest.raises(KafkaError, match="one replica"):
        place_in(scene.state, partitions=1, replication_factor=2, start=0)
    scene.register(1, feature_level=features.REPLICATION)
    assert [(0, 2)] == place_in(scene.state, partitions=1, replication_factor=2, start=0)


def test_the_first_config_of_a_level_follows_a_command_that_older_versions_understand():
    def setting(name):
        return c.AlterConfigs([c.ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(name, 0, "true")])])

    suspension, level = setting("kbroker.retention.suspended"), features.TOPIC_RESTORE
    creation = c.CreateTopics([c.NewTopic("r", UUID(int=2), [(0,)], {"kbroker.restore.source": "x"})])
    replicated = c.CreateTopics([c.NewTopic("r", UUID(int=2), [(0, 2)])])

    assert [c.UseLevel(level)] * 2 == [features.guard_of(each, level - 1) for each in (suspension, creation)]
    assert features.guard_of(suspension, level) is None
    assert [None, None] == [features.guard_of(each, 0) for each in (setting("preallocate"), replicated)]


def test_an_installed_snapshot_names_all_that_differs():
    scene = Scene((0,), (1,))
    scene.apply(c.CreateTopics([c.NewTopic("again", UUID(int=2), [(0,)])]))
    scene.apply(
        c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, "", [ConfigOp("max.connections", 0, "5")])])
    )
    behind = ClusterState.restore(scene.state.snapshot())
    kept = behind.topics["t"]
    scene.fence(1)
    scene.apply(c.CreatePartitions([c.MorePartitions(TOPIC_ID, 2, [(2,)])]))
    scene.apply(c.DeleteTopics([UUID(int=2)]))
    scene.apply(c.CreateTopics([c.NewTopic("again", UUID(int=3), [(0,)])]))
    scene.apply(c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, "", [], replace=True)]))
    scene.apply(c.AlterQuotas([c.QuotaChange((("user", "a"),), {"producer_byte_rate": 1.0})]))

    change = behind.install(scene.state.snapshot())

    assert scene.state.snapshot() == behind.snapshot()
    assert [2, 3] == [topic.id.int for topic in change.topics_deleted + change.topics_created]
    assert [(kept, 1), (kept, 2)] == change.partitions_changed
    assert ([1], [(ResourceType.BROKER, "")]) == (change.brokers_changed, change.configs_changed)
    assert change.quotas_changed
    assert behind.install(scene.state.snapshot()).empty


def test_time_in_which_the_controller_did_not_run_is_no_silence_of_the_brokers():
    scene = Scene((0,), brokers=1)
    controller = Fencing(scene.state, Sessions(scene.state, Settings({}), 0), tick_seconds=0.5, now=0)

    controller.tick(3600)
    assert controller.decide({}) is None
    for tick in range(20):
        controller.tick(3600 + tick / 2)
    assert c.FenceBroker(0, scene.epoch(0)) == controller.decide({}).command


def test_heartbeats_of_a_broker_that_recovers_its_logs_do_not_unfence_it():
    scene = Scene((0,))
    controller = Fencing(scene.state, Sessions(scene.state, Settings({}), 0), tick_seconds=0.5, now=0)
    controller.heard(0, scene.epoch(0), ready=True)
    scene.register(0)

    assert not controller.heard(0, scene.epoch(0), ready=False)
    assert controller.decide({}) is None


def test_after_an_upgrade_a_lease_waits_until_its_session_is_recorded_again():
    scene = Scene((0,))
    scene.restart(2, feature_level=features.SESSIONS - 1)
    scene.restart(2)
    sessions = Sessions(scene.state, Settings({}), 0)
    sessions.told(1, 20_000)
    controller = Fencing(scene.state, sessions, tick_seconds=0.5, now=0)
    assert not controller.heard(1, scene.epoch(1), ready=True)

    scene.apply(controller.decide({}).command)

    assert controller.heard(1, scene.epoch(1), ready=True)
    assert 20 == Sessions(scene.state, Settings({}), 0).silence_seconds_max(scene.state.brokers[1])


@pytest.mark.parametrize(("upgraded_at", "fenced_at"), [(None, 109.5), (98, 107.5), (50, 104)])
def test_a_new_controller_outwaits_the_leases_of_an_older_version(upgraded_at, fenced_at):
    scene = Scene((0,))
    scene.restart(2, feature_level=features.SESSIONS - 1)
    sessions = Sessions(scene.state, Settings({}), 0)
    assert [3, 3, 9] == [sessions.lease_seconds(each) for each in scene.state.brokers.values()]
    if upgraded_at:
        scene.restart(2)
        for id in 0, 1:  # as the controller of that time does
            scene.apply(c.UnfenceBroker(id, scene.epoch(id), session_ms=3000))
        sessions.brokers_changed(upgraded_at)
    controller, now = Fencing(scene.state, sessions, tick_seconds=0.5, now=100), 100
    controller.heard(0, scene.epoch(0), ready=True)

    while controller.decide({}) is None and now < 200:
        controller.tick(now := now + 0.5)

    assert fenced_at == now


@pytest.mark.parametrize(("silence", "fenced_at"), [(0, 103.25), (1.5, 101.75), (2.9, 101.5), (3, 103.5)])
def test_a_former_controller_keeps_a_third_of_its_session_and_all_of_it_after_an_outage(silence, fenced_at):
    scene = Scene((0,))
    sessions = Sessions(scene.state, Settings({}), 0)
    controller, now = Fencing(scene.state, sessions, tick_seconds=0.25, now=100), 100
    controller.count_earlier_silence(2, silence)

    while controller.decide({}) is None and now < 200:
        for id in 0, 1:
            controller.heard(id, scene.epoch(id), ready=True)
        controller.tick(now := now + 0.25)

    assert (fenced_at, c.FenceBroker(2, scene.epoch(2))) == (now, controller.decide({}).command)

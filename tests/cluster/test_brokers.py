"""Fenced brokers, feature levels and installed snapshots in `ClusterState`; the controller's sessions."""

from contextlib import nullcontext
from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.controller.fencing import Fencing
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


@pytest.mark.parametrize(
    ("stored", "needed", "is_allowed"),
    [
        (features.LEVEL, features.LEVEL + 1, False),
        (features.CLUSTER, features.OLDEST_ROLLING_LEVEL, True),
        (features.TRANSACTIONS - 1, features.TRANSACTIONS, False),
        (features.SHARE_GROUPS - 1, features.SHARE_GROUPS, False),
    ],
)
def test_a_fenced_broker_holds_back_only_new_levels_transactions_and_share_groups(stored, needed, is_allowed):
    scene = Scene((1,))
    for id, level in enumerate([needed, stored, needed]):
        scene.restart(id, feature_level=level)
    scene.fence(1)

    with nullcontext() if is_allowed else pytest.raises(KafkaError, match="unregister broker 1 first"):
        features.check(c.UseLevel(needed), scene.state.brokers.values())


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
    controller = Fencing(scene.state, Sessions(scene.state, Settings({})), tick_seconds=0.5, now=0)

    controller.tick(3600)
    assert controller.decide({}) is None
    for tick in range(20):
        controller.tick(3600 + tick / 2)
    assert c.FenceBroker(0, scene.epoch(0)) == controller.decide({}).command


def test_heartbeats_of_a_broker_that_recovers_its_logs_do_not_unfence_it():
    scene = Scene((0,))
    controller = Fencing(scene.state, Sessions(scene.state, Settings({})), tick_seconds=0.5, now=0)
    controller.heard(0, scene.epoch(0), ready=True)
    scene.register(0)

    assert not controller.heard(0, scene.epoch(0), ready=False)
    assert controller.decide({}) is None


def test_after_an_upgrade_a_lease_waits_until_its_session_is_recorded_again():
    scene = Scene((0,))
    scene.restart(2, feature_level=features.SESSIONS - 1)
    scene.restart(2)
    sessions = Sessions(scene.state, Settings({}))
    sessions.told(1, 20_000)
    controller = Fencing(scene.state, sessions, tick_seconds=0.5, now=0)
    assert not controller.heard(1, scene.epoch(1), ready=True)

    scene.apply(controller.decide({}).command)

    assert controller.heard(1, scene.epoch(1), ready=True)
    assert 20 == Sessions(scene.state, Settings({})).silence_seconds_max(scene.state.brokers[1])


@pytest.mark.parametrize(("level", "session_ms", "fenced_at"), [(features.LEVEL, 3000, 104), (1, 0, 110)])
def test_a_new_controller_waits_9_seconds_only_for_a_registration_without_a_session(
    level, session_ms, fenced_at
):
    scene = Scene((0,))
    scene.restart(2, feature_level=level, session_ms=session_ms)
    controller, now = (
        Fencing(scene.state, Sessions(scene.state, Settings({})), tick_seconds=0.5, now=100),
        100,
    )

    while controller.decide({}) is None and now < 200:
        for id in 0, 1:
            controller.heard(id, scene.epoch(id), ready=True)
        controller.tick(now := now + 0.5)

    assert (fenced_at, c.FenceBroker(2, scene.epoch(2))) == (now, controller.decide({}).command)


@pytest.mark.parametrize(("silence", "fenced_at"), [(0, 103.25), (1.5, 101.75), (2.9, 101.5), (3, 103.5)])
def test_a_former_controller_keeps_a_third_of_its_session_and_all_of_it_after_an_outage(silence, fenced_at):
    scene = Scene((0,))
    sessions = Sessions(scene.state, Settings({}))
    controller, now = Fencing(scene.state, sessions, tick_seconds=0.25, now=100), 100
    controller.count_earlier_silence(2, silence)

    while controller.decide({}) is None and now < 200:
        for id in 0, 1:
            controller.heard(id, scene.epoch(id), ready=True)
        controller.tick(now := now + 0.25)

    assert (fenced_at, c.FenceBroker(2, scene.epoch(2))) == (now, controller.decide({}).command)

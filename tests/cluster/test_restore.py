"""The cluster's state during a restore from a backup."""

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features, restored_state, snapshot
from kbroker.cluster.state import ClusterState
from kbroker.config import ResourceType, Settings
from kbroker.config.alter import ConfigOp
from kbroker.model import NO_BROKER
from tests.support.states import TOPIC_ID, Scene


@pytest.fixture
def lost():
    scene = Scene((2, 0, 1), (2, 1, 0), (2, 0, 1), configs={"min.insync.replicas": "2", "retention.ms": "5"})
    scene.apply(c.FormCluster("lost"))
    scene.apply(c.AllocateProducerIds(0, 1000))
    scene.apply(c.AlterQuotas([c.QuotaChange((("user", "anne"),), {"producer_byte_rate": 1.0})]))
    changes = [
        c.ConfigChange(ResourceType.BROKER, each, [ConfigOp("log.retention.ms", 0, "7")])
        for each in ("", "1")
    ]
    scene.apply(c.AlterConfigs(changes))
    scene.fence(1)
    return scene.state


class NewCluster(Scene):
    def __init__(self, *ids):
        self.state = ClusterState()
        self.apply(c.FormCluster("new"))
        for id in ids:
            self.register(id)

    def begin(self, lost, point=1):
        self.fitted = restored_state.fit(snapshot.decode(lost.snapshot()), self.state.brokers)
        awaited = dict.fromkeys(self.state.brokers, c.NOT_RESTORED)
        self.apply(
            c.BeginRestore(
                c.Restore("s3://b/p", "", point, b"", 0, 0, awaited), snapshot.encode(self.fitted.state)
            )
        )
        return self

    def report(self, *ids):
        for id in ids:
            self.apply(c.ReportRestored(id, self.epoch(id)))

    def replicas(self):
        return [each.replicas for each in self.state.topics["t"].partitions]


def test_the_same_brokers_get_the_same_replicas_all_in_sync_in_a_cluster_of_their_own(lost):
    new = NewCluster(0, 1, 2).begin(lost)

    assert [(2, 0, 1), (2, 1, 0), (2, 0, 1)] == new.replicas()
    assert (NO_BROKER, 1000, (2, 0, 1)) == (
        new.partition.leader,
        new.partition.leader_epoch,
        new.partition.isr,
    )
    assert ("new", TOPIC_ID, 1_001_000) == (
        new.state.cluster_id,
        new.state.topics["t"].id,
        new.state.next_producer_id,
    )
    assert lost.quotas == new.state.quotas
    assert {(ResourceType.TOPIC, "t"), (ResourceType.BROKER, "")} == new.state.configs.keys()
    assert ([], [], ["1"]) == new.fitted[1:]


def test_fewer_brokers_get_fewer_replicas_and_a_minimum_that_they_can_meet(lost):
    new = NewCluster(7).begin(lost)

    assert [(7,)] * 3 == new.replicas()
    assert {"min.insync.replicas": "1", "retention.ms": "5"} == new.state.topic_config("t")
    assert (["t"], ["t"]) == new.fitted[1:3]


def test_more_brokers_share_the_replicas(lost):
    replicas = NewCluster(0, 1, 2, 3, 4).begin(lost).replicas()

    assert [3, 3, 3] == [len(set(each)) for each in replicas]
    assert {0, 1, 2, 3, 4} == set().union(*replicas)


def test_no_broker_is_unfenced_until_each_present_registration_has_reported(lost):
    new = NewCluster(0, 1, 2).begin(lost)
    new.report(0, 1)
    old_epoch = new.epoch(1)
    new.register(1, directory=9)  # its disk was replaced
    new.report(2)
    new.apply(c.ReportRestored(1, old_epoch))
    new.unfence(0)
    new.state = ClusterState.restore(new.state.snapshot())

    assert ([1], {}) == (new.state.restore_awaits(), new.state.unfenced)

    new.report(1)
    new.unfence(1)

    assert not new.state.is_restoring
    assert (1, (2, 0, 1)) == (new.partition.leader, new.partition.isr)


def test_only_the_first_restore_of_an_unused_cluster_counts(lost):
    serving, with_topic = NewCluster(0), NewCluster(0)
    serving.unfence(0)
    with_topic.apply(c.CreateTopics([c.NewTopic("own", UUID(int=5), [(0,)])]))

    assert [None, None] == [each.begin(lost).state.restored for each in (serving, with_topic)]
    assert ["own"] == list(with_topic.state.topics)
    assert 1 == NewCluster(0).begin(lost).begin(lost, point=2).state.restored.point


def test_a_new_loss_makes_every_broker_report_again(lost):
    new, loss = NewCluster(0, 1).begin(lost), c.Loss(TOPIC_ID, 0, 5, 9)
    new.report(0)
    new.apply(c.NoteLosses([loss]))
    new.report(1)  # it had filled its logs before
    new.state = ClusterState.restore(new.state.snapshot())
    assert ([0, 1], (loss,)) == (new.state.restore_awaits(), new.state.losses_of(TOPIC_ID, 0))

    new.apply(c.ReportRestored(0, new.epoch(0), losses=1))
    new.apply(c.NoteLosses([loss]))

    assert [1] == new.state.restore_awaits()


def test_a_point_has_no_config_of_a_single_broker_and_no_password(lost):
    secrets = {
        "0": ConfigOp("listener.name.ssl.ssl.keystore.key", 0, "SECRET"),
        "1": ConfigOp("ssl.keystore.location", 0, "/SECRET"),
        "": ConfigOp("ssl.key.password", 0, "SECRET"),
    }
    lost.apply(c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, id, [op]) for id, op in secrets.items()]))

    saved = restored_state.for_point(lost.saved(), Settings({}))

    assert b"SECRET" in lost.snapshot()
    assert b"SECRET" not in snapshot.encode(saved)
    assert {"log.retention.ms": "7"} == restored_state.configs_of(saved, ResourceType.BROKER, "")
    assert ["0", "1"] == restored_state.fit(saved, lost.brokers).brokers_with_configs


def test_a_point_has_the_defaults_of_retention_and_no_topic_that_is_being_restored(lost):
    lost.apply(c.CreateTopics([c.NewTopic("half", UUID(int=5), [(0,)], {"kbroker.restore.source": "1/a/b"})]))
    lost.apply(c.Reassign([c.NewReplicas(UUID(int=5), 0, (2,))]))
    settings = Settings({"log.retention.hours": "2", "log.cleanup.policy": "delete,compact"})

    saved = restored_state.for_point(lost.saved(), settings)

    assert {"retention.ms": "7200000", "cleanup.policy": "compact,delete"} == restored_state.other_defaults(
        saved, restored_state.topic_defaults(Settings({}))
    )
    state = ClusterState.restore(snapshot.encode(saved))
    assert (["t"], {}) == (list(state.topics), state.topic_config("half"))


@pytest.mark.parametrize("name", ["kbroker.restore.source", "kbroker.retention.suspended"])
def test_a_topic_gets_no_config_of_a_restore_while_an_older_broker_would_ignore_it(name):
    creation = c.CreateTopics([c.NewTopic("new", UUID(int=5), [(0,)], {name: "true"})])
    change = c.AlterConfigs([c.ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(name, 0, "true")])])

    assert [features.TOPIC_RESTORE] * 2 == [features.level_of(creation), features.level_of(change)]


def test_only_a_longer_retention_in_the_new_options_wins_over_the_points(lost):
    saved = restored_state.for_point(lost.saved(), Settings({"log.retention.hours": "24"}))
    options = [{}, *({"log.retention.hours": each} for each in ("1", "48", "-1"))]

    assert [{"retention.ms": "86400000"}] * 2 + [{}] * 2 == [
        restored_state.former_defaults(saved, Settings(each)) for each in options
    ]

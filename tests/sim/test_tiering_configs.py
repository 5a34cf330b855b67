"""Switching tiering on and off in a cluster."""

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import AlterConfigs, ConfigChange
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config.alter import SET, ConfigOp
from kbroker.config.options import ResourceType
from kbroker.config.tiering import DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, SYSTEM_ENABLE
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.errors import ErrorCode, KafkaError
from kbroker.replication import cleaner
from tests.sim.backups import OPTIONS, backed_up, write
from tests.sim.cluster import SimCluster
from tests.sim.tiered import TIERED, archived, numbered, offloaded, partition_of, tiered


def change(name, value):
    return ConfigChange(ResourceType.TOPIC, "t", [ConfigOp(name, SET, value)])


def test_a_broker_without_a_bucket_is_named_and_no_level_is_used():
    with SimCluster(3, voters=3, options=OPTIONS) as sim:
        sim.start()
        sim.stop(sim[2])
        sim[2].options["kbroker.bucket.url"] = ""
        sim.start()
        sim.wait(sim.client.create_topic("t"))

        for broker in sim[0], sim[2]:
            with pytest.raises(KafkaError, match="not set on broker 2"):
                sim.wait(sim.client.create_topic("u", config=TIERED, at=broker))
            with pytest.raises(KafkaError, match="not set on broker 2"):
                sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "true", at=broker))

        assert features.TIERING > sim.newest.state.level_in_use


def test_one_live_broker_forbids_new_tiered_topics_and_is_named():
    with SimCluster(3, voters=3, options=OPTIONS) as sim:
        sim[1].options[SYSTEM_ENABLE], sim[2].options[SYSTEM_ENABLE] = "true", "false"
        sim.start()
        sim.wait(sim.client.create_topic("t"))

        for broker in sim.brokers:
            with pytest.raises(KafkaError, match=f"broker 2 has {SYSTEM_ENABLE}=false"):
                sim.wait(sim.client.create_topic("u", config=TIERED, at=broker))
            with pytest.raises(KafkaError, match=f"broker 2 has {SYSTEM_ENABLE}=false"):
                sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "true", at=broker))
        assert features.TIERING > sim.newest.state.level_in_use

        sim.stop(sim[2])
        sim.until(lambda: 2 not in sim[0].state.unfenced)
        sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "true", at=sim[0]))


def test_under_the_ban_a_tiered_topic_is_still_read_sealed_and_changed_and_a_restored_one_is_tiered():
    with tiered() as sim:
        offloaded(sim, *numbered(5))
        sim.stop(sim[0])
        sim[0].options[SYSTEM_ENABLE] = "false"
        sim.start(sim[0])

        offloaded(sim, *numbered(10, 5))
        assert (numbered(9), numbered(10)) == (archived(sim), sim.wait(sim.client.values("t")))
        sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "true"))

        sim.wait(sim.client.create_topic("copy", config={RESTORE_SOURCE: "1/here"}))
        sim.wait(sim.client.set_config("copy", REMOTE_STORAGE_ENABLE, "true"))
        assert "true" == sim.wait(sim.client.config("copy", REMOTE_STORAGE_ENABLE))


def test_an_internal_topic_is_never_tiered():
    with backed_up() as sim, pytest.raises(KafkaError, match="cannot be tiered"):
        sim.wait(sim.client.create_topic(GROUPS_TOPIC, config=TIERED))


def test_changes_that_were_checked_against_an_older_state_neither_compact_nor_drop_an_archive():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        late = AlterConfigs([change("cleanup.policy", "compact"), change(REMOTE_STORAGE_ENABLE, "false")])

        assert [ErrorCode.INVALID_CONFIG] * 2 == [each.code for each in sim.propose(sim[0], late)]
        assert numbered(9) == archived(sim)

        sim.wait(sim.client.set_config("t", DELETE_ON_DISABLE, "true"))
        sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "false"))
        assert ([], 9) == (archived(sim), partition_of(sim).start)


def test_a_compaction_that_is_under_way_when_tiering_begins_removes_nothing(monkeypatch):
    with backed_up(config=TIERED | {REMOTE_STORAGE_ENABLE: "false", "local.retention.bytes": "-1"}) as sim:
        write(sim, *numbered(10), key=b"k")
        installations, start = [], cleaner._Cleaning.start

        def start_and_hold(cleaning):
            cleaning._when_free = lambda partition, seconds, go_on: installations.append(go_on)
            start(cleaning)

        monkeypatch.setattr(cleaner._Cleaning, "start", start_and_hold)
        sim.wait(sim.client.set_config("t", "cleanup.policy", "compact"))
        sim.until(lambda: installations)
        sim.wait(sim.client.set_config("t", "cleanup.policy", "delete"))
        sim.wait(sim.client.set_config("t", REMOTE_STORAGE_ENABLE, "true"))
        partition_of(sim).log.context.queue.later(installations[0])
        sim.run(5)

        assert (numbered(9), numbered(10)) == (archived(sim), sim.wait(sim.client.values("t")))

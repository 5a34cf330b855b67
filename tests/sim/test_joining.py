"""A broker's start and stop in a cluster: what it may touch and answer before it has caught up, and restored copies."""

import asyncio
from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config import ConfigOp, ResourceType
from kbroker.errors import KafkaError, StartError
from kbroker.node import startup
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster


def write(sim, topic, broker, *values):
    sim.wait(sim.client.create_topic(topic, replicas=[[broker]]))
    sim.wait(sim.client.produce(topic, 0, *values))


def folders(broker, part):
    return [name for name in broker.disk.list(DATA_DIR) if part in name]


def meta(broker):
    return broker.disk.read(f"{DATA_DIR}/meta.properties").decode()


def directory_of(sim, id):
    return sim.newest.state.brokers[id].directory


def test_no_cluster_id_is_invented_before_all_voters_are_there():
    with SimCluster(3) as sim:
        sim[0].start()
        sim[1].start()
        sim.run(3)
        assert "cluster.id" not in meta(sim[0]) + meta(sim[1])

        sim.start()

        assert all(f"cluster.id={sim[0].state.cluster_id}\n" in meta(each) for each in sim.brokers)


@pytest.mark.parametrize("slow", range(3))
def test_the_first_topic_of_a_new_cluster_is_spread_over_all_voters(slow):
    with SimCluster(3) as sim:
        sim[slow].disk_seconds = 0.3
        for broker in sim.brokers:
            broker.start()
        sim.until(lambda: sim.newest)

        sim.wait(sim.client.create_topic("t", 3, 1, at=sim.newest))

        assert {0, 1, 2} == {sim.leader_of("t", index).id for index in range(3)}


def test_a_newcomer_with_a_waiting_voters_id_ends_and_starts_once_its_id_is_corrected():
    with SimCluster(3) as sim:
        sim[0].start()
        sim.run(1)
        sim[1].options["node.id"] = "0"
        sim[1].start()
        sim.until(lambda: not sim[1].running)
        assert "two running brokers" in str(sim[1].error)

        sim[1].options["node.id"] = "1"
        sim.start()

        assert "node.id=1" in meta(sim[1])


def test_a_voter_waits_on_when_it_finds_its_id_at_another_voters_address():
    with SimCluster(3) as sim:
        sim[1].options["node.id"] = "0"
        sim[1].start()
        sim.run(1)

        sim[0].start()
        sim.run(6)

        assert sim[0].running
        assert "two running brokers" in sim[0].lines("waiting for the cluster")[0]


def test_a_broker_without_a_majority_says_who_is_missing_and_answers_no_client(sim):
    write(sim, "t", 0, b"a")
    sim.stop()

    sim[0].start()
    sim.run(41)

    lines = sim[0].lines("waiting for the cluster")
    assert 8 == len(lines)
    assert sim[1].ip in lines[-1]
    assert sim[2].ip in sim[0].node.health.why_not_ready
    with pytest.raises(KafkaError) as refused:
        sim.wait(sim.client.metadata(at=sim[0]))
    assert refused.value.code.retriable
    sim.start(sim[0], sim[1])
    assert [b"a"] == sim.wait(sim.client.values("t"))
    assert sim[0].node.health.why_not_ready is None


def test_a_restarted_broker_does_not_take_its_own_folders_for_strays(sim):
    write(sim, "t", 1, b"a")
    sim[1].kill()

    sim.start()

    assert [] == folders(sim[1], "-stray")
    assert [b"a"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("state_is_empty", [False, True])
def test_a_topic_that_was_deleted_while_its_broker_was_away_stays_deleted(sim, state_is_empty):
    write(sim, "orders", 1, b"a")
    sim[1].kill()
    if state_is_empty:
        sim[1].remove("cluster")
    sim.wait(sim.client.delete_topic("orders"))

    sim.start()
    sim.run(1)

    assert [{}] * 3 == [each.state.topics for each in sim.brokers]
    assert folders(sim[1], "-trash") == folders(sim[1], "orders")


def test_records_without_a_topic_id_are_put_aside_although_their_topic_is_gone(sim):
    write(sim, "orders", 1, b"a")
    sim[1].kill()
    sim[1].remove("orders-0/partition.metadata")
    sim.wait(sim.client.delete_topic("orders"))

    sim.start()

    assert 1 == len(folders(sim[1], "-stray"))


@pytest.mark.parametrize("other, left", [(f"{0:020}.log", 0), ("notes.txt", 1)])
def test_a_new_folder_with_a_torn_topic_id_is_removed_unless_it_has_other_files(sim, other, left):
    sim[1].kill()
    sim[1].disk.mkdir(f"{DATA_DIR}/orders-0")
    sim[1].disk.open(f"{DATA_DIR}/orders-0/partition.metadata", create=True).append([b"vers"])
    sim[1].disk.open(f"{DATA_DIR}/orders-0/{other}", create=True)

    sim.start()

    assert left == sim[1].disk.list(DATA_DIR).count("orders-0")


def test_catching_up_on_an_old_deletion_spares_the_newer_topic_of_that_name(sim):
    write(sim, "t", 1, b"old")
    sim.run(1)
    sim.propose(sim[0], c.AllocateProducerIds(0, 1))  # the journal notes that the topic is committed
    before = sim[1].copy_disk().find(f"{DATA_DIR}/cluster")
    sim.wait(sim.client.delete_topic("t"))
    write(sim, "t", 1, b"new")
    sim[1].kill()
    sim[1].disk.find(DATA_DIR).names["cluster"] = before

    sim.start()

    assert [b"new"] == sim.wait(sim.client.values("t"))


def test_a_topic_that_is_replaced_while_its_log_is_recovered_begins_empty(sim, monkeypatch):
    replaced, open_partitions = asyncio.Event(), startup.open_partitions

    async def slowly(*arguments):
        await open_partitions(*arguments)
        await replaced.wait()

    monkeypatch.setattr(startup, "open_partitions", slowly)
    write(sim, "t", 2, b"old")
    sim[2].kill()
    sim[2].start()
    sim.until(lambda: sim[2].node.directory.logs)

    sim.wait(sim.client.delete_topic("t", at=sim[0]))
    sim.propose(sim[0], c.CreateTopics([c.NewTopic("t", UUID(int=1), [(2,)])]))
    assert not sim[2].serving
    replaced.set()

    assert 0 == sim.wait(sim.client.produce("t", 0, b"new"))


def test_a_replaced_broker_obeys_the_configs_and_quotas_of_the_cluster(sim):
    change = c.ConfigChange(ResourceType.BROKER, "", [ConfigOp("message.max.bytes", 0, "5000")])
    sim.propose(sim[0], c.AlterConfigs([change]))
    sim.wait(sim.client.set_quota("app", "producer_byte_rate", 1024))
    sim[2].kill()
    sim[2].wipe()

    sim.start()

    assert 5000 == sim[2].node.settings.message_max_bytes
    assert 1024 == sim.wait(sim.client.quota("app", "producer_byte_rate", at=sim[2]))


def test_a_running_broker_follows_the_changes_in_a_snapshot_that_it_is_sent(sim):
    controller = sim.controller()
    behind = sim.others(controller)[0]
    write(sim, "orders", behind.id, b"a")
    sim.isolate(behind)
    sim.break_connections(behind)
    change = c.ConfigChange(ResourceType.BROKER, "", [ConfigOp("message.max.bytes", 0, "5000")])
    sim.propose(controller, c.AlterConfigs([change]))
    sim.wait(sim.client.delete_topic("orders", at=controller))
    missed = controller.node.cluster.status.index
    for _ in range(40):  # the journal is compacted several times
        sim.propose(controller, c.FormCluster("x" * 100_000))
    assert missed < controller.node.cluster.status.snapshot_index

    sim.heal()
    sim.until(lambda: not behind.state.topics)

    assert missed < behind.node.cluster.status.snapshot_index
    assert 5000 == behind.node.settings.message_max_bytes
    assert "orders-0" not in folders(behind, "orders")


def test_all_brokers_find_a_group_in_one_place_after_its_topic_has_grown(sim):
    sim.wait(sim.client.retry(lambda: sim.client.coordinator("g")))
    before = [sim[0].node.groups.partition_of(name) for name in "abcdefgh"]
    sim.propose(
        sim[0], c.CreatePartitions([c.MorePartitions(sim[0].state.topics[GROUPS_TOPIC].id, 3, [(0,)])])
    )

    sim.stop(sim[1])
    sim.start()

    assert before == [sim[1].node.groups.partition_of(name) for name in "abcdefgh"]


def test_a_broker_that_ran_alone_brings_its_records_and_offsets_into_a_cluster():
    with SimCluster(3) as sim:
        voters = sim[1].options.pop("kbroker.cluster.voters")
        sim.start(sim[1])
        write(sim, "t", 1, b"a")
        sim.wait(sim.client.commit("g", "t", 0, 1))
        before = sim[1].state.cluster_id, directory_of(sim, 1)
        sim.stop(sim[1])

        sim[1].options["kbroker.cluster.voters"] = voters
        sim.start()

        assert before == (sim[2].state.cluster_id, directory_of(sim, 1))
        assert [b"a"] == sim.wait(sim.client.values("t"))
        assert 1 == sim.wait(sim.client.committed("g", "t", 0))


# -- copies


@pytest.mark.parametrize("id", [2, 3], ids=["a voter", "without a vote"])
@pytest.mark.parametrize("killed_while_waiting", [False, True])
def test_a_copy_from_a_clean_stop_counts_as_a_new_directory(id, killed_while_waiting):
    with SimCluster(4, voters=3) as sim:
        sim.start()
        broker, before = sim[id], directory_of(sim, id)
        write(sim, "t", id, b"copied")
        sim.stop(broker)
        backup = broker.copy_disk()
        sim.start()
        sim.wait(sim.client.produce("t", 0, b"later"))
        assert before == directory_of(sim, id)
        sim.stop(broker)

        broker.restore(backup)
        if killed_while_waiting:
            sim.isolate(broker)
            broker.start()
            sim.run(2)
            broker.kill()
            sim.heal()
        sim.start()

        assert before != directory_of(sim, id)
        assert broker.lines("older copy")
        assert [b"copied"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("removed", ["cluster", "cluster/raft.journal"])
def test_a_copy_of_a_running_broker_without_its_cluster_log_counts_as_a_new_directory(sim, removed):
    write(sim, "kept", 2, b"copied")
    write(sim, "deleted", 2, b"copied")
    backup, before = sim[2].copy_disk(), directory_of(sim, 2)
    sim.wait(sim.client.delete_topic("deleted"))
    sim[2].kill()

    sim[2].restore(backup)
    sim[2].remove(removed)
    sim.start()

    assert before != directory_of(sim, 2)
    assert ["kept"] == list(sim[2].state.topics)
    assert [b"copied"] == sim.wait(sim.client.values("kept"))


def test_copies_of_all_brokers_from_one_clean_stop_are_the_cluster_as_it_was(sim):
    write(sim, "t", 1, b"copied")
    sim.stop()
    backups = [each.copy_disk() for each in sim.brokers]
    sim.start()
    sim.wait(sim.client.delete_topic("t"))
    sim.stop()

    for broker, backup in zip(sim.brokers, backups, strict=True):
        broker.restore(backup)
    sim.start()

    assert [b"copied"] == sim.wait(sim.client.values("t"))
    assert not any(each.lines("older copy") for each in sim.brokers)


def test_folders_without_any_cluster_log_form_no_new_cluster(sim):
    write(sim, "orders", 1, b"a")
    sim.stop()
    for broker in sim.brokers:
        broker.remove("cluster")

    with pytest.raises(StartError):
        sim.start()

    assert ["orders-0"] == folders(sim[1], "orders")


# -- SIGTERM


def test_a_start_can_be_stopped_after_any_event_and_the_directory_stays_the_same(sim):
    write(sim, "t", 2, b"a")
    before, events = directory_of(sim, 2), []
    sim[2].observers.append(events.append)
    sim.stop(sim[2])

    for count in range(1, 1000, 2):
        events.clear()
        sim[2].start()
        sim.until(lambda count=count: len(events) >= count or sim[2].serving)
        if sim[2].serving:
            break
        sim[2].stop()
        sim.until(lambda: not sim[2].running, 5)
        assert sim[2].error is None

    assert count > 10
    assert before == directory_of(sim, 2)
    assert [b"a"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("others", ["stop", "kill", "pause"])
@pytest.mark.parametrize("id", range(2))
def test_a_stop_without_a_majority_is_clean_within_seconds(sim, others, id):
    write(sim, "t", id, b"a")
    for broker in sim.others(sim[id]):
        getattr(broker, others)()

    sim[id].stop()
    sim.until(lambda: not sim[id].running, 5)

    assert folders(sim[id], "cleanshutdown")

"""A partition whose only replica is lost has no leader until its files return or the loss is accepted."""

from contextlib import nullcontext, suppress
from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.cluster import ElectLeadersRequest, TopicPartitions
from kbroker.protocol.messages.own import (
    AlterMovesRequest,
    DescribeLostPartitionsRequest,
    DescribeMovesRequest,
    DescribeRefusalsRequest,
)
from tests.sim.backups import SWEEPING, accept_loss, ask, backed_up, saved, swept, write
from tests.sim.borrowing import restore
from tests.sim.broker import DATA_DIR
from tests.sim.checks.points import Saved, garbage_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.faults.losses import mount_late
from tests.sim.faults.strike import Strike
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import Violation

pytestmark = pytest.mark.slow

NO_BUCKET = {"kbroker.bucket.url": ""}


def leaders(sim, topic="t"):
    return [each.leader for each in sim.newest.state.topics[topic].partitions]


def values(sim, topic="t", partition=0):
    return sim.wait(sim.client.values(topic, partition))


def losses(sim):
    return sim.wait(sim.client.ask_controller(DescribeLostPartitionsRequest())).losses


def restart(sim, broker, change=lambda: None):
    sim.stop(broker)
    change()
    sim.start(broker)
    sim.run(0.5)


def start_without_volume(sim, broker):
    """Return the volume."""
    sim.stop(broker)
    volume = broker.copy_disk()
    broker.wipe()
    sim.start(broker)
    sim.run(0.5)
    return volume


def mount(sim, broker, volume):
    restart(sim, broker, lambda: broker.restore(volume))


def move(broker, source, target):
    broker.disk.rename(source, target)
    for folder in (source, target):
        broker.disk.sync_dir(folder.rpartition("/")[0] or "/")


def test_no_write_is_acknowledged_until_the_volume_is_mounted_and_other_topics_continue():
    with backed_up(3, NO_BUCKET, replicas=[[2], [2], [0]]) as sim:
        sim.wait(sim.client.create_topic("safe", replicas=[[2, 1, 0]]))
        write(sim, b"before")
        write(sim, b"replicated", topic="safe")
        sim.stop(sim[2])
        sim.run(0.5)
        while_down = sim.wait(sim.client.metadata("t")).topics[0].partitions[0]
        volume = sim[2].copy_disk()
        sim[2].wipe()
        during = sim.spawn(sim.client.produce("t", 0, b"during"))

        sim.start(sim[2])
        sim.until(lambda: 2 in sim.newest.state.topics["safe"].partitions[0].isr)
        sim.run(1)

        assert ([-1, -1, 0], False) == (leaders(sim), during.done())
        assert while_down == sim.wait(sim.client.metadata("t")).topics[0].partitions[0]
        assert [([0, 1], True)] == [(each.partitions, each.is_offline) for each in losses(sim)]
        [line] = sim[2].lines("their partitions are offline")
        assert "`kbroker cluster accept-loss t`" in line

        mount(sim, sim[2], volume)

        assert ([2, 2, 0], []) == (leaders(sim), losses(sim))  # partition 1 was never written
        sim.until(during.done)
        assert [b"before", b"during"] == values(sim)


def test_the_partition_stays_offline_through_restarts_on_other_empty_directories():
    with backed_up(3, NO_BUCKET, replicas=[[2], [2]]) as sim:
        write(sim, b"before")
        volume = start_without_volume(sim, sim[2])

        restart(sim, sim[2])
        assert [-1, -1] == leaders(sim)
        start_without_volume(sim, sim[2])
        assert ([-1, -1], 1) == (leaders(sim), len(losses(sim)))

        mount(sim, sim[2], volume)
        assert ([2, 2], [b"before"]) == (leaders(sim), values(sim))


def test_a_folder_that_the_mounted_volume_has_lost_stays_offline():
    with backed_up(3, NO_BUCKET, replicas=[[2], [2]]) as sim:
        write(sim, b"lost")
        sim.run(1)
        sim[2].kill()
        sim[2].remove("t-0")
        volume = sim[2].copy_disk()
        sim[2].wipe()
        sim.start(sim[2])

        mount(sim, sim[2], volume)
        assert [-1, 2] == leaders(sim)
        restart(sim, sim[2], lambda: sim[2].remove("recovery-point-offset-checkpoint"))  # the last evidence
        assert [-1, 2] == leaders(sim)


def test_a_topic_that_was_created_without_the_volume_is_offline_once_the_volume_is_mounted():
    with backed_up(3, NO_BUCKET, replicas=[[2]]) as sim:
        volume = start_without_volume(sim, sim[2])
        sim.wait(sim.client.create_topic("new", replicas=[[2]]))
        write(sim, b"below the mount point", topic="new")

        mount(sim, sim[2], volume)

        assert ([2], [-1]) == (leaders(sim), leaders(sim, "new"))


@pytest.mark.parametrize("size", [1, 3])
def test_a_group_gets_every_record_of_a_folder_that_is_put_back(size):
    with backed_up(size, NO_BUCKET, replicas=[[0], [0]]) as sim:
        write(sim, b"read", b"unread")
        sim.wait(sim.client.commit("g", "t", 0, 1))
        restart(sim, sim[0], lambda: move(sim[0], f"{DATA_DIR}/t-0", "/away"))
        during = sim.spawn(sim.client.produce("t", 0, b"during"))
        write(sim, b"other", partition=1)
        restart(sim, sim[0])
        assert ([-1, 0], False) == (leaders(sim), during.done())

        restart(sim, sim[0], lambda: move(sim[0], "/away", f"{DATA_DIR}/t-0"))

        sim.until(during.done)
        assert ([b"read", b"unread", b"during"], []) == (values(sim), losses(sim))


@pytest.mark.parametrize("size", [1, 3])
def test_a_folder_without_its_metadata_file_is_kept_while_clients_ask_for_the_partition(size):
    with backed_up(size, NO_BUCKET, replicas=[[0]]) as sim:
        write(sim, b"kept")
        restart(sim, sim[0], lambda: move(sim[0], f"{DATA_DIR}/t-0/partition.metadata", "/away"))
        with pytest.raises(KafkaError) as refused:
            sim.wait(sim.client.produce("t", 0, b"refused", at=sim[0]))
        assert ErrorCode.NOT_LEADER_OR_FOLLOWER == refused.value.code
        sim.stop(sim[0])

        [stray] = [each for each in sim[0].disk.list(DATA_DIR) if each.endswith("-stray")]
        move(sim[0], f"{DATA_DIR}/{stray}", f"{DATA_DIR}/t-0")
        move(sim[0], "/away", f"{DATA_DIR}/t-0/partition.metadata")
        sim.start(sim[0])

        assert [b"kept"] == values(sim)


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_group_waits_for_its_lost_offsets(is_accepted):
    with backed_up(1, NO_BUCKET | {"offsets.topic.num.partitions": "1"}) as sim:
        write(sim, b"read")
        sim.wait(sim.client.commit("g", "t", 0, 1))
        folder = f"{DATA_DIR}/{GROUPS_TOPIC}-0"
        restart(sim, sim[0], lambda: move(sim[0], folder, "/away"))
        committed = sim.spawn(sim.client.committed("g", "t", 0))
        write(sim, b"other topics work")
        sim.run(2)
        assert not committed.done()

        if is_accepted:
            assert [GROUPS_TOPIC] == accept_loss(sim)
        else:
            restart(sim, sim[0], lambda: move(sim[0], "/away", folder))

        sim.until(committed.done)
        assert (-1 if is_accepted else 1) == committed.result()


def test_a_loss_that_only_the_journal_shows_is_offline_and_is_accepted_once():
    with backed_up(1, NO_BUCKET) as sim:
        write(sim, b"first", b"second", b"third")
        sim[0].kill()
        sim[0].remove("t-0")
        sim.start(sim[0])
        assert [-1] == leaders(sim)

        accept_loss(sim)
        restart(sim, sim[0])

        assert [0] == leaders(sim)
        assert 3 == sim.wait(sim.client.produce("t", 0, b"next"))


def test_accepting_one_topics_loss_leaves_the_other_offline_and_deleting_that_topic_works():
    with backed_up(1, NO_BUCKET) as sim:
        sim.wait(sim.client.create_topic("u", replicas=[[0]]))
        write(sim, b"lost")
        write(sim, b"lost", topic="u")
        restart(sim, sim[0], lambda: [sim[0].remove(each) for each in ("t-0", "u-0")])

        assert ["t"] == accept_loss(sim, "t")
        assert ([0], [-1]) == (leaders(sim), leaders(sim, "u"))

        sim.wait(sim.client.delete_topic("u"))
        sim.wait(sim.client.create_topic("u", replicas=[[0]]))
        restart(sim, sim[0])
        assert (0, []) == (sim.wait(sim.client.produce("u", 0, b"new")), losses(sim))


def test_neither_an_unclean_election_nor_a_move_ends_the_wait_and_both_name_the_ways_out():
    with backed_up(3, NO_BUCKET, replicas=[[2]], config={"unclean.leader.election.enable": "true"}) as sim:
        write(sim, b"before")
        volume = start_without_volume(sim, sim[2])
        key = sim.newest.state.topics["t"].id, 0

        sim.wait(sim.client.reassign("t", 0, [0]))
        sim.run(5)
        [outcome] = sim.propose(sim.controller(), c.ElectUncleanly([key], automatic=False))

        assert ([-1], ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE) == (leaders(sim), outcome.code)
        assert [] == sim.controller().lines("unclean leader election")
        [refusal] = sim.wait(sim.client.ask(sim[2], DescribeRefusalsRequest())).refusals
        [obstacle] = sim.wait(sim.client.ask(sim.controller(), DescribeMovesRequest())).obstacles
        for advice in (refusal.reason, obstacle.reason):
            assert "volume mounted" in advice
            assert "kbroker cluster accept-loss" in advice

        mount(sim, sim[2], volume)
        sim.until(lambda: sim.newest.state.topics["t"].partitions[0].replicas == (0,))
        assert [b"before"] == values(sim)


def test_a_snapshot_starts_and_ends_the_wait():
    with backed_up(1, NO_BUCKET, replicas=[[0], [0]]) as sim:
        write(sim, b"lost")
        restart(sim, sim[0], lambda: sim[0].remove("t-0"))
        copy = ClusterState.restore(sim[0].state.snapshot())
        assert [True, False] == [each.is_lost for each in copy.topics["t"].partitions]

        accept_loss(sim)
        copy.install(sim[0].state.snapshot())

        assert [False, False] == [each.is_lost for each in copy.topics["t"].partitions]


def register_at_level_19(sim, broker):
    directory = (
        sim.newest.state.brokers[broker].directory if broker in sim.newest.state.brokers else UUID(int=1)
    )
    command = c.RegisterBroker(
        broker,
        directory=directory,
        incarnation=UUID(int=2),
        endpoints=[],
        rack=None,
        feature_level=19,
        fenced=True,
    )
    sim.propose(sim.controller(), command)


def test_a_loss_next_to_an_older_broker_stays_online_also_after_the_upgrade():
    with backed_up(3, NO_BUCKET, replicas=[[2]]) as sim:
        write(sim, b"lost")
        register_at_level_19(sim, 7)

        restart(sim, sim[2], lambda: sim[2].remove("t-0"))

        assert ([2], [False]) == (leaders(sim), [each.is_offline for each in losses(sim)])
        assert sim.newest.state.level_in_use < features.OFFLINE_LOSSES
        assert sim[2].lines("their partitions go on without their records")
        sim.propose(sim.controller(), c.UnregisterBroker(7))
        restart(sim, sim[2])
        assert ([2], 1) == (leaders(sim), len(losses(sim)))


def test_a_loss_during_a_single_brokers_own_upgrade_is_offline(monkeypatch):
    with monkeypatch.context() as older, backed_up(1, NO_BUCKET) as sim:
        write(sim, b"lost")
        older.setattr(features, "LEVEL", 19)
        restart(sim, sim[0])
        older.undo()
        assert 19 == sim[0].state.feature_level

        restart(sim, sim[0], lambda: sim[0].remove("t-0"))

        assert [-1] == leaders(sim)


@pytest.mark.parametrize("size", [1, 3])
def test_the_last_backup_is_kept_until_the_loss_is_accepted_and_other_topics_are_backed_up(size):
    with backed_up(size, SWEEPING, replicas=[[0]]) as sim:
        sim.wait(sim.client.create_topic("other", replicas=[[size - 1]]))
        write(sim, b"lost")
        write(sim, b"early", topic="other")
        saved(sim)
        restart(sim, sim[0], lambda: sim[0].remove("t-0"))
        [loss] = sim[0].state.lost_partitions()

        write(sim, b"late", topic="other")
        answer = ask(sim)
        swept(sim)

        assert (0, 1) == (answer.error_code, sum("1 lost partition" in each for each in answer.warnings))
        newest, last = Saved(sim.store.objects), Saved(sim.store.objects, loss.point)
        assert (True, 0) == (newest.point.summary.is_whole, newest.point.summary.lacking)
        assert ([b"early", b"late"], [b"lost"]) == (newest.values("other"), newest.values("t"))
        assert "its only replica is lost" == newest.logs["t", 0].entry.lack
        assert ([b"early"], [b"lost"]) == (last.values("other"), last.values("t"))
        assert f"--point {loss.point} " in losses(sim)[0].restore_command
        assert [loss.point, newest.point.summary.number] == sorted(point_numbers(sim.store.objects))
        assert not ClusterState.restore(newest.point.state).topics["t"].partitions[0].is_lost

        accept_loss(sim)
        saved(sim)
        swept(sim)

        assert loss.point not in point_numbers(sim.store.objects)
        assert not garbage_in(sim.store.objects)


def test_an_old_copy_of_the_volume_does_not_stand_for_a_partition_that_it_never_had():
    with backed_up(3, NO_BUCKET, replicas=[[2]]) as sim:
        sim.stop(sim[2])
        copy = sim[2].copy_disk()
        sim.start(sim[2])
        write(sim, b"after the copy")

        for _ in range(2):
            mount(sim, sim[2], copy)

            assert [-1] == leaders(sim)


@pytest.mark.parametrize("keeps_offline", [True, False])
def test_the_random_fault_detects_an_empty_replica_that_leads(monkeypatch, keeps_offline):
    if not keeps_offline:
        monkeypatch.setattr(features, "LEVEL", features.OFFLINE_LOSSES - 1)
    with SimCluster(3, voters=3) as sim:
        stage = Stage(sim)
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[2]]))
        write(sim, b"before")
        sim.until(lambda: not stage.repairs.unfinished())

        async def write_meanwhile():
            for _ in range(2):  # the first request notices the closed connection
                with suppress(KafkaError):
                    await sim.client.produce("t", 0, b"during", at=sim[2])

        with nullcontext() if keeps_offline else pytest.raises(Violation, match="two values at one offset"):
            assert sim.wait(mount_late(Strike(stage, sim[2], write_meanwhile)))
            assert [b"before"] == values(sim)


def test_a_cluster_that_is_restored_during_the_loss_serves_the_partitions_last_backup():
    with backed_up(1) as sim:
        write(sim, b"saved")
        saved(sim)
        restart(sim, sim[0], lambda: sim[0].remove("t-0"))
        assert 0 == ask(sim).error_code

        restore(sim)

        assert ([b"saved"], []) == (values(sim), losses(sim))
        assert "its only replica is lost" in sim[0].lines("records not restored")[0]


def test_a_removal_and_a_requested_election_name_the_ways_out():
    with backed_up(4, NO_BUCKET, replicas=[[3]]) as sim:
        start_without_volume(sim, sim[3])
        wanted = [TopicPartitions(topic="t", partitions=[0])]

        election = sim.wait(
            sim.client.ask(sim[0], ElectLeadersRequest(election_type=1, topic_partitions=wanted))
        )
        with pytest.raises(KafkaError, match="kbroker cluster accept-loss"):
            sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[3])))

        assert (
            "kbroker cluster accept-loss"
            in election.replica_election_results[0].partition_result[0].error_message
        )
        accept_loss(sim)
        sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[3])))
        sim.until(lambda: 3 not in sim.newest.state.topics["t"].partitions[0].replicas)


def test_another_broker_with_a_folder_of_the_partition_does_not_end_the_wait():
    with backed_up(3, NO_BUCKET, replicas=[[2]]) as sim:
        write(sim, b"before")
        metadata = sim[2].read("t-0/partition.metadata")
        start_without_volume(sim, sim[2])
        sim.stop(sim[0])
        sim[0].disk.mkdir(f"{DATA_DIR}/t-0")
        sim[0].disk.open(f"{DATA_DIR}/t-0/partition.metadata", create=True).append([metadata])

        sim.start(sim[0])

        assert [-1] == leaders(sim)


def test_a_loss_of_a_deleted_topic_is_ignored_by_a_late_report_and_by_a_snapshot():
    with backed_up(1, NO_BUCKET) as sim:
        write(sim, b"lost")
        restart(sim, sim[0], lambda: sim[0].remove("t-0"))
        behind = ClusterState.restore(sim[0].state.snapshot())
        late = c.NoteOfflineLosses(behind.parts.lost_partitions.offline())
        sim.wait(sim.client.delete_topic("t"))

        sim.propose(sim[0], late)
        behind.install(sim[0].state.snapshot())

        assert ([], []) == (losses(sim), behind.lost_partitions())

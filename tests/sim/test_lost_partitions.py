"""An only replica comes back empty: the cluster reports it, with the last restore point that has its records."""

import re

import pytest

from kbroker.cluster import features, snapshot
from kbroker.cluster.parts import lost_partitions
from kbroker.cluster.state import ClusterState
from kbroker.protocol.messages.own import AcceptLossRequest, DescribeLostPartitionsRequest
from tests.sim.backups import SWEEPING, backed_up, saved, swept, write
from tests.sim.checks.points import Saved

EVENT = "only replicas are lost"


@pytest.fixture
def before_offline_losses(monkeypatch):
    """Run the brokers at the last feature level at which an empty replica leads, so that it can be lost again."""
    monkeypatch.setattr(features, "LEVEL", features.OFFLINE_LOSSES - 1)


def losses(sim):
    sim.run(0.1)  # the client notices the connections that a restart has closed
    return sim.wait(sim.client.ask(sim.controller(), DescribeLostPartitionsRequest())).losses


def restart(sim, broker, *, empty=False):
    sim.stop(broker)
    if empty:
        broker.wipe()
    sim.start(broker)


def test_only_the_unreplicated_partitions_of_a_new_disk_are_reported_also_after_restarts():
    with backed_up(3, replicas=[[2], [0], [2]]) as sim:
        sim.wait(sim.client.create_topic("safe", replicas=[[2, 1, 0]]))
        write(sim, b"lost")
        restart(sim, sim[2])
        assert [] == losses(sim)

        restart(sim, sim[2], empty=True)
        for id in range(3):
            restart(sim, sim[id])

        assert [("t", [0, 2], 2)] == [(each.topic, each.partitions, each.broker_id) for each in losses(sim)]
        [line] = sim[2].lines(EVENT)
        assert "topic=t partitions=0,2" in line
        assert losses(sim)[0].restore_command in line
        assert 2 == len(ClusterState.restore(sim[0].state.snapshot()).lost_partitions())
        sim.wait(sim.client.delete_topic("t"))
        assert [] == losses(sim)


@pytest.mark.usefixtures("before_offline_losses")
def test_the_named_point_has_what_only_partial_points_have_saved_also_after_a_second_loss():
    with backed_up(5, replicas=[[2], [4]]) as sim:
        write(sim, b"early")
        saved(sim)
        sim[4].kill()
        sim.run(5)
        write(sim, b"late")
        sim.run(5)

        for _ in range(2):
            restart(sim, sim[2], empty=True)
            sim.run(5)

        assert any(
            "within kbroker.bucket.keep.ms" in line
            for each in sim.brokers
            for line in each.lines("only replicas")
        )
        lost, _ = sim[0].state.lost_partitions()
        assert [] == Saved(sim.store.objects).values("t")
        assert [b"early", b"late"] == Saved(sim.store.objects, lost.point).values("t")
        assert losses(sim)[0].restore_command.endswith(
            f"--point {lost.point} --as t-restored --allow-partial"
        )


def lose_each(sim, *values):
    for value in values:
        write(sim, value)
        saved(sim)
        restart(sim, sim[2], empty=True)


def advised(sim):
    """Return the values that each advised command restores, by the name of its new topic."""
    found = (re.search(r"--point (\d+) --as (\S+)", each.restore_command) for each in losses(sim))
    return {each[2]: Saved(sim.store.objects, int(each[1])).values("t") for each in found}


@pytest.mark.usefixtures("before_offline_losses")
def test_a_second_loss_gets_its_own_command_although_the_first_was_not_accepted():
    with backed_up(3, replicas=[[2]]) as sim:
        lose_each(sim, b"first", b"second")

        assert [[b"first"], [b"second"]] == list(advised(sim).values())
        first, second = sim[0].state.lost_partitions()
        assert ["t-restored", f"t-restored-{second.point}"] == list(advised(sim))
        assert losses(sim)[1].restore_command in sim[2].lines(EVENT)[-1]
        stored = sim[0].state.snapshot()
        assert [first, second] == ClusterState.restore(stored).lost_partitions()
        assert first == snapshot.decode(stored).lost_partitions[-1]  # the one that an older broker keeps
        sim.wait(sim.client.ask(sim[0], AcceptLossRequest()))
        assert [] == losses(sim)


@pytest.mark.usefixtures("before_offline_losses")
def test_of_too_many_losses_the_first_and_the_last_are_kept(monkeypatch):
    monkeypatch.setattr(lost_partitions, "LOSSES_MAX", 2)
    with backed_up(3, replicas=[[2]]) as sim:
        lose_each(sim, b"first", b"second", b"third")

        assert [[b"first"], [b"third"]] == list(advised(sim).values())


@pytest.mark.usefixtures("before_offline_losses")
def test_no_command_is_offered_for_a_point_that_is_swept():
    with backed_up(3, SWEEPING, replicas=[[2]]) as sim:
        write(sim, b"lost")
        saved(sim)
        restart(sim, sim[2], empty=True)
        saved(sim)

        swept(sim)

        [loss] = losses(sim)
        assert ("", True) == (loss.restore_command, "older than kbroker.bucket.keep.ms" in loss.backup)


@pytest.mark.parametrize("size", [1, 3])
def test_a_folder_that_is_removed_before_its_first_checkpoint_is_reported_once(size):
    with backed_up(size, replicas=[[0], [0]]) as sim:
        write(sim, b"lost")
        saved(sim)
        sim[0].kill()
        sim[0].remove("t-0")
        sim.start(sim[0])
        assert [[b"lost"]] == list(advised(sim).values())

        sim.wait(sim.client.ask(sim[0], AcceptLossRequest()))
        restart(sim, sim[0])

        assert [] == losses(sim)


@pytest.mark.parametrize("size", [1, 3])
def test_a_removed_folder_is_reported_until_its_loss_is_accepted(size):
    with backed_up(size, {"kbroker.bucket.url": ""}, replicas=[[0], [0]]) as sim:
        write(sim, b"lost")
        sim.stop(sim[0])
        sim[0].remove("t-0")
        sim.start(sim[0])
        assert [([0], "the cluster had no restore point")] == [
            (each.partitions, each.backup) for each in losses(sim)
        ]

        assert ["t"] == sim.wait(sim.client.ask(sim[0], AcceptLossRequest())).topics

        restart(sim, sim[0])
        assert [] == losses(sim)
        write(sim, b"lost too")
        sim.stop(sim[0])
        sim[0].remove("t-0")
        sim.start(sim[0])
        assert 1 == len(losses(sim))

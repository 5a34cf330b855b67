"""`kbroker cluster balance` and `kbroker cluster remove`, and cordons, on real brokers."""

import pytest

from kbroker.cli.cluster import plans
from kbroker.cli.cluster.waiting import Report
from kbroker.cli.terminal import questions
from kbroker.protocol.messages.own import DescribeMovesResponse, Obstacle
from kbroker.testing import Cluster
from tests.cli.conftest import LIMIT_S, status_when

WITHIN_LIMIT = ("--timeout", LIMIT_S)


def test_a_single_broker_is_balanced_and_cannot_be_removed(cli):
    assert [] == cli("cluster", "balance", "--dry-run").rows
    assert "the balance has ended" in cli("cluster", "balance").out
    assert "is the only broker" in cli("cluster", "remove", 0, code=1).err


@pytest.mark.parametrize("words", ["balance --dry-run --cancel", "remove 3 --no-wait --timeout 5", "remove"])
def test_options_that_contradict_each_other_are_refused(cli, words):
    cli("cluster", *words.split(), code=2)


def test_a_cordon_must_name_the_log_directory(cli):
    assert "must be * or" in cli("config", "set", "broker", 0, "cordoned.log.dirs=/elsewhere", code=1).err


@pytest.mark.slow
def test_a_fourth_broker_is_filled_emptied_and_unregistered(cli, monkeypatch):
    with Cluster(3, config={"kbroker.move.disk.percent.max": 100}) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cluster.create_topic("t", 4, replication_factor=3)
        cli("produce", "t", "-K", ":", stdin=b"".join(b"%d:kept\n" % key for key in range(20)))
        cluster.add_broker({"cordoned.log.dirs": "*"})
        status_when(cli, lambda found: found["brokers"][-1]["state"] == "cordoned")
        assert 0 == cli("cluster", "balance", "--dry-run", "-o", "json").json["brokers"][3]["replicas_after"]
        assert "not cordoned" in cli("topic", "alter", "t", "-r", 4, code=1).err
        cli("config", "set", "broker", 3, "cordoned.log.dirs=")

        assert 3 == sum("3" in row[3] for row in cli("cluster", "balance", "--dry-run").rows)
        balanced = cli("cluster", "balance", *WITHIN_LIMIT, "-o", "json").json
        assert [(3, 1)] * 4 == [(each["replicas"], each["preferred_leaders"]) for each in balanced["brokers"]]
        assert [] == cli("cluster", "balance", "--dry-run").rows

        assert "replicas cannot be moved" in cli("cluster", "remove", 2, 3, code=1).err
        with monkeypatch.context() as typed:
            typed.setattr(questions, "find_caller", lambda: questions.Caller.TYPED_WITH_PIPE)
            typed.setattr(plans, "deletions", lambda plan: "the other disks are full")
            assert "Pass --yes" in cli("cluster", "remove", 3, code=1).err
        assert [] == cli("cluster", "balance", "--dry-run", "-o", "json").json["leaving"]
        assert "is being emptied" in cli("cluster", "remove", 3, "--no-wait").out
        status_when(cli, lambda found: found["brokers"][3]["state"] == "leaving")
        assert [] == cli("cluster", "remove", 3, "--cancel", "-o", "json").json["leaving"]
        assert "broker 3 is empty" in cli("cluster", "remove", 3, *WITHIN_LIMIT).out
        cluster.stop(3)
        status_when(cli, lambda found: len(found["brokers"]) == 3)

        assert "There is no broker 3" in cli("cluster", "remove", 3, code=1).err
        cli("cluster", "remove", 3, "--if-exists")
        assert "kept\n" * 20 == cli("consume", "t", "--stop-at-end").out

        cluster.stop(next(id for id in range(3) if id != cluster.controller()))
        status_when(cli, lambda found: "down" in [each["state"] for each in found["brokers"]])
        assert "the reassignments continue" in cli("cluster", "balance", "--timeout", 1, code=1).err
        assert "stuck\tbalancing is waiting for broker" in cli("cluster", "status").out


def test_an_obstacle_that_outlasts_a_balance_is_printed_once(capsys):
    full = Obstacle(reason="the disk of broker 3 is too full", partitions=["t-0"], partition_count=1)
    report, plan = Report(), DescribeMovesResponse(obstacles=[full])

    report.show(plan)
    report.show_obstacles(plan)

    assert 1 == capsys.readouterr().err.count("t-0: the disk of broker 3 is too full")


@pytest.mark.slow
def test_the_advice_of_a_refused_removal_shrinks_a_default_cluster_to_two_brokers(cli, monkeypatch):
    config = {"kbroker.move.disk.percent.max": 100, "offsets.topic.num.partitions": 2}
    with Cluster(3, config=config) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        cluster.create_topic("t", 1, replication_factor=3)
        cli("produce", "t", stdin=b"before\n")
        assert "before\n" == cli("consume", "t", "-e", "--group", "g", "--from", "start").out

        refusal = cli("cluster", "remove", 2, code=1).err
        assert "`kbroker topic alter TOPIC --replication-factor 2`" in refusal
        assert "__consumer_offsets" not in refusal
        cli("topic", "alter", "t", "--replication-factor", 2)
        assert "broker 2 is empty" in cli("cluster", "remove", 2, *WITHIN_LIMIT).out
        cluster.stop(2)
        status_when(cli, lambda found: len(found["brokers"]) == 2)

        cli("produce", "t", stdin=b"after\n")
        assert "after\n" == cli("consume", "t", "-e", "--group", "g").out

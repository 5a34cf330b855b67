"""Kafka's tools for reassignments, elections and the quorum, on three kbroker processes of which one is stopped."""

import json
import re
import subprocess
import sys

import pytest
from confluent_kafka import Producer

from kbroker.testing import Cluster
from tests.compat.tools import ELECTION, QUORUM, REASSIGN, TOPICS
from tests.support.peers import Endpoint
from tests.support.waiting import eventually


@pytest.fixture
def cluster():
    with Cluster(3, {"auto.leader.rebalance.enable": False}) as started:
        yield started


@pytest.fixture
def at(cluster):
    return Endpoint(cluster[0].bootstrap_servers)


@pytest.fixture
def move_to(tmp_path):
    def arguments(*replicas):
        path = tmp_path / "move.json"
        path.write_text(
            json.dumps({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": replicas}]})
        )
        return REASSIGN, "--reassignment-json-file", str(path)

    return arguments


def described(run):
    """Return leader, replicas and in-sync set of the topic's partition; nothing while the broker does not know it."""
    return re.findall(r"(?:Leader|\tReplicas|Isr): (\S*)", run(TOPICS, "--describe"))


def test_a_move_is_throttled_listed_cancelled_and_completed(cluster, run, fail, move_to, at):
    run(TOPICS, "--create", "--topic", "t", "--replica-assignment", "0")
    eventually(lambda: described(run), equals=["0", "0", "0"])
    values = [bytes([number]) * 500_000 for number in range(12)]
    producer = Producer({"bootstrap.servers": at.servers, "enable.idempotence": True})
    for value in values:
        producer.produce("t", value)
    assert 0 == producer.flush(60)
    assert "replication factor" in fail(*move_to(1, 2), "--execute", "--disallow-replication-factor-change")

    run(*move_to(1, 2), "--execute", "--throttle", "1000")
    assert "t-0: replicas: 1,2,0. adding: 1,2. removing: 0." in run(REASSIGN, "--list")
    assert "Successfully cancelled" in run(*move_to(1, 2), "--cancel")
    eventually(lambda: described(run), equals=["0", "0", "0"])

    run(*move_to(1, 2), "--execute")
    eventually(lambda: "t-0 is completed" in run(*move_to(1, 2), "--verify"), equals=True)
    eventually(lambda: described(run), equals=["1", "1,2", "1,2"])
    eventually(lambda: [each.value for each in cluster.records("t")] == values, equals=True)


def test_the_tools_show_a_stopped_broker_and_give_it_its_partition_back(cluster, run, fail):
    def lagging():
        rows = map(str.split, run(QUORUM, "describe", "--replication").splitlines()[1:])
        return {row[0]: row[3] != "0" for row in rows}

    elect = (ELECTION, "--election-type", "preferred", "--topic", "t", "--partition", "0")
    run(TOPICS, "--create", "--topic", "t", "--replica-assignment", "2:0:1")
    cluster.stop(2)

    eventually(lambda: described(run), equals=["0", "2,0,1", "0,1"])
    assert "PreferredLeaderNotAvailableException" in fail(*elect)
    eventually(lagging, equals={"0": False, "1": False, "2": True})

    cluster.start(2)
    eventually(lambda: described(run), equals=["0", "2,0,1", "2,0,1"])
    assert "Successfully completed leader election" in run(*elect)
    eventually(lambda: described(run), equals=["2", "2,0,1", "2,0,1"])


def test_both_kafka_topics_show_the_eligible_leader_of_a_partition(cluster, run, at):
    run(TOPICS, "--create", "--topic", "t", "--replica-assignment", "2:0")
    cluster.stop(2)
    expected = "Leader: 0\tReplicas: 2,0\tIsr: 0\tElr: 2\tLastKnownElr: \n"

    eventually(lambda: expected in run(TOPICS, "--describe"), equals=True)
    ours = [
        sys.executable,
        "-m",
        "kbroker.cli.kafka_tools",
        "kafka-topics",
        "--bootstrap-server",
        at.servers,
        "--describe",
    ]
    assert expected in subprocess.check_output(ours, text=True, timeout=60)

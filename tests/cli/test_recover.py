"""`kbroker recover` on the directories of real brokers."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from kbroker.cli import common, main
from kbroker.cli.terminal import questions
from kbroker.cli.terminal.questions import Caller
from kbroker.client.admin import controller_search
from kbroker.testing import Broker, Cluster
from tests.support.mirrors import commit, run, values
from tests.support.owners import NOBODY, give_away, needs_root, owners_and_modes
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


def recover(directory, *options):
    return CliRunner().invoke(main, ["recover", "--data-dir", str(directory), *options])


def produce(cluster, value, topic="orders"):
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})
    for partition in range(3):
        producer.produce(topic, value, partition=partition)
    assert 0 == producer.flush(60)


def files(directory):
    return {path.name: path.read_bytes() for path in (directory / "cluster").iterdir()}


@pytest.fixture(scope="module")
def killed_cluster(tmp_path_factory):
    """Three killed brokers. Each holds one partition of `orders`, with one record."""
    data = tmp_path_factory.mktemp("killed")
    with Cluster(3, data_dir=data) as cluster:
        cluster.create_topic("orders", 3, replication_factor=1)
        produce(cluster, b"old")
        cluster.kill()
        yield cluster  # it keeps its ports, at which `recover` asks


@pytest.fixture
def killed(killed_cluster):
    """The folder with their directories."""
    return killed_cluster[0].data_dir.parent


@pytest.fixture
def survivor(killed, tmp_path):
    return shutil.copytree(killed / "broker-2", tmp_path / "broker-2")


def test_a_new_cluster_has_the_topics_and_the_records_of_the_disks_that_are_left(killed, survivor, tmp_path):
    shutil.copytree(killed / "broker-1", tmp_path / "broker-1", ignore=shutil.ignore_patterns("cluster"))

    assert 0 == recover(survivor, "--yes").exit_code

    with Cluster(3, data_dir=tmp_path) as cluster:
        assert "accepted the loss in orders" in run(cluster, "cluster", "accept-loss").stdout
        produce(cluster, b"new")
        assert [b"new"] * 3 + [b"old"] * 2 == sorted(record.value for record in cluster.records("orders"))
        assert "Stop all brokers first" in recover(survivor, "--yes").output


@pytest.mark.parametrize("options, status", [(["--dry-run"], 0), (["--dry-run", "--yes"], 0), ([], 1)])
def test_recover_says_what_may_be_lost_and_changes_nothing_without_consent(survivor, options, status):
    before = files(survivor)

    result = recover(survivor, *options)

    assert (status, before) == (result.exit_code, files(survivor))
    assert (
        "without a replica here, unless another disk has them:\n    orders: 2 partitions\n" in result.output
    )


@pytest.mark.parametrize(
    "name, words",
    [
        ("cluster/raft.journal", "from another broker's data directory"),
        ("meta.properties", "has no node.id"),
    ],
)
def test_a_damaged_directory_is_not_recovered(survivor, name, words):
    (survivor / name).write_bytes(b"")

    result = recover(survivor, "--yes")

    assert (1, True) == (result.exit_code, words in result.output)


def test_a_second_recovery_is_refused(survivor):
    recover(survivor, "--yes")

    result = recover(survivor, "--yes")

    assert (1, True) == (result.exit_code, "has already been recovered" in result.output)


def test_replicated_partitions_go_on_from_the_recovered_replica_although_it_was_out_of_sync(tmp_path):
    with Cluster(3, data_dir=tmp_path, kbroker_replica_slow_ms=60_000) as cluster:
        cluster.create_topic("copied", 3, {"min.insync.replicas": 2}, replication_factor=3)
        produce(cluster, b"old", "copied")
        cluster.stop(2)  # it leaves the in-sync sets
        cluster.kill()
        for lost in 0, 1:
            shutil.rmtree(tmp_path / f"broker-{lost}")

        said = recover(tmp_path / "broker-2", "--yes").output
        produce(cluster.start(), b"new", "copied")

        assert [b"old", b"new"] * 3 == [record.value for record in cluster.records("copied")]
        assert "was out of sync, unless another disk has them:\n    copied: 3 partitions" in said


def test_a_copy_is_refused_while_its_cluster_has_a_controller(tmp_path):
    with Cluster(3) as cluster:
        cluster.stop(0)
        copy, forced = (shutil.copytree(cluster[0].data_dir, tmp_path / name) for name in ("copy", "forced"))
        before = files(copy)

        refused, tried = recover(copy, "--yes"), recover(copy, "--dry-run")

        assert (1, 0, before) == (refused.exit_code, tried.exit_code, files(copy))
        for words in "the cluster has a controller", "add --drill", "add --force":
            assert (True, True) == (words in refused.stderr, words in tried.stdout)
        assert 0 == recover(forced, "--yes", "--force").exit_code
        cluster.kill(1)
        done = eventually(lambda: recover(copy, "--yes").output, such_that=lambda said: "Recovered" in said)
        assert "The cluster has no controller. Stop broker 2" in done


def test_a_voter_that_hangs_is_not_taken_for_gone(killed_cluster, survivor, monkeypatch):
    monkeypatch.setattr(controller_search, "RESPONSE_SECONDS", 0.2)
    with socket.create_server(("127.0.0.1", killed_cluster[0].port())):
        result = recover(survivor, "--yes")

    assert 1 == result.exit_code
    assert f"broker 0: {killed_cluster[0].bootstrap_servers} did not respond" in result.stderr


def test_another_cluster_at_a_voters_address_does_not_count(killed_cluster, survivor):
    with Broker(port=killed_cluster[0].port()):
        result = recover(survivor, "--yes")

    assert (0, True) == (result.exit_code, "No broker of the cluster responds" in result.output)


def test_a_closed_pipe_is_not_blamed_on_the_disk(survivor):
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing) as closed:
        command = [sys.executable, "-m", "kbroker", "recover", "--data-dir", survivor, "--dry-run"]
        ended = subprocess.run(command, stdout=closed, stderr=subprocess.PIPE, timeout=LIMIT_S)

    assert (141, b"") == (ended.returncode, ended.stderr)


@pytest.mark.parametrize(
    "owner", [(os.getuid(), os.getgid()), pytest.param(NOBODY, marks=needs_root)], ids=["own", "another user"]
)
def test_a_recovery_keeps_the_owner_and_the_mode_of_the_files(survivor, owner):
    (survivor / ".lock").unlink()
    give_away(survivor, owner)

    assert 0 == recover(survivor, "--yes").exit_code

    assert {(owner, "-rw-r-----"), (owner, "drwxr-x---")} == owners_and_modes(survivor)


@pytest.mark.parametrize("caller", Caller)
def test_recover_asks_if_it_can_and_else_names_yes(survivor, monkeypatch, caller):
    before, asked = files(survivor), []
    monkeypatch.setattr(questions, "find_caller", lambda: caller)
    monkeypatch.setattr(common, "agrees", asked.append)

    result = recover(survivor, "--force")

    refuses = caller in (Caller.TYPED_WITH_PIPE, Caller.SCRIPT)
    assert (1, refuses, refuses) == (result.exit_code, "Pass --yes" in result.output, not asked)
    assert before == files(survivor)


def test_recover_lists_all_topics_that_only_the_backup_has_and_its_commands_restore_them(tmp_path):
    created = [f"new-{number:02}" for number in range(21)]
    with Cluster(3, data_dir=tmp_path, kbroker_bucket_url=f"file://{tmp_path}/bucket") as cluster:
        for topic in "old", "recreated":
            cluster.produce(cluster.create_topic(topic, 1, replication_factor=3), "early")
        commit(cluster, "billing", 1, "old")
        run(cluster, "backup", "now")
        cluster.stop(2)
        cluster.delete_topic("recreated")
        for topic in *created, "recreated":
            cluster.create_topic(topic, 1, replication_factor=2)
        for topic in "old", "recreated", created[-1]:
            cluster.produce(topic, "late")
        run(cluster, "backup", "now")
        cluster.kill()
        for lost in 0, 1:
            shutil.rmtree(tmp_path / f"broker-{lost}")

        said = recover(tmp_path / "broker-2", "--yes").output

        commands = {
            topic: line for line, topic in re.findall(r"(backup restore \S+ --topic (\S+)[^`\n]*)", said)
        }
        assert [*created, "recreated", "TOPIC"] == list(commands)
        cluster.start()
        for line in commands[created[-1]], commands["recreated"], commands["TOPIC"].replace("TOPIC", "old"):
            run(cluster, *shlex.split(line))
        assert [["late"], ["late"], ["early", "late"]] == [
            values(cluster, topic) for topic in (created[-1], "recreated-restored", "old-restored")
        ]

"""The commands name the topics that a backup leaves out, and end a partition's wait for the bucket."""

import shutil

import pytest

from kbroker.cli.terminal import questions
from kbroker.testing import Broker, Cluster

pytestmark = pytest.mark.slow

NO_RECORDS = "warning: topic t: restore points will have none of its records"


def test_only_a_change_that_leaves_a_topic_out_warns_and_each_report_names_that_topic(
    cli, tmp_path, monkeypatch
):
    url = f"file://{tmp_path}/backup"
    with Broker(kbroker_bucket_url=url) as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        broker.create_topic("t", 1, {"remote.storage.enable": "true"})
        off = "remote.storage.enable=false", "remote.log.delete.on.disable=true"
        assert "warning" not in cli("config", "set", "topic", "t", "remote.log.copy.disable=true").err
        assert "warning" not in cli("config", "set", "topic", "t", *off).err
        assert "warning" not in cli("backup", "now").err
        file = tmp_path / "topics.yaml"
        file.write_text("topics:\n- name: t\n  configs:\n    remote.log.delete.on.disable: false\n")
        assert NO_RECORDS in cli("apply", str(file), "--check", code=None).err

        assert NO_RECORDS in cli("config", "set", "topic", "t", "--unset", "remote.log.delete.on.disable").err

        assert "remote.log.copy.disable=true: t" in cli("backup", "now").err
        assert ["left-out", "t"] in cli("cluster", "status").rows
    verified = cli("backup", "verify", url, "-o", "json")
    assert (["t"], True) == (
        verified.json["left_out_topics"],
        "remote.log.copy.disable=true: t" in verified.err,
    )


def test_a_cluster_without_a_backup_gets_no_warning(cli, topic):
    assert "warning" not in cli("config", "set", "topic", topic, "remote.log.copy.disable=true").err


def test_status_names_the_command_that_ends_a_wait_for_the_bucket(cli, tmp_path, monkeypatch):
    (mount := tmp_path / "mount").mkdir()
    options = {"kbroker_bucket_url": f"file://{mount}/backup", "data_dir": tmp_path / "data"}
    with Broker(**options) as broker:
        broker.create_topic("t", 1, {"remote.storage.enable": "true"})
        broker.produce("t", "one")
        cli("backup", "now", "-b", broker.bootstrap_servers)
    shutil.rmtree(tmp_path / "data" / "t-0")
    shutil.rmtree(mount)
    with Broker(**options) as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        cli("cluster", "accept-loss", "t")
        broker.call(lambda node: node.partitions.hosted("t", 0))
        assert "kbroker cluster reuse-offsets" in cli("cluster", "status", code=1).out
        assert "typo" in cli("cluster", "reuse-offsets", "typo", code=1).err
        with monkeypatch.context() as typed:
            typed.setattr(questions, "find_caller", lambda: questions.Caller.TYPED_WITH_PIPE)
            assert "Pass --yes" in cli("cluster", "reuse-offsets", "t", code=1).err

        ended = cli("cluster", "reuse-offsets", "t")

        assert ("ended the wait of t-0", True) == (ended.out.strip(), "may be reused" in ended.err)
        broker.produce("t", "two")
        assert "no partition waits" in cli("cluster", "reuse-offsets").out


def test_a_balance_names_the_url_that_a_broker_lacks(cli, tmp_path):
    url = f"file://{tmp_path}/backup"
    with Cluster(1, kbroker_cluster_open=True, kbroker_bucket_url=url) as cluster:
        balance = "cluster", "balance", "-b", cluster.bootstrap_servers
        assert "warning" not in cli(*balance, "--dry-run").err
        cluster.add_broker()
        cluster.stop(1)
        cluster[1].config["kbroker.bucket.url"] = ""
        cluster.start(1)

        for said in cli(*balance, "--dry-run").err, cli(*balance).err:
            assert "warning: broker 1 has no bucket" in said
            assert f"kbroker.bucket.url={url}" in said

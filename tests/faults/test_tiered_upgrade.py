"""A cluster with a tiered and a switched-off topic is upgraded one broker at a time from version 0.23.1."""

import json

import pytest

from kbroker.testing import Broker
from tests.faults.clusters import eventually, partition_of, send, values
from tests.faults.commands import run_command
from tests.faults.releases import VERSION_0_23_1, VersionedCluster, home_of

TIERED = {"remote.storage.enable": "true", "retention.ms": "-1"}

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]


def test_every_mix_of_versions_seals_and_makes_whole_points(new_cluster, tmp_path):
    url, written = (tmp_path / "bucket").as_uri(), []
    cluster = new_cluster(
        3,
        kind=VersionedCluster,
        kbroker_bucket_url=url,
        kbroker_bucket_interval_ms=1000,
        log_retention_check_interval_ms=200,
        log_initial_task_delay_ms=100,
    )
    cluster.home = home_of(VERSION_0_23_1)
    at = "-b", cluster.start().bootstrap_servers
    cluster.create_topic("tiered", 3, config=TIERED | {"local.retention.ms": "1"})
    cluster.create_topic("off", 3, config=TIERED)
    run_command("config", "set", "topic", "off", "remote.log.copy.disable=true", *at)
    run_command(
        "config",
        "set",
        "topic",
        "off",
        "remote.storage.enable=false",
        "remote.log.delete.on.disable=true",
        *at,
    )

    def local_starts():
        partitions = json.loads(run_command("topic", "describe", "tiered", "-o", "json", *at))["partitions"]
        return [each["local_start"] for each in partitions]

    def write_and_back_up():
        """Return the topics that the new point leaves out."""
        for topic in "tiered", "off":
            eventually(
                lambda topic=topic: all(
                    len(partition_of(cluster[0], topic, at).isr_nodes) == 3 for at in range(3)
                ),
                "replicas in sync",
            )
        written.append(b"%d" % len(written))
        for topic in "tiered", "off":
            send(cluster, topic, written[-1], range(3))
        eventually(lambda: local_starts() == [len(written)] * 3, "offloaded records")
        run_command("backup", "now", *at)
        return json.loads(run_command("backup", "verify", url, "-o", "json"))["left_out_topics"]

    left_out = [write_and_back_up()]
    cluster.home = None
    for broker in cluster.brokers:
        cluster.restart(broker.id)
        left_out.append(write_and_back_up())

    assert [[]] * 4 == left_out
    assert written == values(cluster, "tiered", 0)
    with Broker(kbroker_restore_url=url) as restored:
        for topic in "tiered", "off":
            assert sorted(written * 3) == sorted(each.value for each in restored.records(topic))

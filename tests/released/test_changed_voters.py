"""A cluster whose founder 0 was removed, and whose broker 3 has its vote, as 0.7.0 stores that at feature level 11.

python -m tests.released.test_changed_voters NAME    writes that archive, with the installed version
"""

from __future__ import annotations

import subprocess
import sys
from functools import partial

import pytest

from kbroker import testing
from tests.released import archives
from tests.released.served import COMMAND
from tests.released.three_brokers import started, with_late
from tests.released.wire import LIMIT_S, Wire
from tests.released.written import Writer
from tests.released.written_by_three import take_snapshot

pytestmark = pytest.mark.slow

FOLDER = "8/voters"
DESCRIBE_QUORUM = 55
LEFT = (1, 2, 3)


def voters(broker):
    asked = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
    with Wire(broker.bootstrap_servers) as wire:
        [told] = wire.ask(DESCRIBE_QUORUM, 1, topics=asked).topics[0].partitions
    return sorted(each.replica_id for each in told.current_voters)


def values(cluster):
    return [each.value.decode() for each in cluster.records("plain")]


@pytest.mark.parametrize(("name", "late"), with_late(["killed", "snapshot"]))
def test_a_cluster_of_a_release_keeps_its_changed_voters(tmp_path, name, late):
    data, stored = archives.unpack(f"{FOLDER}/{name}", tmp_path)
    with started(testing.Cluster(4, voters=3, data_dir=data), late, LEFT) as cluster:
        assert list(LEFT) == voters(cluster[1])
        assert stored == values(cluster)

        cluster.kill(1)  # of the founders, one is left

        cluster.create_topic("later", replication_factor=2)


def write(name, folder):
    from tests.faults.clusters import send

    with testing.Cluster(4, voters=3, data_dir=folder / "data", kbroker_move_disk_percent_max=100) as cluster:
        cluster.create_topic("plain", replication_factor=3)
        send(cluster, "plain", b"before")
        remove = [*COMMAND, "cluster", "remove", "0", "-b", cluster.bootstrap_servers]
        subprocess.run(remove, check=True, timeout=LIMIT_S)
        cluster.stop(0)
        send(cluster, "plain", b"after")
        if name == "snapshot":
            cluster.create_topic("empty")
            with Wire(cluster[1].bootstrap_servers) as wire:
                take_snapshot(Writer(wire), folder / "data/broker-1/cluster/raft.journal")
        stored = values(cluster)
        cluster.kill()
    for reserve in folder.glob("data/**/*.reserve*"):
        reserve.unlink()  # random bytes, which each start makes anew
    return stored


if __name__ == "__main__":
    archives.keep_folder(
        archives.FOLDER / FOLDER / f"{sys.argv[1]}.tar.xz",
        partial(write, sys.argv[1]),
        [f"data/broker-{id}" for id in LEFT],
    )

"""The second promise for clusters: a released single broker becomes a cluster, and a released cluster's data open whole.

A release with a new format of the Raft journal leaves its data by
python -m tests.released.test_cluster_data tests/released/data/N/cluster/killed.tar.xz
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kbroker import testing
from tests.released import archives
from tests.released.contents import contents
from tests.released.responses import errors_of
from tests.released.served import COMMAND, Served
from tests.released.three_brokers import started, with_late
from tests.released.wire import LIMIT_S, Wire

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(testing, "Cluster"), reason="this release has no clusters"),
]

KEPT = sorted(f"{path.parts[-3]}/cluster/killed" for path in archives.FOLDER.glob("*/cluster/killed.tar.xz"))
HOLDER = 0  # the broker that ran alone: it leads all partitions
CREATE_TOPICS = 19


def read(address):
    with Wire(address) as wire:
        return contents(wire)


def grow(folder):
    """Make three brokers of a single one, add a topic and kill them. The snapshot has the old topics, an entry the new."""
    single, expected = archives.unpack("1/clean", folder / "single")
    shutil.copytree(single, folder / "data" / f"broker-{HOLDER}")
    with testing.Cluster(3, data_dir=folder / "data") as cluster:
        address = cluster[HOLDER].bootstrap_servers
        assert expected == read(address)
        placed = [{"partition_index": 0, "broker_ids": [HOLDER]}]
        topic = {"name": "later", "num_partitions": -1, "replication_factor": -1, "assignments": placed}
        with Wire(address) as wire:
            assert not any(errors_of(wire.ask(CREATE_TOPICS, 7, topics=[topic], timeout=30_000)))
        grown = read(address)
        cluster.kill()
    return grown


def test_a_single_broker_of_a_release_becomes_the_first_of_three(tmp_path):
    assert "later" in grow(tmp_path)["topics"]


@pytest.mark.parametrize(("name", "late"), with_late(KEPT))
def test_data_of_a_released_cluster_are_read_whole(name, late, tmp_path):
    data, expected = archives.unpack(name, tmp_path)

    with started(testing.Cluster(3, data_dir=data), late) as cluster:
        assert expected == read(cluster[HOLDER].bootstrap_servers)


@pytest.mark.parametrize("name", KEPT)
def test_one_directory_of_a_released_cluster_is_recovered_and_starts_alone(name, tmp_path):
    data, expected = archives.unpack(name, tmp_path)
    directory = data / f"broker-{HOLDER}"

    # --force: the ports in an archive may be any program's by now.
    subprocess.run(
        [*COMMAND, "recover", "--data-dir", directory, "--yes", "--force"], check=True, timeout=LIMIT_S
    )

    with Served(directory) as broker:
        assert expected == read(broker.address)


if __name__ == "__main__":
    archives.keep_cluster(Path(sys.argv[1]), grow)

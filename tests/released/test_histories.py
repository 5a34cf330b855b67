"""A recovery replaces the log of a released cluster, and version 0.10.0 stores that.

python -m tests.released.test_histories    writes that archive, with the installed version
"""

from __future__ import annotations

import shutil
import subprocess
import time

import pytest

from kbroker import testing
from kbroker.errors import StartError
from tests.released import archives
from tests.released.served import COMMAND
from tests.released.wire import LIMIT_S

pytestmark = pytest.mark.slow

NAME = "10/history/recovered"
REPLACED = "`kbroker recover` has replaced"


def recover(directory):
    """Recover without asking: the ports in an archive may be any program's by now."""
    subprocess.run(
        [*COMMAND, "recover", "--data-dir", directory, "--yes", "--force"], check=True, timeout=LIMIT_S
    )


def until_ended(*brokers):
    deadline = time.monotonic() + LIMIT_S
    while any(each.running for each in brokers):
        assert time.monotonic() < deadline, "a broker of the replaced history runs on"
        time.sleep(0.05)


def values(cluster):
    return [each.value.decode() for each in cluster.records("plain")]


def test_the_voters_of_a_release_end_when_they_meet_its_recovery(tmp_path):
    """They are registered at feature level 13, and have elected a controller."""
    data, _ = archives.unpack("9/cluster-955dba7a-clean", tmp_path)
    recover(data / "broker-2")
    cluster = testing.Cluster(3, data_dir=data, kbroker_adopt_without_acls=True)
    try:
        cluster.start(0, 1)

        cluster.start(2, wait=False)

        until_ended(cluster[0], cluster[1])
        cluster.start(2)
    finally:
        cluster.stop()


def test_a_recovered_cluster_of_a_release_keeps_its_old_disks_out_until_they_are_cured(tmp_path):
    data, stored = archives.unpack(NAME, tmp_path)
    cluster = testing.Cluster(3, data_dir=data)
    try:
        with pytest.raises(StartError, match=REPLACED):  # it has met the recovery before
            cluster.start(0)
        cluster.start(2)
        with pytest.raises(StartError, match=REPLACED):
            cluster.start(1)

        for id in 0, 1:
            shutil.rmtree(data / f"broker-{id}" / "cluster")
        cluster.start()

        assert stored == values(cluster)
    finally:
        cluster.stop()


def write(folder):
    from tests.faults.clusters import send

    with testing.Cluster(3, data_dir=folder / "data") as cluster:
        cluster.create_topic("plain", replication_factor=3)
        send(cluster, "plain", b"before")
        stored = values(cluster)
        cluster.kill()
        recover(folder / "data/broker-2")
        cluster.start(2)
        cluster.start(0, wait=False)
        until_ended(cluster[0])
        cluster.kill(2)
    for reserve in folder.glob("data/**/*.reserve*"):
        reserve.unlink()  # random bytes, which each start makes anew
    return stored


if __name__ == "__main__":
    archives.keep_cluster(archives.FOLDER / f"{NAME}.tar.xz", write)

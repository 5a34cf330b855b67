"""The second promise for replicas, users and ACLs: a released cluster that stored them opens whole.

A release with a new format leaves its data by
python -m tests.released.test_replicated_data tests/released/data/N/cluster/replicated.tar.xz
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kbroker import testing
from tests.released import archives
from tests.released.served import COMMAND
from tests.released.three_brokers import OPTIONS, started, with_late
from tests.released.wire import LIMIT_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(testing, "Cluster"), reason="this release has no clusters"),
]

KEPT = sorted(
    f"{path.parts[-3]}/cluster/replicated" for path in archives.FOLDER.glob("*/cluster/replicated.*")
)
LOGIN = """security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="app" password="of a test";
"""


def kbroker(address, *words, stdin="", check=True):
    command = [*COMMAND, *words, "-b", address]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=LIMIT_S, check=check)


@pytest.mark.parametrize(("name", "late"), with_late(KEPT))
def test_a_stored_user_reads_a_released_clusters_records_and_may_not_write(name, late, tmp_path):
    data, expected = archives.unpack(name, tmp_path)
    (tmp_path / "login").write_text(LOGIN)
    login = ("--command-config", tmp_path / "login")

    with started(testing.Cluster(3, OPTIONS, data_dir=data), late) as cluster:
        address = f"127.0.0.1:{cluster[0].port('SASL')}"
        read = kbroker(address, "consume", "orders", "--stop-at-end", *login)
        refused = kbroker(address, "produce", "orders", *login, stdin="more", check=False)

    assert expected["values"] == read.stdout.split()
    assert "TOPIC_AUTHORIZATION_FAILED" in refused.stderr


def write(data):
    """Store a user, its ACL, a reassignment, and records of three leader epochs. One replica lacks the last."""
    with testing.Cluster(3, OPTIONS, data_dir=data) as cluster:
        address = cluster.bootstrap_servers
        kbroker(address, "user", "create", "app", stdin="of a test")
        kbroker(address, "acl", "allow", "app", "consume", "--topic", "orders")
        cluster.create_topic("orders", replication_factor=1)
        kbroker(address, "topic", "alter", "orders", "--replication-factor", "3")
        kbroker(address, "produce", "orders", stdin="one")
        cluster.restart(cluster.leader_of("orders"))
        kbroker(address, "produce", "orders", stdin="two")
        cluster.kill(cluster.leader_of("orders"))
        kbroker(address, "produce", "orders", stdin="three")
        cluster.kill()
    return {"values": ["one", "two", "three"]}


if __name__ == "__main__":
    archives.keep_cluster(Path(sys.argv[1]), lambda folder: write(folder / "data"))

"""A broker with a wrong id, cluster, list of voters, certificate or journal: one line, its data stay, the others go on."""

import pytest

from kbroker.testing import StartError
from tests.faults.clusters import contents, eventually, metadata, quorum, send, values
from tests.support.broker_certificates import BrokerCertificates

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

MUTUAL_TLS = {
    "listeners": "PLAINTEXT://127.0.0.1:{port},SSL://127.0.0.1:{port:SSL}",
    "inter.broker.listener.name": "SSL",
}


def voters_of(cluster):
    return ",".join(f"{broker.id}@{broker.bootstrap_servers}" for broker in cluster.brokers[:3])


def refusal_of(cluster, node_id):
    """Start a broker that must refuse to, in one line and without a change of its data."""
    before = contents(cluster[node_id].data_dir)
    with pytest.raises(StartError) as refused:
        cluster.start(node_id)
    after = contents(cluster[node_id].data_dir)
    journal = cluster[node_id].data_dir / "cluster" / "raft.journal"  # a start may add its vote
    assert after.get(journal, b"").startswith(before.pop(journal, b""))
    assert [] == [
        path for path in before if before[path] != after.get(path) and not path.match("raft.synced.*")
    ]
    [line] = str(refused.value).splitlines()
    return line


def assert_goes_on(cluster):
    cluster.create_topic("afterwards", 2, replication_factor=1)
    send(cluster, "afterwards", b"v", range(2))


def test_a_second_broker_with_a_running_id_ends(cluster):
    with pytest.raises(StartError, match=r"two running brokers have node\.id=1: give each broker its own"):
        cluster.add_broker({"node.id": 1})

    assert cluster[1].port() in [broker.port for broker in metadata(cluster[0]).brokers]
    assert "broker disconnected" not in cluster[0].log()
    assert_goes_on(cluster)


def test_a_broker_that_ran_alone_cannot_take_a_voters_place(cluster, new_cluster):
    alone = new_cluster(1).start()
    alone.create_topic("theirs")
    send(alone, "theirs", b"v")
    alone.stop(0)
    cluster.stop(0)
    alone.config["kbroker.cluster.voters"] = voters_of(cluster)

    assert "Use an empty data directory" in refusal_of(alone, 0)
    assert [] == cluster.topics()
    assert_goes_on(cluster)


def test_a_damaged_journal_is_kept_and_the_broker_rejoins(cluster):
    cluster.create_topic("t", 3)
    send(cluster, "t", b"v", range(3))
    cluster.stop(2)
    journal = cluster[2].data_dir / "cluster" / "raft.journal"
    content = bytearray(journal.read_bytes())
    content[40] ^= 0xFF
    journal.write_bytes(content)

    cluster.start(2)

    assert content == journal.with_suffix(".journal.damaged").read_bytes()
    assert [b"v"] * 3 == values(cluster, "t")


def test_a_voter_of_another_cluster_ends(cluster, new_cluster):
    other = new_cluster(3).start()
    other.stop(0, 1, 2)
    cluster.stop(2)
    other.config["kbroker.cluster.voters"] = voters_of(cluster)

    assert f"cluster {metadata(cluster[0]).cluster_id}" in refusal_of(other, 2)
    assert_goes_on(cluster)


def test_a_member_with_another_list_of_voters_goes_by_the_log(cluster):
    cluster.create_topic("t", 3)
    send(cluster, "t", b"v", range(3))
    cluster.stop(2)
    cluster[2].config["kbroker.cluster.voters"] = voters_of(cluster) + ",3@127.0.0.1:{port:unused}"

    cluster.start(2)

    assert [0, 1, 2] == quorum(cluster[2])[0]
    assert [b"v"] * 3 == values(cluster, "t")


def test_brokers_with_mutual_tls_refuse_one_with_a_clients_certificate(new_cluster, tmp_path):
    certificates = BrokerCertificates(tmp_path)
    cluster = new_cluster(3, MUTUAL_TLS, per_broker={n: certificates.of_broker(n) for n in range(3)}).start()
    cluster.stop(2)

    cluster[2].config.update(certificates.of_client())
    cluster.start(2, wait=False)

    line = "the certificate CN=alice presented for broker 2 is not a broker certificate"
    eventually(lambda: line in cluster[2].log(), "the refused broker says why")
    eventually(lambda: "link between brokers refused" in cluster[0].log(), "the others say so")
    assert_goes_on(cluster)
    assert not cluster[2].serves()


def test_limits_for_clients_do_not_apply_to_links(new_cluster):
    limits = {"max.connections": 0, "connections.max.idle.ms": 1, "socket.request.max.bytes": 10}
    cluster = new_cluster(3, limits).start(wait=False)

    eventually(lambda: all(broker.serves() for broker in cluster.brokers), "all have registered")

    assert "broker disconnected" not in cluster[0].log()

"""Brokers are restarted one by one under stock clients, which see no error: as they are, upgraded, and with security.

KBROKER_UPGRADE_FROM names the commits that are upgraded from, with spaces between them.
"""

import os
import socket
import subprocess
import time

import pytest

from kbroker.testing.cluster import STEADY_CONFIG
from tests.faults.clusters import alarms, eventually, in_role, partition_of
from tests.faults.releases import (
    FIRST_CLUSTER,
    FIRST_RELEASE,
    FIRST_REPLICATED,
    LAST_RELEASE,
    LAST_WITHOUT_JOURNAL,
    VERSION_0_5,
    VERSION_0_9,
    VERSION_0_11,
    VERSION_0_12,
    VERSION_0_13,
    VERSION_0_18,
    VERSION_0_19,
    VersionedCluster,
    roll,
)
from tests.released import archives
from tests.released.against import source_of
from tests.released.served import Served
from tests.support.broker_certificates import BrokerCertificates

UPGRADE_FROM = os.environ.get("KBROKER_UPGRADE_FROM", "").split() or [
    LAST_RELEASE,
    pytest.param(VERSION_0_19, marks=pytest.mark.long),
    pytest.param(VERSION_0_18, marks=pytest.mark.long),
    pytest.param(VERSION_0_13, marks=pytest.mark.long),
    pytest.param(VERSION_0_12, marks=pytest.mark.long),
    pytest.param(VERSION_0_11, marks=pytest.mark.long),
    pytest.param(VERSION_0_9, marks=pytest.mark.long),
    pytest.param(VERSION_0_5, marks=pytest.mark.long),
    pytest.param(FIRST_CLUSTER, marks=pytest.mark.long),
    pytest.param(LAST_WITHOUT_JOURNAL, marks=pytest.mark.long),
    pytest.param(FIRST_REPLICATED, marks=pytest.mark.long),
]

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]


@pytest.mark.long
def test_a_rolling_restart_shows_no_error_and_writes_go_on_meanwhile(cluster, load_on):
    load = load_on(cluster)

    for broker in cluster.brokers:
        cluster.stop(broker.id)
        load.wait_for_writes()
        cluster.start(broker.id)
        load.wait_until_in_sync()

    assert load.check() > 0


@pytest.mark.parametrize("commit", UPGRADE_FROM)
def test_a_rolling_upgrade_shows_no_error_and_ends_with_replicas(new_cluster, load_on, commit):
    cluster = new_cluster(3, kind=VersionedCluster, default_replication_factor=None)
    try:
        cluster.home = str(source_of(commit))
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"needs git and the commit {commit}: git fetch --unshallow")
    old = load_on(cluster.start(), topic="old", replicas=1 if commit == FIRST_CLUSTER else 3)

    cluster.home = None
    roll(cluster, old)

    eventually(
        lambda: len(partition_of(cluster[0], "__consumer_offsets").isr_nodes) == 3, "groups get replicas"
    )
    assert old.check() > 0
    new = load_on(cluster, producers=["librdkafka"])
    cluster.kill(*in_role(cluster, "leader"))
    assert new.check() > 0


@pytest.mark.long
@pytest.mark.parametrize("commit", [VERSION_0_11, LAST_RELEASE])
def test_an_upgrade_with_the_default_sessions_fences_and_demotes_no_broker(new_cluster, load_on, commit):
    cluster = new_cluster(3, kind=VersionedCluster)
    cluster.config |= dict.fromkeys(STEADY_CONFIG)
    cluster.home = str(source_of(commit))
    load = load_on(cluster.start(), producers=["librdkafka"])

    cluster.home = None
    for broker in cluster.brokers:
        cluster.restart(broker.id)
        load.wait_until_in_sync()
        time.sleep(12)  # each mix of versions outlasts the longer session
        load.wait_for_writes()

    assert load.check() > 0
    assert [] == alarms(cluster)


@pytest.mark.parametrize("commit", [FIRST_RELEASE, LAST_WITHOUT_JOURNAL])
def test_an_earlier_release_refuses_a_directory_with_a_journal(tmp_path, commit):
    data, _ = archives.unpack("5/journal/power-cut", tmp_path)
    try:
        earlier = Served(data, PYTHONPATH=str(source_of(commit)))
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"needs git and the commit {commit}: git fetch --unshallow")

    with (
        pytest.raises(AssertionError, match="has version 2, 1 is known: start the version that wrote it"),
        earlier,
    ):
        pass


def test_a_running_cluster_turns_security_on(new_cluster, load_on, tmp_path):
    certificates = BrokerCertificates(tmp_path)
    cluster = new_cluster(3).start()
    plain = load_on(cluster, topic="plain", producers=["librdkafka"])
    secure_listeners = "BROKERS://127.0.0.1:{port:BROKERS},APPS://127.0.0.1:{port:APPS}"

    # 1. Add the new listeners, and accept brokers on the old and the new one.
    for broker in cluster.brokers:
        broker.config |= certificates.of_broker(broker.id)
    cluster.config |= {
        "listeners": "PLAINTEXT://127.0.0.1:{port}," + secure_listeners,
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,BROKERS:SSL,APPS:SASL_SSL",
        "listener.name.brokers.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": "app=secret",
        "inter.broker.listener.name": "PLAINTEXT",
        "kbroker.cluster.listeners": "PLAINTEXT,BROKERS",
    }
    roll(cluster, plain)

    # 2. Move the brokers, and the clients. `Cluster` puts the new listener's ports into the list of voters.
    login = {
        "bootstrap.servers": ",".join(f"127.0.0.1:{broker.port('APPS')}" for broker in cluster.brokers),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(certificates.truststore),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "app",
        "sasl.password": "secret",
    }
    secure = load_on(cluster, login, topic="secure", producers=["librdkafka"])
    cluster.config["inter.broker.listener.name"] = "BROKERS"
    roll(cluster, plain, secure)
    assert plain.check() > 0

    # 3. Remove the old listener, and turn the authorizer on.
    cluster.config |= {
        "listeners": secure_listeners,
        "kbroker.cluster.listeners": None,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:app",
    }
    roll(cluster, secure)

    assert secure.check() > 0
    for broker in cluster.brokers:
        assert "tls=True" in broker.log(latest=True)
        assert "tls=False" not in broker.log(latest=True)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", broker.port()))

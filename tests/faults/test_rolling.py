"""Brokers are restarted one by one under stock clients, which see no error: as they are, upgraded, and with security.

KBROKER_UPGRADE_FROM names the commits that are upgraded from, with spaces between them.
"""

import os
import socket
import time

import pytest

from kbroker.testing.cluster import STEADY_CONFIG
from tests.faults.clusters import alarms, in_role
from tests.faults.releases import (
    FIRST_RELEASE,
    LAST_RELEASE,
    LAST_WITHOUT_JOURNAL,
    VERSION_0_23_1,
    VersionedCluster,
    home_of,
    roll,
)
from tests.released import archives
from tests.released.served import Served
from tests.support.broker_certificates import BrokerCertificates

UPGRADE_FROM = os.environ.get("KBROKER_UPGRADE_FROM", "").split() or [VERSION_0_23_1, LAST_RELEASE]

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
def test_a_rolling_upgrade_shows_no_error_and_ends_with_a_working_failover(new_cluster, load_on, commit):
    cluster = new_cluster(3, kind=VersionedCluster, default_replication_factor=None)
    cluster.home = home_of(commit)
    old = load_on(cluster.start(), topic="old")

    cluster.home = None
    roll(cluster, old)

    assert old.check() > 0
    new = load_on(cluster, producers=["librdkafka"])
    cluster.kill(*in_role(cluster, "leader"))
    assert new.check() > 0


@pytest.mark.long
@pytest.mark.parametrize("commit", [VERSION_0_23_1, LAST_RELEASE])
def test_an_upgrade_with_the_default_sessions_fences_and_demotes_no_broker(new_cluster, load_on, commit):
    cluster = new_cluster(3, kind=VersionedCluster)
    cluster.config |= dict.fromkeys(STEADY_CONFIG)
    cluster.home = home_of(commit)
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
    earlier = Served(data, PYTHONPATH=home_of(commit))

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

"""The survey of a running broker."""

from kbroker.client.admin import survey as surveying
from kbroker.client.admin.log_dirs import DiskUse
from kbroker.client.admin.survey import survey
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.monitoring.health import Health
from kbroker.testing import Broker


async def test_the_voters_of_kbroker_are_known_to_be_brokers():
    with Broker() as broker:
        host, port = broker.bootstrap_servers.split(":")
        async with Cluster([Address(host, int(port))]) as cluster:
            quorum = (await survey(cluster)).quorum

    assert (1, True) == (len(quorum.voters), quorum.are_brokers)


async def test_a_deleted_topic_that_a_disk_still_lists_does_not_count_as_hidden(monkeypatch):
    async def disks_before_the_deletion(cluster, **_):
        return {node: DiskUse({("deleted", 0): 1}) for node in cluster.brokers}

    monkeypatch.setattr(surveying, "disk_use", disks_before_the_deletion)
    with Broker() as broker:
        host, port = broker.bootstrap_servers.split(":")
        async with Cluster([Address(host, int(port))]) as cluster:
            found = await survey(cluster)

    assert (None, []) == (Health(found).unchecked, found.topics)

"""The survey of a running broker."""

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.survey import survey
from kbroker.testing import Broker


async def test_the_voters_of_kbroker_are_known_to_be_brokers():
    with Broker() as broker:
        host, port = broker.bootstrap_servers.split(":")
        async with Cluster([Address(host, int(port))]) as cluster:
            quorum = (await survey(cluster)).quorum

    assert (1, True) == (len(quorum.voters), quorum.are_brokers)

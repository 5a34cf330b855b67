"""A client beside an address that takes connections and never answers, and beside a partition that tells no offset."""

import asyncio
import socket

import pytest

from kbroker.client import connection
from kbroker.client.admin import groups, topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import GivenUp
from kbroker.client.progress import lag
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.list_offsets import ListOffsetsRequest
from kbroker.testing import Broker, FaultyBroker

pytestmark = pytest.mark.slow

LIMIT_S = 60


@pytest.fixture(scope="module")
def address():
    with Broker() as broker:
        broker.create_topic("t", partitions=2)
        host, port = broker.bootstrap_servers.split(":")
        yield Address(host, int(port))


@pytest.fixture
def hung(monkeypatch):
    """A listening socket that accepts nothing. No connection to it times out within the test."""
    monkeypatch.setattr(connection, "CONNECT_SECONDS_MAX", 2 * LIMIT_S)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        yield server


def assert_tried_once(server):
    server.accept()[0].close()
    with pytest.raises(BlockingIOError):
        server.accept()


async def test_a_hung_first_address_is_tried_once_and_is_not_waited_for(address, hung):
    async with asyncio.timeout(LIMIT_S), Cluster([Address(*hung.getsockname()), address]) as cluster:
        for _ in range(3):
            await cluster.topic("t")

    assert_tried_once(hung)


async def test_a_silent_broker_is_left_out_and_is_not_tried_again(address, hung):
    async with asyncio.timeout(LIMIT_S), Cluster([address]) as cluster:
        await cluster.metadata([])
        await cluster.broker(0)
        cluster.brokers[7], cluster.short_wait_seconds = Address(*hung.getsockname()), 1.0

        for _ in range(2):
            assert [0] == list(await cluster.ask_each([0, 7], cluster.broker))

    assert [7] == list(cluster.silent)
    assert_tried_once(hung)


async def test_an_impatient_cluster_names_a_silent_broker_that_it_needs_and_tries_it_once(address, hung):
    async with asyncio.timeout(LIMIT_S), Cluster([address], impatient=True) as cluster:
        cluster.brokers[7], cluster.short_wait_seconds = Address(*hung.getsockname()), 0.3

        for _ in range(2):
            with pytest.raises(
                GivenUp, match=f"broker 7 at {cluster.brokers[7]} did not respond within 0.3 s"
            ):
                await cluster.retry(lambda: cluster.broker(7))

    assert_tried_once(hung)


async def test_offsets_come_from_the_new_leader_when_the_known_one_is_silent(address, hung):
    async with asyncio.timeout(LIMIT_S), Cluster([address]) as cluster:
        await cluster.topic("t")
        await cluster.broker(0)
        cluster.brokers[7], cluster.short_wait_seconds = Address(*hung.getsockname()), 0.3
        cluster._leaders["t", 0] = 7

        assert {("t", 0): 0, ("t", 1): 0} == await topics_and_configs.known_offsets(
            cluster, [("t", 0), ("t", 1)], topics_and_configs.LATEST
        )


async def test_a_partition_that_does_not_tell_its_end_is_left_out(address, monkeypatch):
    async def ask(self, request, **options):
        response = await real(self, request, **options)
        for part in response.topics[0].partitions if isinstance(request, ListOffsetsRequest) else ():
            if part.partition_index == 0:
                part.error_code = ErrorCode.OFFSET_NOT_AVAILABLE
        return response

    real = connection.Connection.ask
    monkeypatch.setattr(connection.Connection, "ask", ask)
    async with asyncio.timeout(LIMIT_S), Cluster([address]) as cluster:
        await cluster.metadata([])
        await cluster.broker(0)
        cluster.short_wait_seconds = 0.3

        assert {("t", 1): 0} == await topics_and_configs.known_offsets(
            cluster, [("t", 0), ("t", 1)], topics_and_configs.LATEST
        )


async def test_a_group_that_is_refused_or_never_loaded_leaves_the_lags_of_the_others():
    with FaultyBroker() as broker:
        broker.create_topic("t")
        host, port = broker.bootstrap_servers.split(":")
        async with asyncio.timeout(LIMIT_S), Cluster([Address(host, int(port))]) as cluster:
            for group in ("loading", "refused", "sound"):
                await groups.commit(cluster, group, {("t", 0): 0})
            broker.error("OffsetFetch", "COORDINATOR_LOAD_IN_PROGRESS", group="loading", times=None)
            broker.error("DescribeGroups", "GROUP_AUTHORIZATION_FAILED", group="refused", times=None)
            listed = await groups.list_groups(cluster)
            cluster.short_wait_seconds = 2.0

            found, errors = await lag.lags_of(cluster, listed)

    assert {"sound": [0]} == {group: [row.lag for row in rows] for group, (_, rows) in found.items()}
    assert isinstance(errors["loading"], GivenUp)
    assert ErrorCode.GROUP_AUTHORIZATION_FAILED == errors["refused"].code

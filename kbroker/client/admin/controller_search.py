"""Ask the brokers listed in a metadata log whether their cluster still has a controller. Changes nothing.

A broker counts as gone only if each of its addresses accepts no connection or belongs to another cluster.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import IntEnum
from typing import NamedTuple

from kbroker.client.connection import Address, Connection, connect
from kbroker.client.errors import ClientError, raise_error
from kbroker.client.settings import ClientSettings
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import CLUSTER_METADATA_TOPIC, Endpoint, same_cluster_id
from kbroker.protocol.messages.cluster import DescribeQuorumRequest, PartitionData, TopicData
from kbroker.protocol.messages.metadata import MetadataRequest

# An address that accepts no connection within this time counts as gone. TCP has sent its SYN three times by then.
CONNECT_SECONDS = 4.0
# The time limit for the login and all requests at one address. A slower broker is reported as `Finding.FAILED`.
RESPONSE_SECONDS = 15.0
# A broker that reports no controller is asked again after this time, which is long enough for an election.
ELECTION_SECONDS = 3.0


class Finding(IntEnum):
    """The result of probing one address. If a broker has several addresses, the highest value counts."""

    GONE = 0
    NEEDS_OPTIONS = 1  # the address accepts connections, but needs TLS or SASL options that were not given
    FAILED = 2  # the address accepts connections, but the login or a request failed
    OTHER_CLUSTER = 3
    NO_CONTROLLER = 4
    CONTROLLER = 5


class ProbeResult(NamedTuple):
    """The result of probing a broker's address, with the error if the broker could not be queried."""

    finding: Finding
    address: Address
    error: Exception | None = None


def ask_all(
    brokers: Mapping[int, Sequence[Endpoint]], cluster_id: str, settings: ClientSettings
) -> dict[int, ProbeResult]:
    """Probe each broker that has an address, and return the results.

    Blocks, and raises ClientError for invalid TLS options.
    """
    search = _Search(cluster_id, settings, settings.context())
    return asyncio.run(search.ask_all({id: endpoints for id, endpoints in brokers.items() if endpoints}))


class _Search(NamedTuple):
    """The cluster id to look for, and the settings for connecting to its brokers."""

    cluster_id: str
    settings: ClientSettings
    tls: ssl.SSLContext | None

    async def ask_all(self, brokers: Mapping[int, Sequence[Endpoint]]) -> dict[int, ProbeResult]:
        # Use one resolver thread per address, so that a live broker's DNS lookup does not wait behind lookups that
        # hang.
        names = sum(map(len, brokers.values()))
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(names + 1))
        results = await asyncio.gather(*map(self._ask_broker, brokers.values()))
        return dict(zip(brokers, results, strict=True))

    async def _ask_broker(self, endpoints: Sequence[Endpoint]) -> ProbeResult:
        results = await asyncio.gather(*map(self._ask_at, endpoints))
        # An address that could not be queried may still be this broker's, so a different cluster at another of its
        # addresses does not prove that the broker is gone.
        if any(each.error for each in results):
            results = [each for each in results if each.finding != Finding.OTHER_CLUSTER]
        return max(results, key=lambda each: each.finding)

    async def _ask_at(self, endpoint: Endpoint) -> ProbeResult:
        address = Address(endpoint.host, endpoint.port)
        if not await _takes_connections(address):
            return ProbeResult(Finding.GONE, address)
        tls = self.tls if endpoint.has_tls else None
        # Log in only if the listener's use of TLS matches the settings, so that a password meant for TLS is never sent in
        # plaintext.
        sasl = self.settings.sasl if endpoint.has_sasl and endpoint.has_tls == self.settings.tls else None
        if (endpoint.has_tls and tls is None) or (endpoint.has_sasl and sasl is None):
            return ProbeResult(
                Finding.NEEDS_OPTIONS, address, ClientError(f"{address} needs {endpoint.protocol}")
            )
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                connection = await connect(address, tls, self.settings.client_id, sasl)
                try:
                    return ProbeResult(await self._ask(connection), address)
                finally:
                    await connection.close()
        except TimeoutError:
            late = ClientError(f"{address} did not respond within {RESPONSE_SECONDS:.0f} s")
            return ProbeResult(Finding.FAILED, address, late)
        except (ClientError, KafkaError) as error:
            return ProbeResult(Finding.FAILED, address, error)

    async def _ask(self, connection: Connection) -> Finding:
        found = (await connection.ask(MetadataRequest(topics=[]))).cluster_id
        if not same_cluster_id(found or "", self.cluster_id):
            return Finding.OTHER_CLUSTER
        # Use DescribeQuorum, because Metadata reports a controller even if there is none.
        log = TopicData(topic_name=CLUSTER_METADATA_TOPIC, partitions=[PartitionData(partition_index=0)])
        for pause in (0.0, ELECTION_SECONDS):
            await asyncio.sleep(pause)
            response = await connection.ask(DescribeQuorumRequest(topics=[log]))
            raise_error(response)
            quorum = response.topics[0].partitions[0]
            if quorum.error_code != ErrorCode.NOT_LEADER_OR_FOLLOWER:
                raise_error(quorum)
                return Finding.CONTROLLER
        return Finding.NO_CONTROLLER


async def _takes_connections(address: Address) -> bool:
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(*address, happy_eyeballs_delay=0.25)
    except (OSError, UnicodeError):  # UnicodeError means an invalid host name
        return False
    writer.close()
    return True

"""Ask the brokers that a log names whether their cluster still has a controller. Changes nothing.

A broker counts as gone only if none of its addresses takes a connection, or another cluster answers there.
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

# An address that takes no connection in this time counts as gone. TCP has sent its first packet three times by then.
CONNECT_SECONDS = 4.0
# Longest time for the login and the questions. A broker that needs more cannot be asked.
ANSWER_SECONDS = 15.0
# A broker without a controller is asked once more after this time, in which an election would end.
ELECTION_SECONDS = 3.0


class Finding(IntEnum):
    """The outcome at one address. Of a broker's addresses, the highest counts."""

    GONE = 0
    NEEDS_OPTIONS = 1  # it takes connections, and no options were given for its TLS or SASL
    FAILED = 2  # it takes connections, and has not answered the question
    OTHER_CLUSTER = 3
    NO_CONTROLLER = 4
    CONTROLLER = 5


class Answer(NamedTuple):
    """A finding, with the reason if the broker could not be asked."""

    finding: Finding
    address: Address
    error: Exception | None = None


def ask_all(
    brokers: Mapping[int, Sequence[Endpoint]], cluster_id: str, settings: ClientSettings
) -> dict[int, Answer]:
    """Return the answer of each broker that has an address. Blocks; ClientError for wrong TLS options."""
    search = _Search(cluster_id, settings, settings.context())
    return asyncio.run(search.ask_all({id: endpoints for id, endpoints in brokers.items() if endpoints}))


class _Search(NamedTuple):
    """The cluster to look for, and the options to ask with."""

    cluster_id: str
    settings: ClientSettings
    tls: ssl.SSLContext | None

    async def ask_all(self, brokers: Mapping[int, Sequence[Endpoint]]) -> dict[int, Answer]:
        # A thread for each name: a living broker's must not wait behind those that hang.
        names = sum(map(len, brokers.values()))
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(names + 1))
        answers = await asyncio.gather(*map(self._ask_broker, brokers.values()))
        return dict(zip(brokers, answers, strict=True))

    async def _ask_broker(self, endpoints: Sequence[Endpoint]) -> Answer:
        answers = await asyncio.gather(*map(self._ask_at, endpoints))
        if any(each.error for each in answers):  # that address may still be the broker's
            answers = [each for each in answers if each.finding != Finding.OTHER_CLUSTER]
        return max(answers, key=lambda each: each.finding)

    async def _ask_at(self, endpoint: Endpoint) -> Answer:
        address = Address(endpoint.host, endpoint.port)
        if not await _takes_connections(address):
            return Answer(Finding.GONE, address)
        tls = self.tls if endpoint.has_tls else None
        # A password that is meant for TLS is not sent without it.
        sasl = self.settings.sasl if endpoint.has_sasl and endpoint.has_tls == self.settings.tls else None
        if (endpoint.has_tls and tls is None) or (endpoint.has_sasl and sasl is None):
            return Answer(Finding.NEEDS_OPTIONS, address, ClientError(f"{address} needs {endpoint.protocol}"))
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                connection = await connect(address, tls, self.settings.client_id, sasl)
                try:
                    return Answer(await self._ask(connection), address)
                finally:
                    await connection.close()
        except TimeoutError:
            late = ClientError(f"{address} did not respond within {ANSWER_SECONDS:.0f} s")
            return Answer(Finding.FAILED, address, late)
        except (ClientError, KafkaError) as error:
            return Answer(Finding.FAILED, address, error)

    async def _ask(self, connection: Connection) -> Finding:
        found = (await connection.ask(MetadataRequest(topics=[]))).cluster_id
        if not same_cluster_id(found or "", self.cluster_id):
            return Finding.OTHER_CLUSTER
        # Metadata names a controller also where there is none.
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
    except (OSError, UnicodeError):  # the second for a name that DNS cannot have
        return False
    writer.close()
    return True

"""`ClusterOperations`: the operations that only a `Cluster` has, and the client with which it reaches its brokers."""

from __future__ import annotations

import ssl
from typing import Any

from kbroker.client.admin import maintenance, replicas
from kbroker.client.admin.topics_and_configs import GROUP
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import Unreachable, raise_error
from kbroker.client.sasl import Credentials
from kbroker.client.tasks import all_of
from kbroker.config.options import ConfigSource
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.wire import Message
from kbroker.testing.client import Client
from kbroker.testing.messages import Target, View
from kbroker.testing.operations import Operations


class _OwnClient(Client):
    """A client that connects to each broker's `{port}`, whatever the broker advertises, and never to a paused broker."""

    is_own = True

    def __init__(self, target: Target) -> None:
        self.addresses = {node: at and Address(*at) for node, at in target["brokers"]}
        options: dict[str, Any] = {}
        if target["login"]:
            ca_file, *login = target["login"]
            options = {"tls": ssl.create_default_context(cafile=ca_file), "sasl": Credentials(*login)}
        super().__init__([at for at in self.addresses.values() if at], **options)

    async def _reach(self, node: int, address: Address, *, patient: bool) -> Connection:
        if (at := self.addresses.get(node, address)) is None:
            raise Unreachable(f"broker {node} is stopped or paused")
        return await super()._reach(node, at, patient=patient)


class ClusterOperations(Operations):
    """The operations on the brokers of a `Cluster` that serve now."""

    def __init__(self, target: Target) -> None:
        super().__init__(_OwnClient(target))

    async def views(self, topics: list[str]) -> list[View]:
        """Return each broker's own view of the cluster and of these topics."""
        asked = [MetadataRequestTopic(name=name) for name in topics]
        return [
            {
                "brokers": [each.node_id for each in response.brokers],
                "controller": response.controller_id,
                "topics": [
                    [(leader, nodes) for _, leader, nodes in sorted(map(_state_of, topic.partitions))]
                    for topic in response.topics
                ],
            }
            for response in await self._ask_all(
                MetadataRequest(topics=asked, allow_auto_topic_creation=False)
            )
        ]

    async def have_same_configs(self, group: str, names: list[str]) -> bool:
        """Return whether all brokers report the same values for these configs of a group."""
        asked = DescribeConfigsResource(resource_type=GROUP, resource_name=group, configuration_keys=names)
        first, *others = (
            {
                each.name: each.value
                for each in one.results[0].configs
                if each.config_source == ConfigSource.GROUP
            }
            for one in await self._ask_all(DescribeConfigsRequest(resources=[asked]))
        )
        return all(each == first for each in others)

    async def _ask_all(self, request: Message) -> list[Any]:
        """Send a request to each broker by its address, because Metadata may not list the broker yet."""

        async def ask(address: Address) -> Any:
            return await (await self.client.at(address)).ask(request)

        return await all_of(map(ask, self.client.bootstrap))

    async def find_coordinator(self, group: str) -> None:
        """Look up a group's coordinator, which creates `__consumer_offsets`. The coordinator may be stopped."""
        raise_error(await self.client.send(FindCoordinatorRequest(key=group), oldest=1, newest=3))

    async def reassign(self, topic: str, partition: int, wanted: list[int]) -> None:
        """Start reassigning a partition to these replicas, in this order."""
        await replicas.reassign(self.client, {(topic, partition): wanted})

    async def elect(self, topic: str, partition: int) -> None:
        """Elect a partition's preferred leader. Do nothing if that replica is not in sync yet."""
        errors, _ = await maintenance.elect_in(self.client, {topic: [partition]}, unclean=False)
        if (
            error := errors.get((topic, partition))
        ) and error.code != ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE:
            raise error


def _state_of(partition: Any) -> tuple[int, int, list[int]]:
    return partition.partition_index, partition.leader_id, partition.replica_nodes

"""`TopicWriter` writes batches with their original offsets into a topic, for a restore or a mirror.

Meanwhile, a topic config makes brokers reject other producers. The value of that config is the *mark*.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, NamedTuple
from uuid import UUID

from kbroker.client.admin import topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, raise_error
from kbroker.client.tasks import all_of
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.protocol.messages.own import RestoreRecordsRequest, RestoreRecordsResponse


class TopicWriter(NamedTuple):
    """Writes to the target topic of a restore or a mirror.

    `mark` is the value of the config that closes the topic to other producers. Brokers reject the writer's requests if
    that value or the topic's id has changed.
    """

    name: str
    id: UUID
    partitions: int
    mark: str

    async def send(self, cluster: Cluster, partition: int, /, **fields: Any) -> RestoreRecordsResponse:
        """Send RestoreRecords to a partition's leader, and retry after errors such as a leader change."""
        response: RestoreRecordsResponse = await cluster.send(self._request(partition, fields), patient=True)
        raise_error(response)
        return response

    async def send_once(self, cluster: Cluster, partition: int, /, **fields: Any) -> RestoreRecordsResponse:
        """Send RestoreRecords to the partition's last known leader."""
        request = self._request(partition, fields)
        response: RestoreRecordsResponse = await (await cluster.route(request, patient=True)).ask(request)
        raise_error(response)
        return response

    def _request(self, partition: int, fields: dict[str, Any]) -> RestoreRecordsRequest:
        return RestoreRecordsRequest(
            topic=self.name, topic_id=self.id.bytes, partition=partition, source=self.mark, **fields
        )

    @asynccontextmanager
    async def held(self, cluster: Cluster, mark: str) -> AsyncIterator[list[int]]:
        """Close the topic to producers, and yield its partitions' end offsets.

        If the block fails, the topic is reopened.
        """
        await topics_and_configs.alter_topics(cluster, {self.name: {RESTORE_SOURCE: mark}})
        held = self._replace(mark=mark)
        try:
            responses = await all_of(held.send(cluster, at) for at in range(self.partitions))
            yield [each.end_offset for each in responses]
        except BaseException:
            await self.open_to_clients(cluster)
            raise

    async def open_to_clients(self, cluster: Cluster) -> None:
        """Reopen the topic to clients.

        Configs are changed by name, so raise ClientError if the topic was deleted or recreated.
        """
        if await id_of(cluster, self.name) != self.id:
            raise ClientError(f"{self.name} was deleted in the meantime. Run the command again")
        await topics_and_configs.alter_topics(cluster, {self.name: {RESTORE_SOURCE: None}})


async def id_of(cluster: Cluster, name: str) -> UUID | None:
    """Return the id of a topic, or None if the topic does not exist or the user may not describe it."""
    [topic] = (await cluster.metadata([name])).topics
    return None if topic.error_code else UUID(bytes=topic.topic_id)

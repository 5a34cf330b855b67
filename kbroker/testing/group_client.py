"""`GroupClient`: the requests with which the waits inspect and prepare groups, for every kind of test broker.

The requests go through an `ExternalBroker`, and use the newest version that both sides support.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import Any, Protocol, cast

from kbroker.client.admin import group_kinds
from kbroker.client.admin.group_kinds import Description
from kbroker.client.admin.isolation import READ_COMMITTED, level_of
from kbroker.client.admin.topics_and_configs import LATEST
from kbroker.cooperative import run_now
from kbroker.errors import KafkaError
from kbroker.protocol.messages import offsets, share_offsets
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.groups import FindCoordinatorRequest, ListGroupsRequest
from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.messages.own import DescribeReadersRequest, DescribeReadersResponse
from kbroker.protocol.messages.transactions import ListTransactionsRequest
from kbroker.protocol.wire import Message
from kbroker.testing import group_offsets
from kbroker.testing.contents import Address, Leaders
from kbroker.testing.group_offsets import Position
from kbroker.testing.isolation import Bookmark
from kbroker.testing.text import NO_COORDINATOR_YET, raise_if_refused

OFFSET_COMMIT, FIND_COORDINATOR, DESCRIBE_READERS = 7, 3, 0  # API versions
PEEK_BYTES = 16 << 10  # the fetch size of `has_records`, which runs at every check and needs only one record


class Transport(Protocol):
    """The part of an `ExternalBroker` that reaches the brokers."""

    def topics(self) -> list[str]: ...

    def _wire(self, at: Address) -> Any: ...

    def _any_wire(self) -> Any: ...

    def _metadata(self, names: list[str] | None) -> Any: ...

    def _metadata_with_ids(self, names: list[str]) -> Any: ...

    def _leaders(self, name: str, only: int | None) -> Leaders: ...

    def _leaders_in(self, response: Any, name: str, only: int | None) -> Leaders: ...

    def _scan(
        self, topic: str, index: int, leaders: Leaders, offset: int, end: int, level: int, size: int
    ) -> Iterator[Any]: ...


class GroupClient:
    """A blocking client for groups. `paused` returns the brokers that would not respond, and so are never asked."""

    def __init__(self, client: Transport, paused: Callable[[], Collection[Address]] = tuple) -> None:
        self._client = client
        self._paused = paused
        self._versions: dict[Address, dict[int, int]] = {}

    def ask(self, at: Address, request: Message, version: int | None = None) -> Any:
        """Send a request to one broker, by default in the newest common version."""
        if at in self._paused():
            raise ConnectionError(f"the broker on port {at[1]} is paused")
        if version is None:
            version = min(request.VALID[1], self.versions(at)[request.API_KEY])
        return self._client._wire(at).ask(request, version)

    def versions(self, at: Address) -> dict[int, int]:
        """Return the newest version of each API that a broker supports."""
        if at not in self._versions:
            served = self.ask(at, ApiVersionsRequest(), group_offsets.API_VERSIONS).api_keys
            self._versions[at] = {each.api_key: each.max_version for each in served}
        return self._versions[at]

    def _ask_all(self, request: Message) -> Iterator[tuple[Address, Any]]:
        """Yield the response of each broker that is reachable and supports the request."""
        for broker in self._client._metadata([]).brokers:
            at = broker.host, broker.port
            with suppress(ConnectionError):
                if request.API_KEY in self.versions(at):
                    raise_if_refused(response := self.ask(at, request))
                    yield at, response

    def topics(self) -> list[str]:
        """Return the names of all topics but the internal ones."""
        return self._client.topics()

    def leaders(self, topic: str) -> Leaders:
        """Return the leader of each partition. Raises KeyError if the topic does not exist."""
        return dict(sorted(self._client._leaders(topic, None).items()))

    def offsets(self, topic: str, leaders: Leaders, when: int, isolation: int = 0) -> dict[int, int]:
        """Return the earliest or latest offset of each partition in `leaders`."""
        found = {}
        for at in set(leaders.values()):
            led = [
                ListOffsetsPartition(partition_index=i, timestamp=when) for i in leaders if leaders[i] == at
            ]
            asked = [ListOffsetsTopic(name=topic, partitions=led)]
            request = ListOffsetsRequest(replica_id=-1, isolation_level=isolation, topics=asked)
            for part in self.ask(at, request).topics[0].partitions:
                raise_if_refused(part)
                found[part.partition_index] = part.offset
        return found

    def ends(self, topic: str, partition: int | None, isolation: str) -> Bookmark:
        """Return the offsets at which `records` would stop now. They are 0 for the partitions that it would skip."""
        view = self._client._metadata_with_ids([topic])
        leaders = self._client._leaders_in(view, topic, partition)
        ends = self.offsets(topic, leaders, LATEST, level_of(isolation))
        known = view.topics[0]
        return bytes(known.topic_id).hex(), [ends.get(index, 0) for index in range(len(known.partitions))]

    def has_records(self, topic: str, index: int, leaders: Leaders, offset: int, end: int) -> bool:
        """Return whether a read_committed consumer gets a record from `offset` up to `end`."""
        return any(
            True for _ in self._client._scan(topic, index, leaders, offset, end, READ_COMMITTED, PEEK_BYTES)
        )

    def is_ending_transaction(self) -> bool:
        """Return whether a transaction has been committed or aborted, but does not have all its markers yet."""
        request = ListTransactionsRequest(state_filters=["PrepareCommit", "PrepareAbort"])
        try:
            return any(response.transaction_states for _, response in self._ask_all(request))
        except KafkaError as error:
            if error.code in NO_COORDINATOR_YET:
                raise
            return False  # the cluster does not let this client list transactions

    def coordinator(self, group: str) -> Address:
        """Return the address of a group's coordinator."""
        found = self._client._any_wire().ask(FindCoordinatorRequest(key=group), FIND_COORDINATOR)
        raise_if_refused(found)
        return found.host, found.port

    def groups(self) -> list[tuple[str, Address, bool]]:
        """Return the id and coordinator of each group, and whether the group is known to be empty."""
        responses = self._ask_all(ListGroupsRequest())
        return [
            (each.group_id, at, each.group_state == "Empty") for at, one in responses for each in one.groups
        ]

    def describe(self, at: Address, group: str) -> Description | None:
        """Describe a group of any type. Return None if it does not exist."""
        for kind in group_kinds.KINDS:
            describing = group_kinds.describe_as(kind, cast("Any", _Coordinator(self, at)), group)
            found: Description | None = run_now(cast("Any", describing.__await__()))
            if found is not None:
                return found
        return None

    def positions(self, at: Address, group: str) -> dict[tuple[str, int], Position]:
        """Return a group's committed offsets, or a share group's start offsets."""
        return group_offsets.positions(lambda request, version: self.ask(at, request, version), group)

    def readers(self, at: Address, topic: str, groups: list[str]) -> DescribeReadersResponse:
        """Send DescribeReaders, which only kbroker supports."""
        request = DescribeReadersRequest(topic=topic, groups=groups)
        response: DescribeReadersResponse = self.ask(at, request, DESCRIBE_READERS)
        raise_if_refused(response)
        return response

    def commit(self, at: Address, group: str, topic: str, wanted: dict[int, int]) -> None:
        """Commit offsets for a group without members."""
        parts = [
            offsets.OffsetCommitRequestPartition(partition_index=index, committed_offset=offset)
            for index, offset in wanted.items()
        ]
        topics = [offsets.OffsetCommitRequestTopic(name=topic, partitions=parts)]
        response = self.ask(at, offsets.OffsetCommitRequest(group_id=group, topics=topics), OFFSET_COMMIT)
        for part in response.topics[0].partitions:
            raise_if_refused(part)

    def set_starts(self, at: Address, group: str, topic: str, wanted: dict[int, int]) -> None:
        """Set start offsets for a share group without members."""
        starts = [
            share_offsets.AlterShareGroupOffsetsRequestPartition(partition_index=index, start_offset=offset)
            for index, offset in wanted.items()
        ]
        topics = [share_offsets.AlterShareGroupOffsetsRequestTopic(topic_name=topic, partitions=starts)]
        request = share_offsets.AlterShareGroupOffsetsRequest(group_id=group, topics=topics)
        raise_if_refused(response := self.ask(at, request))
        for part in response.responses[0].partitions:
            raise_if_refused(part)


class _Coordinator:
    """A stand-in for the async connection that `describe_as` expects. Its `ask` blocks, so no event loop is needed."""

    def __init__(self, client: GroupClient, at: Address) -> None:
        self._client, self._at = client, at

    def offers(self, request: type[Message]) -> bool:
        return request.API_KEY in self._client.versions(self._at)

    async def ask(self, request: Message) -> Any:
        return self._client.ask(self._at, request)

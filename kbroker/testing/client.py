"""`Client`: kbroker's client, as the methods of a test broker use it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from kbroker.client.cluster import RETRY_SECONDS_MAX, Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import TopicError
from kbroker.client.identity import NamedCluster, Successor
from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing.text import CLIENT_ID

T = TypeVar("T")


class Client(Cluster):
    """A client that serves one call at a time, and follows a cluster that a test recreates at the same address."""

    is_own = False  # whether the test started the brokers

    def __init__(self, bootstrap: Sequence[Address], **options: Any) -> None:
        super().__init__(
            bootstrap, client_id=CLIENT_ID, named=NamedCluster(bootstrap, Successor.ANY), **options
        )

    async def begin_call(self) -> None:
        """Forget what the test may have changed since the last call. Raise Unreachable at once if no broker listens."""
        self._retry_seconds = RETRY_SECONDS_MAX
        self.forget()
        self.forget_silence()
        await self.contact()

    def disable_retries(self) -> None:
        """Raise transient errors at once until the next call."""
        self._retry_seconds = 0

    async def once_known(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Return the result of a request to leaders once they know its topic. Raise KeyError if the topic is gone.

        Just after a topic's creation, Apache Kafka can list a leader that has not heard of the topic yet.
        """
        pause = self.backoff()
        while True:
            try:
                return await ask()
            except KafkaError as error:
                if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    raise
                if isinstance(error, TopicError):
                    raise KeyError(error.message) from None
                if not await pause():
                    raise

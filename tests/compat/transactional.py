"""A transactional producer of a stock client, and what a read_committed reader sees. Knows no scenario."""

from __future__ import annotations

import itertools
from contextlib import suppress
from typing import Any, Self

from kbroker.testing import ExternalBroker
from tests.compat.driver import Client, ClientFailed
from tests.support.peers import Endpoint

# No scenario lasts so long, so only one that asks for a time-out meets it.
TIMEOUT_MS = 600_000
_numbers = itertools.count(1)


class Transactional:
    """A producer in a driver's process. Its client id is its transactional id. `with` closes it."""

    def __init__(
        self, client: Client, at: Endpoint, transactional_id: str, *, timeout_ms: int = TIMEOUT_MS
    ) -> None:
        self._client, self._at = client, at
        self._named = {
            "producer": f"producer-{next(_numbers)}",
            "transactional_id": transactional_id,
            "client_id": transactional_id,
            "timeout_ms": timeout_ms,
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ClientFailed):  # some clients raise an earlier fatal error again
            self._call("txn_close")

    def open(self) -> Self:
        """Initialise the transactional id, which fences its other producers."""
        self._call("txn_open")
        return self

    def resume(self, identity: dict[str, int], *, version: int) -> Self:
        """Take the place of the producer with this `identity` in its open transaction. Java only."""
        self._call("txn_resume", version=version, **identity)
        return self

    def identity(self) -> dict[str, int]:
        """Return the producer id and epoch. Java only."""
        return self._call("txn_identity")

    def begin(self) -> None:
        """Begin a transaction."""
        self._call("txn_begin")

    def send(self, topic: str, value: str, partitions: int = 1) -> None:
        """Send `value` to each of the first partitions, and wait for the acknowledgements."""
        self._call(
            "txn_send", topic=topic, values=[{"partition": at, "value": value} for at in range(partitions)]
        )

    def copy(self, group: str, source: str, target: str, count: int, protocol: str = "classic") -> None:
        """Read committed records as a new member of the group; send them in upper case, and their offsets."""
        self._call("txn_copy", group=group, topic=source, target=target, count=count, protocol=protocol)

    def end(self, *, commit: bool) -> None:
        """Commit or abort."""
        self._call("txn_end", commit=commit)

    def write(self, topic: str, value: str, partitions: int = 1, *, commit: bool) -> None:
        """Run a whole transaction."""
        self.begin()
        self.send(topic, value, partitions)
        self.end(commit=commit)

    def _call(self, op: str, **params: Any) -> dict[str, Any]:
        return self._client.call(op, self._at, **self._named, **params)


def values(at: Endpoint, topic: str, isolation: str = "read_committed") -> list[str]:
    """Return the values that a reader sees now, partition by partition."""
    with ExternalBroker(at.servers) as broker:
        return [(record.value or b"").decode() for record in broker.records(topic, isolation=isolation)]

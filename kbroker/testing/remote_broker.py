"""`RemoteBroker`: a proxy in the test process for a `BrokerThread` that runs in the broker process."""

from __future__ import annotations

import posix
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any

from kbroker.errors import DiskFailed
from kbroker.protocol.record import Record
from kbroker.testing.contents import Stored
from kbroker.testing.isolation import Bookmark
from kbroker.testing.messages import pack_records, unpack_records
from kbroker.testing.process import BrokerProcess, Gone

_starts = count(1)


class RemoteBroker:
    """A proxy for a running broker in the separate broker process. `name` identifies the broker in that process."""

    def __init__(
        self, process: BrokerProcess, name: str, config: Mapping[str, str], given: Iterable[str], folder: str
    ) -> None:
        """Start the broker. `folder` is a temporary directory that the broker process removes at exit, or "" for none."""
        self._process = process
        self._name = name
        start = f"{posix.getpid()}-{next(_starts)}"
        try:
            process.ask("start", name, start, dict(config), list(given), folder)
        except Gone:
            raise
        # A signal handler may have interrupted the wait, so cancel the startup to avoid leaking a broker.
        except BaseException:
            process.tell("cancel_start", name, start)
            raise

    @property
    def serves(self) -> bool:
        """Whether the broker is running. False if the broker process has exited or a forked child killed the broker."""
        try:
            self.address()
        except (RuntimeError, DiskFailed):
            return False
        return True

    def end(self, *, killed: bool) -> None:
        """Stop the broker, or end it as if its process were killed. Idempotent."""
        try:
            self._process.ask("end", self._name, killed)
        except Gone:
            return

    def address(self) -> tuple[str, int]:
        """Return the `host:port` address for clients, and the port as a number."""
        at, port = self._process.ask("address", self._name)
        return at, port

    def create_topic(self, name: str, partitions: int, config: Mapping[str, str]) -> None:
        """Create a topic. Raises KafkaError if the broker rejects the request."""
        self._process.ask("create_topic", self._name, name, partitions, dict(config))

    def delete_topics(self, names: list[str] | None) -> None:
        """Delete the named topics. If `names` is None, delete all topics, including the internal ones."""
        self._process.ask("delete_topics", self._name, names)

    def topics(self) -> list[str]:
        """Return the names of all topics but the internal ones."""
        found: list[str] = self._process.ask("topics", self._name)
        return found

    def records(
        self, topic: str, partition: int | None, isolation: str, since: Bookmark | None
    ) -> list[tuple[int, list[Record]]]:
        """Return the records visible to consumers, as (partition, records) chunks.

        Raises KeyError if the topic or partition does not exist.
        """
        pages: list[tuple[int, list[Record]]] = []
        self._process.ask(
            "records",
            self._name,
            topic,
            partition,
            isolation,
            since,
            part=lambda page, blob: pages.append((page[0], unpack_records(page[1], blob))),
        )
        return pages

    def bookmarks(self, topics: list[str]) -> dict[str, Bookmark]:
        """Return the id and the end offsets of each of these topics that exists."""
        found: dict[str, Bookmark] = self._process.ask("bookmarks", self._name, topics)
        return found

    def ends(self, topic: str, partition: int | None, isolation: str) -> Bookmark:
        """Return the offsets at which `records` would stop now. They are 0 for the partitions that it would skip."""
        found: Bookmark = self._process.ask("ends", self._name, topic, partition, isolation)
        return found

    def append(
        self, topic: str, records: Iterable[Record], partition: int | None, partitioner: str
    ) -> Stored:
        """Produce records that share one key. Raises KeyError if the topic or partition does not exist."""
        rows, blob = pack_records(records)
        stored: Stored = self._process.ask(
            "append", self._name, topic, rows, partition, partitioner, blob=blob
        )
        return stored

    def committed(self, group: str) -> list[tuple[str, int, int]]:
        """Return a group's committed offsets as (topic, partition, offset) tuples."""
        found: list[tuple[str, int, int]] = self._process.ask("committed", self._name, group)
        return found

    def lag(self, group: str, topic: str, partition: int | None) -> int:
        """Return a group's lag in a topic, or in one partition."""
        found: int = self._process.ask("lag", self._name, group, topic, partition)
        return found

    def check_groups(self, method: str, *arguments: Any) -> Any:
        """Call a method of `GroupChecks`."""
        return self._process.ask("check_groups", self._name, method, *arguments)

    def apply(self, paths: list[str], registry_url: str | None, environment: dict[str, str]) -> None:
        """Apply the `kbroker apply` files at `paths`. `registry_url` is the schema registry for their schemas."""
        self._process.ask("apply", self._name, paths, registry_url, environment)

    def create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        """Create a SCRAM user with its ACLs."""
        self._process.ask("create_user", self._name, name, password, acls)

    def configure_group(self, group: str, config: dict[str, str | None]) -> None:
        """Set or unset configs of a group."""
        self._process.ask("configure_group", self._name, group, config)

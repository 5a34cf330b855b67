"""The profiles: options that tuning guides recommend, and the ways in which frameworks use a client."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

MIB = 1 << 20
RECORD_BYTES_MAX = 8 * MIB  # of the brokers


@dataclass(frozen=True, slots=True)
class Profile:
    """A load, and the options in which its clients differ from their defaults. `drivers` explains the loads."""

    name: str
    load: Literal["produce", "transact", "connect", "echo", "follow", "consume", "commit"]
    # With Java's names. Each driver translates them, and fails on one that it does not know.
    producer: Mapping[str, int | str] = field(default_factory=dict)
    consumer: Mapping[str, int | str] = field(default_factory=dict)
    value_bytes: int = 1000
    partitions: int = 1
    burst: int = 1  # records between two flushes of a producer, or in each batch of a backlog
    groups: int = 0  # each has one member; 0: one consumer that assigns itself all partitions
    records_max: int = 1_000_000  # for each client
    cold: bool = False  # the backlog is not in the page cache

    @property
    def reads_backlog(self) -> bool:
        return self.load in ("consume", "commit")


@dataclass(frozen=True, slots=True)
class Client:
    """A stock client that has a driver."""

    name: str


CLIENTS = JAVA, LIBRDKAFKA, FRANZ, AIOKAFKA = tuple(
    map(Client, ("java", "librdkafka", "franz-go", "aiokafka"))
)

_AT_ONCE = {"linger.ms": 0}
_THROUGHPUT = {"acks": 1, "batch.size": 200_000, "linger.ms": 100, "compression.type": "lz4"}
_ORDERED = {"enable.idempotence": "false", "max.in.flight.requests.per.connection": 1, "batch.size": 16_384}
_MIN_BYTES = {"fetch.min.bytes": MIB, "fetch.max.wait.ms": 500}
_LARGE_FETCHES = {"fetch.min.bytes": 100_000, "max.partition.fetch.bytes": 10 * MIB}

PROFILES = (
    Profile("large-batches", "produce", _THROUGHPUT, partitions=6, burst=5000),
    Profile(
        "tiny-batches", "produce", {"acks": 1, "batch.size": 512, **_AT_ONCE}, value_bytes=200, burst=500
    ),
    Profile("acks-0", "produce", {"acks": 0, **_AT_ONCE}, partitions=6, burst=2000),
    Profile("one-in-flight", "produce", _ORDERED, burst=2000),
    Profile("write-10B", "produce", value_bytes=10, partitions=6, burst=10_000),
    Profile("write-5MB", "produce", {"max.request.size": RECORD_BYTES_MAX}, value_bytes=5_000_000, burst=2),
    Profile("transaction-each", "transact", _AT_ONCE),
    Profile("connection-each", "connect", _AT_ONCE, records_max=500),
    Profile("no-wait", "echo", {"acks": 1, **_AT_ONCE}, {"fetch.max.wait.ms": 0}, partitions=6),
    Profile("long-wait", "echo", _AT_ONCE, {"fetch.max.wait.ms": 10_000}),
    Profile("min-bytes-live", "follow", _AT_ONCE, _MIN_BYTES, value_bytes=100, partitions=48),
    Profile("min-bytes", "consume", consumer=_MIN_BYTES, burst=15),
    Profile("large-fetches", "consume", consumer=_LARGE_FETCHES, partitions=2, burst=200),
    Profile("tiny-fetches", "consume", consumer={"max.partition.fetch.bytes": 4096}, records_max=15_000),
    Profile("read-5MB", "consume", value_bytes=5_000_000),
    Profile("cold-backlog", "consume", partitions=6, burst=15, cold=True),
    Profile("commit-each", "commit", value_bytes=100, burst=100, groups=1, records_max=20_000),
    Profile("50-groups", "consume", burst=15, groups=50, records_max=1000),
)


@dataclass(frozen=True, slots=True)
class ProfilesChoice:
    """The options of the case `profiles`."""

    profiles: tuple[Profile, ...] = PROFILES
    clients: tuple[Client, ...] = CLIENTS

"""Values that all of kbroker uses: broker ids, offsets, epochs, partitions, endpoints, UUIDs."""

from __future__ import annotations

import base64
from dataclasses import dataclass
from typing import NamedTuple, NewType
from uuid import UUID

from kbroker import base64url
from kbroker.seams import Random

BrokerId = NewType("BrokerId", int)
Offset = NewType("Offset", int)  # position of a record in its partition; ends are exclusive
LeaderEpoch = NewType(
    "LeaderEpoch", int
)  # per partition, from 0, grows at every election; it is not the Raft term

NO_BROKER = BrokerId(-1)
NO_EPOCH = LeaderEpoch(-1)
ZERO_UUID = UUID(int=0)  # "no topic id" on the wire
# Kafka's log of the cluster's state. It is no topic here, and none of this name can be created.
CLUSTER_METADATA_TOPIC = "__cluster_metadata"
# A cluster's producer ids begin at a random place above this one. Lower ids come from a cluster that counts from 0.
OWN_PRODUCER_IDS_FROM = 1 << 32
# The option that limits a produced batch after decompression.
DECOMPRESSED_MAX_OPTION = "kbroker.batch.decompressed.bytes.max"
# A stored batch is decompressed up to this size, however low that limit is now: Kafka or a broker with a higher
# limit may have taken it.
STORED_BATCH_BYTES_MAX = 128 << 20


class TopicPartition(NamedTuple):
    """One partition of a topic, by name."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The address of a listener: its name (PLAINTEXT, SSL, INTERNAL...), host, port and security protocol."""

    listener: str
    host: str
    port: int
    protocol: str  # PLAINTEXT | SSL | SASL_PLAINTEXT | SASL_SSL

    @property
    def has_tls(self) -> bool:
        """Whether connections are encrypted."""
        return self.protocol.endswith("SSL")

    @property
    def has_sasl(self) -> bool:
        """Whether clients log in by SASL."""
        return self.protocol.startswith("SASL")


def host_port(host: str, port: int) -> str:
    """Write an address as clients take it: an IPv6 one is in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def new_uuid(random: Random) -> UUID:
    """Return a random UUID (version 4) whose text does not begin with a dash, which would look like an option."""
    while True:
        value = UUID(int=random.getrandbits(128), version=4)
        if not uuid_text(value).startswith("-"):
            return value


def uuid_text(value: UUID) -> str:
    """Return a UUID as Kafka writes it: base64url without padding, 22 characters."""
    return base64.urlsafe_b64encode(value.bytes)[:22].decode()


def cluster_id_key(cluster_id: str) -> str:
    """Return one text for all spellings of a cluster id.

    22 characters of base64 have four bits more than a UUID. Kafka 3.6 stores an id with these bits cleared, later
    versions as it was typed. An id that is no UUID has only one spelling.
    """
    try:
        return uuid_text(uuid_of(cluster_id))
    except ValueError:
        return cluster_id


def same_cluster_id(one: str, other: str) -> bool:
    """Tell whether two cluster ids have the same bytes."""
    return one == other or cluster_id_key(one) == cluster_id_key(other)


def uuid_of(text: str) -> UUID:
    """Return the UUID that `uuid_text` has written; ValueError for any other text."""
    try:
        raw = base64url.decode(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not a valid base64 UUID") from error
    if len(text) != 22 or len(raw) != 16:
        raise ValueError(f"{text!r} is not a valid base64 UUID")
    return UUID(bytes=raw)

"""Values that all of kbroker uses: broker ids, offsets, epochs, partitions, endpoints, UUIDs."""

from __future__ import annotations

import base64
from dataclasses import dataclass
from typing import NamedTuple, NewType
from uuid import UUID

from kbroker.seams import Random
from kbroker.text import base64url

BrokerId = NewType("BrokerId", int)
Offset = NewType("Offset", int)  # a record's position in its partition (end offsets are exclusive)
LeaderEpoch = NewType(
    "LeaderEpoch", int
)  # counts a partition's leader elections from 0, and is unrelated to the Raft term

NO_BROKER = BrokerId(-1)
NO_EPOCH = LeaderEpoch(-1)
# Means "no topic id" on the wire.
ZERO_UUID = UUID(int=0)
# The name of Kafka's metadata log. It is not a topic in kbroker, and no topic with this name can be created.
CLUSTER_METADATA_TOPIC = "__cluster_metadata"
# A kbroker cluster allocates producer ids from a random point above this value. A lower id therefore comes from a cluster
# that counts from 0, such as Apache Kafka or an older kbroker version.
OWN_PRODUCER_IDS_FROM = 1 << 32
# The option that limits the decompressed size of a produced batch.
DECOMPRESSED_MAX_OPTION = "kbroker.batch.decompressed.bytes.max"
# A stored batch may be decompressed up to this size even if the configured limit is lower, because Kafka or a broker
# with a higher limit may have accepted the batch.
STORED_BATCH_BYTES_MAX = 128 << 20


# A topic name and a partition index as a plain tuple, which is cheaper to create than a `TopicPartition`.
PartitionKey = tuple[str, int]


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


def is_repartition_topic(name: str) -> bool:
    """Return whether Kafka Streams uses this name for a topic from which it deletes records as soon as it has read them."""
    return name.endswith(("-repartition", "-subscription-registration-topic", "-subscription-response-topic"))


def host_port(host: str, port: int) -> str:
    """Format an address as HOST:PORT, with an IPv6 address in brackets."""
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
    """Return the canonical form of a cluster id, so that different encodings of the same UUID compare equal.

    22 base64 characters have four more bits than a UUID. Kafka 3.6 stores an id with these bits cleared, whereas later
    versions store it as typed. An id that is not a UUID is returned unchanged.
    """
    try:
        return uuid_text(uuid_of(cluster_id))
    except ValueError:
        return cluster_id


def same_cluster_id(one: str, other: str) -> bool:
    """Tell whether two cluster ids have the same bytes."""
    return one == other or cluster_id_key(one) == cluster_id_key(other)


def uuid_of(text: str) -> UUID:
    """Parse a UUID in Kafka's format of 22 base64url characters. Raises ValueError if the text is invalid."""
    try:
        raw = base64url.decode(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not a valid base64 UUID") from error
    if len(text) != 22 or len(raw) != 16:
        raise ValueError(f"{text!r} is not a valid base64 UUID")
    return UUID(bytes=raw)

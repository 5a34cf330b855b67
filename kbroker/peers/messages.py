"""The messages that brokers exchange to open a control connection (link) and keep it alive.

    opener                        acceptor
    preamble            ->                         in the clear, so that the acceptor can tell brokers from clients
    (mutual TLS, where the listener has TLS)
    Hello               ->
                        <-        Hello or Refusal
    Begin, from the broker with the lower id

After the preamble, a frame is its size (4 bytes), a channel (1 byte) and a payload. The messages of this module use
channel 0. They are MessagePack maps, so that a later version can add fields."""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Annotated
from uuid import UUID

import msgspec

from kbroker.cluster.lineage import History
from kbroker.errors import ProtocolError
from kbroker.model import Endpoint

# The range of inter-broker protocol versions that this broker supports.
VERSION_MIN = 1
VERSION_MAX = 1

LINK_CHANNEL = 0
# A frame's size and channel. The size counts the channel and the payload.
HEADER = Struct(">IB")
# The largest frame accepted before admission. A Hello has about 300 bytes, plus 60 for each recovery or restore in the
# metadata log's history.
HELLO_BYTES_MAX = 16 << 10

# The preamble is a Kafka request with an unassigned API key, so that any other listener rejects it predictably.
_API_KEY = 0x6B62
_CLIENT_ID = b"kbroker-peer"
_REQUEST = Struct(">ihhih")
PLAIN_PREAMBLE, TLS_PREAMBLE = (
    _REQUEST.pack(_REQUEST.size - 4 + len(_CLIENT_ID), _API_KEY, version, 0, len(_CLIENT_ID)) + _CLIENT_ID
    for version in (0, 1)
)
PREAMBLE_SIZE = len(PLAIN_PREAMBLE)

_Id = Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)]
_ClusterId = Annotated[str, msgspec.Meta(max_length=255)]


class Hello(msgspec.Struct, frozen=True, tag=1):
    """The first message of a handshake, in which a broker identifies itself."""

    node_id: _Id
    incarnation: UUID
    # None until the sender has formed or joined a cluster.
    cluster_id: _ClusterId | None
    # The cluster's initial voters, or empty if the sender only joins an existing cluster.
    voters: Annotated[tuple[_Id, ...], msgspec.Meta(max_length=64)]
    endpoints: tuple[Endpoint, ...]  # the sender's listeners that accept brokers
    version_min: int = VERSION_MIN
    version_max: int = VERSION_MAX
    to: _Id | None = None  # the broker that the opener wants to reach, or None for any
    link: bool = True  # False for a replication or remote call connection
    # The sender's end of this connection, as the sender sees it.
    socket: tuple[str, int] | None = None
    # The host that the sender's inter-broker listener is bound to.
    listener_host: str = ""
    # If `link` is False, a `cluster.peers.Purpose` (possibly a newer one).
    purpose: int = 0
    # The history of the sender's metadata log. None if the sender has no Raft journal.
    history: History | None = None
    # The sender's data directory id, set only while it is joining with the default node.id.
    unnamed_directory: UUID | None = None
    # The configured and advertised addresses of broker `to`.
    to_addresses: tuple[tuple[str, int], ...] = ()
    # The opener's last applied metadata log index. None if `to` is None.
    applied_index: int | None = None
    # True if the sender has a `kbroker.bucket.url`. Not sent otherwise, or if the sender is older than 0.25.0.
    has_bucket: bool | msgspec.UnsetType = msgspec.UNSET


class Refusal(msgspec.Struct, frozen=True, tag=2):
    """The reason why two brokers cannot connect, worded so that either broker can log it."""

    kind: str  # an `admission.Kind`, or an unknown kind from a newer version
    why: Annotated[str, msgspec.Meta(max_length=2000)]
    cure: Annotated[str, msgspec.Meta(max_length=2000)] = ""
    by: _Id | None = None
    history: History | None = None  # the conflicting log history: the sender's own, or one that supersedes it


class Begin(msgspec.Struct, frozen=True, tag=3):
    """Selects this connection as the control link, because two brokers may connect to each other at the same time."""


class Ping(msgspec.Struct, frozen=True, tag=4):
    """A heartbeat on a link."""


class News(msgspec.Struct, frozen=True, tag=5):
    """The sender's cluster id and history, and the addresses of the brokers that it has links to."""

    cluster_id: _ClusterId | None
    voters: dict[_Id, Sequence[Endpoint]]
    seen_at: dict[_Id, tuple[str, int]] = {}  # see `AddressBook.seen_at`
    history: History | None = None


LinkMessage = Hello | Refusal | Begin | Ping | News

_decoder = msgspec.msgpack.Decoder(LinkMessage)


def frame_of(message: LinkMessage) -> bytes:
    """Encode a message as a complete frame."""
    payload = msgspec.msgpack.encode(message)
    return HEADER.pack(len(payload) + 1, LINK_CHANNEL) + payload


def decode(channel: int, payload: bytes) -> LinkMessage:
    """Decode a frame's payload. Raises ProtocolError if it is not a valid link message."""
    if channel != LINK_CHANNEL:
        raise ProtocolError(f"received a message on channel {channel} before the link was established")
    try:
        message: LinkMessage = _decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid inter-broker message: {error}") from None
    return message

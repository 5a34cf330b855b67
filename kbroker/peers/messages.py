"""The bytes that brokers exchange to open and keep a link. Knows no sockets, and decides nothing.

    opener                        acceptor
    preamble            ->                         in the clear, so that the acceptor can tell brokers from clients
    (mutual TLS, where the listener has TLS)
    Hello               ->
                        <-        Hello or Refusal
    Begin, from the broker with the lower id

Behind the preamble, a frame is its size (4 bytes), a channel (1 byte) and a payload. The messages of this module go on
channel 0 as MessagePack maps: a later version may add fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Annotated
from uuid import UUID

import msgspec

from kbroker.cluster.lineage import History
from kbroker.errors import ProtocolError
from kbroker.model import Endpoint

# The versions of messages between brokers that this one speaks.
VERSION_MIN = 1
VERSION_MAX = 1

LINK_CHANNEL = 0
HEADER = Struct(">IB")  # the size counts the channel and the payload
# Largest frame of a peer that has not been admitted. A Hello takes about 300 bytes, and 60 more for each fork.
HELLO_BYTES_MAX = 16 << 10

# The preamble is a Kafka request with an API key that Kafka does not have: any other listener refuses it in a known way.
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
    """A broker's introduction."""

    node_id: _Id
    incarnation: UUID
    cluster_id: _ClusterId | None  # None: it has not formed or joined a cluster yet
    voters: Annotated[tuple[_Id, ...], msgspec.Meta(max_length=64)]  # the founders; none: it only joins
    endpoints: tuple[Endpoint, ...]  # of the listeners on which it accepts brokers
    version_min: int = VERSION_MIN
    version_max: int = VERSION_MAX
    to: _Id | None = None  # the broker that the opener wants; None: any
    link: bool = True  # False: a further connection, for Kafka's frames
    socket: tuple[str, int] | None = None  # the sender's end of this connection, as the sender sees it
    listener_host: str = ""  # to which its inter-broker listener is bound
    purpose: int = 0  # of a further connection: one of `cluster.peers.Purpose`, or a later version's
    history: History | None = None  # None: it has no Raft journal, or is of a version before 0.10.0
    unnamed_directory: UUID | None = None  # its directory, while it joins with the default for its node.id
    to_addresses: tuple[tuple[str, int], ...] = ()  # of broker `to`, as configured or advertised
    applied_index: int | None = None  # of the opener's log; None without `to`, and before 0.12.0


class Refusal(msgspec.Struct, frozen=True, tag=2):
    """The reason why two brokers have no link, in words that are true on both sides."""

    kind: str  # one of `admission.Kind`, or a later version's
    why: Annotated[str, msgspec.Meta(max_length=2000)]
    cure: Annotated[str, msgspec.Meta(max_length=2000)] = ""
    by: _Id | None = None
    history: History | None = (
        None  # the one that stands between the two: the sender's, or one that replaces it
    )


class Begin(msgspec.Struct, frozen=True, tag=3):
    """The choice of this connection as the link. Two brokers may connect to each other at the same time."""


class Ping(msgspec.Struct, frozen=True, tag=4):
    """A sign of life on a link that has nothing else to carry."""


class News(msgspec.Struct, frozen=True, tag=5):
    """The sender's cluster id and history, and the addresses of the brokers that it has links to."""

    cluster_id: _ClusterId | None
    voters: dict[_Id, Sequence[Endpoint]]
    seen_at: dict[_Id, tuple[str, int]] = {}  # see `AddressBook.seen_at`
    history: History | None = None


LinkMessage = Hello | Refusal | Begin | Ping | News

_decoder = msgspec.msgpack.Decoder(LinkMessage)


def frame_of(message: LinkMessage) -> bytes:
    """Return a message as a whole frame."""
    payload = msgspec.msgpack.encode(message)
    return HEADER.pack(len(payload) + 1, LINK_CHANNEL) + payload


def decode(channel: int, payload: bytes) -> LinkMessage:
    """Return the message in a frame. ProtocolError if there is none."""
    if channel != LINK_CHANNEL:
        raise ProtocolError(f"received a message on channel {channel} before the link was established")
    try:
        message: LinkMessage = _decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid inter-broker message: {error}") from None
    return message

"""`Peers`: the interface of the links between the brokers of a cluster. Knows no sockets; `kbroker.peers` has them.

Every broker keeps a link to each voter. So a voter reaches every broker, and a broker without a vote reaches the voters.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from enum import IntEnum
from typing import Protocol
from uuid import UUID

from kbroker.cluster.lineage import History
from kbroker.cluster.voters import Voters
from kbroker.model import BrokerId
from kbroker.net.connection import Connection

# The largest payload. Anything larger, such as a snapshot, is sent in pieces.
PAYLOAD_BYTES_MAX = 16 << 20
# Bytes that may wait to be sent to one peer. Beyond it the link is closed, and opened again.
QUEUED_BYTES_MAX = 64 << 20
# Longest pause between two calls of a broker that is missing: one that listens for longer hears of its cluster.
CALL_SECONDS = 1.0
# That pause for the first founder while all founders are missing. If they return empty, it listens hardly longer.
FOUNDER_CALL_SECONDS = 0.05
# Longest time that a broker waits for the answers of others before it founds a cluster, or leads one alone.
SEARCH_SECONDS_MAX = 10.0

Receive = Callable[[BrokerId, bytes], None]
PeerEvent = Callable[[BrokerId], None]
OnOpen = Callable[[Connection | None, str], None]
OnFrame = Callable[[Connection, memoryview, int, int], None]
OnClose = Callable[[Connection, BaseException | None], None]


class Channel(IntEnum):
    """The receiver of a message. The numbers are on the wire."""

    RAFT = 1
    FORMING = 2
    CONTROL = 3
    VIEWS = 4
    USAGE = 5
    PROBES = 6


class Purpose(IntEnum):
    """The use of a further connection. The numbers are on the wire."""

    REPLICATION = 0
    CALLS = (
        1  # from the feature level TRANSACTIONS on: an older broker would take its frames for a follower's
    )


class Peers(Protocol):
    """Authenticated links to the other brokers.

    Between a peer's `on_connected` and its `on_disconnected`, its messages arrive once each, in the order in which they
    were sent, over all channels. The last messages before `on_disconnected` may be lost. Callbacks run on the loop, and
    never inside a call of these methods.
    """

    @property
    def node_id(self) -> BrokerId:
        """This broker."""

    @property
    def voters(self) -> Voters:
        """The latest voter set, which the cluster's log changes in place. Without a log: the founders, if any."""

    @property
    def connected(self) -> Collection[BrokerId]:
        """The brokers that have a link to this one now, with or without a vote. This broker is not among them."""

    def send(self, to: BrokerId, channel: Channel, payload: bytes) -> bool:
        """Queue a message. Return False, and drop the message, if `to` is not connected."""

    def on_message(self, channel: Channel, receive: Receive) -> None:
        """Call `receive(sender, payload)` with each message of a channel. A ProtocolError from it closes the link.

        A channel has one receiver: a further call replaces it. Messages of a channel without a receiver are dropped.
        """

    def on_connected(self, call: PeerEvent) -> None:
        """Call `call` when a peer becomes connected, before its first message."""

    def on_disconnected(self, call: PeerEvent) -> None:
        """Call `call` when a peer's link has ended. A peer that restarts is always disconnected in between."""

    def on_gone(self, call: PeerEvent) -> None:
        """Call `call` once after `on_disconnected` if the peer's address refuses connections: its process has ended."""

    def is_silent(self, peer: int) -> bool:
        """Tell whether a peer has no link, or has sent nothing on it for two or three seconds."""

    def incarnation_of(self, peer: BrokerId) -> UUID | None:
        """Return the id of a connected peer's process, or None if the peer is not connected."""

    def version_of(self, peer: BrokerId) -> int:
        """Return the highest version of messages that this broker and a connected peer both know; 0 if not connected."""

    def why_missing(self, peer: BrokerId) -> str:
        """Return why a peer is not connected, for a log line: "kafka-1:9093 refuses connections"."""

    def has_searched(self, seconds: float) -> bool:
        """Tell whether this broker has listened for so long, and has asked its seeds and the brokers that it knows."""

    def set_history(self, history: History, founders: tuple[int, ...]) -> None:
        """Name the log that this broker has formed or joined. Peers of another cluster or history are refused from now on.

        A broker without a log is accepted by all, and accepts all.
        """

    def note_log(self, peer: BrokerId, history: History) -> None:
        """Name the log of a connected peer. Versions before 0.10.0 do not tell it in their handshake."""


class PeerConnections(Protocol):
    """Further connections between any two brokers, for Kafka's frames, authenticated as links are.

    `Connection.context` is the id of the broker at the other end. The opener speaks first. Nothing keeps such a
    connection alive: its user limits the time that it waits for an answer.
    """

    def open_connection(
        self,
        to: BrokerId,
        on_open: OnOpen,
        on_frame: OnFrame,
        on_close: OnClose,
        purpose: Purpose = Purpose.REPLICATION,
    ) -> None:
        """Try once to connect. Later `on_open(connection, "")` or `on_open(None, why)` is called."""

    def serve_connections(
        self, on_frame: OnFrame, on_close: OnClose, purpose: Purpose = Purpose.REPLICATION
    ) -> None:
        """Accept the connections that other brokers open for a purpose. Before this call they are refused."""

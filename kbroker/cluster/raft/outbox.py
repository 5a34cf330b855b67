"""`Outbox`: holds each message back until all that the journal held when it was made is on the disk."""

from __future__ import annotations

from collections import deque

from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.raft import messages
from kbroker.cluster.raft.messages import FormingMessage, Hello, Message
from kbroker.cluster.raft.store import Store
from kbroker.model import BrokerId

# Messages that wait for a disk that hangs or is full. Further ones are dropped: all but Hello are repeated.
HELD_MAX = 20_000


class Outbox:
    """The only way from the Raft log to other brokers. Messages leave in the order in which they were made."""

    def __init__(self, peers: Peers, store: Store) -> None:
        self._peers = peers
        self._store = store
        self._held: deque[tuple[int, int, Message]] = deque()  # the journal's version, receiver, message

    def send(self, to: int, message: Message) -> None:
        """Send a message once the journal is synced. A message for a broker that is not connected is dropped."""
        if to in self._peers.connected and (len(self._held) < HELD_MAX or isinstance(message, Hello)):
            self._held.append((self._store.journal.version, to, message))

    def release(self) -> None:
        """Transmit the messages that rely on nothing unsynced."""
        while self._held and self._held[0][0] <= self._store.synced_version:
            _, to, message = self._held.popleft()
            self.transmit(to, message)

    def forget(self, peer: int) -> None:
        """Drop the messages for a link that has ended: the next link may lead to another process."""
        self._held = deque(held for held in self._held if held[1] != peer)

    def transmit(self, to: int, message: Message) -> None:
        """Hand a message to the link."""
        channel = Channel.FORMING if isinstance(message, FormingMessage) else Channel.RAFT
        self._peers.send(BrokerId(to), channel, messages.encode(message))

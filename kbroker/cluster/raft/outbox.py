"""`Outbox`: holds each message of the Raft log back until what it relies on is on the disk.

A vote, a rejection or a Hello describes the journal as it is in memory, and waits until all of that is synced. An Append
and its acknowledgement name only synced entries (rules H1 and H2), and a forwarded proposal names none. They rely only on
the term, the vote, and the starts of the two brokers, which rarely change. So they overtake the others, and the leader's
heartbeats do not wait for a disk that is busy with records.

A voter whose journal is stalled would then look healthy, although it can commit nothing. So it drops its Appends and
acknowledgements until the write has ended (rule H4). Both are repeated.
"""

from __future__ import annotations

from collections import defaultdict, deque

from kbroker.cluster.peers import Channel, Peers
from kbroker.cluster.raft import messages
from kbroker.cluster.raft.messages import Append, Appended, FormingMessage, Forward, Hello, Message
from kbroker.cluster.raft.store import Store
from kbroker.model import BrokerId

# Messages of one queue that wait for a disk that hangs or is full. Further ones are dropped: all but Hello are repeated.
HELD_MAX = 10_000

_Queue = deque[tuple[int, Message]]  # each with the journal's version that it relies on


class Outbox:
    """The only way from the Raft log to other brokers. Each receiver has two queues, and each queue keeps its order."""

    def __init__(self, peers: Peers, store: Store) -> None:
        self._peers = peers
        self._store = store
        self._held: dict[int, _Queue] = defaultdict(deque)
        self._overtaking: dict[int, _Queue] = defaultdict(deque)

    def send(self, to: int, message: Message) -> None:
        """Send a message once it may leave. A message for a broker that is not connected is dropped."""
        if to not in self._peers.connected:
            return
        if isinstance(message, Append | Appended) and self._store.is_stalled:
            return
        journal = self._store.journal
        if isinstance(message, Append | Appended | Forward):
            queue, version = self._overtaking[to], journal.ballot_version(self._peers.node_id, to)
        else:
            queue, version = self._held[to], journal.version
        if len(queue) < HELD_MAX or isinstance(message, Hello):
            queue.append((version, message))

    def release(self) -> None:
        """Transmit the messages that rely on nothing unsynced."""
        for to, queue in [*self._held.items(), *self._overtaking.items()]:
            while queue and queue[0][0] <= self._store.synced_version:
                self.transmit(to, queue.popleft()[1])

    def forget(self, peer: int) -> None:
        """Drop the messages for a link that has ended: the next link may lead to another process."""
        for queues in (self._held, self._overtaking):
            queues.pop(peer, deque()).clear()

    def transmit(self, to: int, message: Message) -> None:
        """Hand a message to the link."""
        channel = Channel.FORMING if isinstance(message, FormingMessage) else Channel.RAFT
        self._peers.send(BrokerId(to), channel, messages.encode(message))

"""`UsageExchange`: asks brokers for their disk usage and replica sizes, on demand, to plan or check replica moves."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from kbroker.cluster.moves.room import Usage
from kbroker.cluster.peers import Channel, Peers
from kbroker.cooperative import Event, Queue, Steps
from kbroker.errors import ProtocolError
from kbroker.model import BrokerId

# The longest wait for all disk usage responses. A broker that responds later gets no new replicas in that round.
RESPONSE_SECONDS_MAX = 5.0

Collected = Callable[[dict[int, Usage]], None]


class UsageQuestion(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A request for a broker's disk usage. The response echoes `number`, so that it can be matched to the request."""

    number: int


class UsageAnswer(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The response to a `UsageQuestion`. `usage` is None if the broker cannot measure its disk."""

    number: int
    usage: Usage | None


_decoder: msgspec.msgpack.Decoder[UsageQuestion | UsageAnswer] = msgspec.msgpack.Decoder(
    UsageQuestion | UsageAnswer
)


class UsageExchange:
    """Sends and answers disk usage requests on the `USAGE` channel. Requires feature level `MOVES`."""

    def __init__(self, peers: Peers, queue: Queue, measure: Callable[[], Steps[Usage | None]]) -> None:
        self._peers = peers
        self._queue = queue
        self._measure = measure
        self._number = 0
        self._awaited: set[int] = set()
        self._responses: dict[int, Usage] = {}
        self._waiting: list[Collected] = []
        self._complete = Event(queue)  # set when every broker has responded or disconnected
        peers.on_message(Channel.USAGE, self._received)
        peers.on_disconnected(self._settled)

    def collect(self, brokers: Iterable[int], done: Collected) -> None:
        """Call `done` with the disk usage of those `brokers` that respond in time.

        If a collection is already in progress, `done` gets its result instead.
        """
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._queue.add(self._collect(brokers))

    def _collect(self, brokers: Iterable[int]) -> Steps[None]:
        self._number += 1
        peers, question = self._peers, msgspec.msgpack.encode(UsageQuestion(self._number))
        others = [id for id in brokers if id != peers.node_id]
        self._awaited = {
            peers.node_id,
            *(id for id in others if peers.send(BrokerId(id), Channel.USAGE, question)),
        }
        self._queue.add_last(self._respond(peers.node_id, self._number))
        yield from self._complete.wait(RESPONSE_SECONDS_MAX)
        waiting, responses = self._waiting, self._responses
        self._waiting, self._responses, self._awaited = [], {}, set()
        for done in waiting:
            done(responses)

    def _received(self, sender: BrokerId, payload: bytes) -> None:
        try:
            message = _decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ProtocolError(f"not a valid disk usage message: {error}") from None
        if isinstance(message, UsageQuestion):
            self._queue.add_last(self._respond(sender, message.number))
        else:
            self._take(sender, message)

    def _respond(self, to: BrokerId, number: int) -> Steps[None]:
        response = UsageAnswer(number, (yield from self._measure()))
        if to == self._peers.node_id:
            self._take(to, response)
        else:
            self._peers.send(to, Channel.USAGE, msgspec.msgpack.encode(response))

    def _take(self, sender: BrokerId, response: UsageAnswer) -> None:
        if response.number == self._number and sender in self._awaited:
            if response.usage is not None:
                self._responses[sender] = response.usage
            self._settled(sender)

    def _settled(self, broker: BrokerId) -> None:
        if broker in self._awaited:
            self._awaited.remove(broker)
            if not self._awaited:
                self._complete.set()

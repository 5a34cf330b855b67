"""`Chaos`: faults that a correct application survives, drawn from a seed.

The seed, the API and the request's number among those of its API decide alone. Heartbeats and fetches come by the clock,
and must not shift the faults of other APIs.
"""

from __future__ import annotations

from random import Random

from msgspec import Struct, field

from kbroker.errors import ErrorCode
from kbroker.testing.faults.rules import Action

RATE = 0.2
# Requests of one API that are hit one after the other. The next one is spared: clients give up after a few tries.
IN_A_ROW_MAX = 2


def _errors(*codes: ErrorCode, carried_out: bool = False) -> tuple[Action, ...]:
    return tuple(Action("error", code, carried_out) for code in codes)


_DELAY = Action("delay", seconds=0.2)
_DISCONNECT = Action("disconnect")
_NETWORK = (Action("lose_response"), _DISCONNECT, _DELAY)
_LEADER = _errors(ErrorCode.NOT_LEADER_OR_FOLLOWER)
_COORDINATOR = _errors(ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE)
_LOADING = _errors(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
_OF_TRANSACTIONS = (*_NETWORK, *_COORDINATOR, *_LOADING)

# Apache Kafka does each of these while a broker restarts. ApiVersions is spared: clients guess the version after a failure.
ACTIONS: dict[str, tuple[Action, ...]] = {
    "Produce": (
        *_NETWORK,
        *_LEADER,
        *_errors(ErrorCode.NOT_ENOUGH_REPLICAS),
        *_errors(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, ErrorCode.REQUEST_TIMED_OUT, carried_out=True),
    ),
    "Fetch": (*_NETWORK, *_LEADER),
    "ListOffsets": (*_NETWORK, *_LEADER),
    "Metadata": (_DELAY,),
    "InitProducerId": (*_NETWORK, *_LOADING),
    # librdkafka 2.16 waits five minutes to join if the Metadata request behind this one is lost with its connection.
    "FindCoordinator": (_DELAY, *_errors(ErrorCode.COORDINATOR_NOT_AVAILABLE)),
    # A lost response would leave a member id behind, for which the group waits a whole session.
    "JoinGroup": (_DISCONNECT, _DELAY, *_COORDINATOR, *_LOADING),
    "SyncGroup": (*_NETWORK, *_COORDINATOR),
    "Heartbeat": (*_NETWORK, *_COORDINATOR, Action("rebalance")),
    "OffsetCommit": (*_NETWORK, *_COORDINATOR, *_LOADING, Action("rebalance")),
    # After NOT_COORDINATOR librdkafka asks again only if it finds another coordinator, and here there is one broker.
    "OffsetFetch": (*_NETWORK, *_LOADING),
    "AddPartitionsToTxn": _OF_TRANSACTIONS,
    "AddOffsetsToTxn": _OF_TRANSACTIONS,
    "TxnOffsetCommit": _OF_TRANSACTIONS,
    "EndTxn": _OF_TRANSACTIONS,
}


class Chaos(Struct, tag=True):
    """The state of chaos with one seed."""

    seed: int
    rate: float  # the share of requests that is hit
    drawn: dict[str, int] = field(default_factory=dict)  # requests so far, by API
    in_a_row: dict[str, int] = field(default_factory=dict)
    cancelled: bool = False
    hits: int = 0

    def draw(self, api: str) -> Action | None:
        """Return the fault of the next request of an API, if it gets one."""
        if api not in ACTIONS:
            return None
        number = self.drawn[api] = self.drawn.get(api, 0) + 1
        random = Random(f"{self.seed} {api} {number}")  # only `random()` is the same in every Python
        if random.random() >= self.rate or self.in_a_row.get(api) == IN_A_ROW_MAX:
            self.in_a_row[api] = 0
            return None
        self.in_a_row[api] = self.in_a_row.get(api, 0) + 1
        return ACTIONS[api][int(random.random() * len(ACTIONS[api]))]

    def __str__(self) -> str:
        return f"chaos with seed={self.seed}, rate={self.rate:g}"

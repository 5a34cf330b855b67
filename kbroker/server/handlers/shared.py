"""Helpers of several handlers: authorized operations, topic ids, broker addresses, messages. Knows no API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from uuid import UUID

from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import Endpoint
from kbroker.protocol.wire import ZERO_UUID

# Authorized operations in a response (KIP-430) to a client that has not asked for them.
OPERATIONS_NOT_ASKED = -(2**31)

# Times that a request may name one group, or on average each partition of it that has an offset. The response repeats the
# group's data each time, so a request of a few KB could ask for gigabytes. Clients name each once.
TIMES_MAX = 10


def named_too_often(groups: Sequence[str]) -> frozenset[str]:
    """Return the groups that are named more than TIMES_MAX times."""
    if len(groups) <= TIMES_MAX:
        return frozenset()
    return frozenset(group for group, times in Counter(groups).items() if times > TIMES_MAX)


def uuid_of(wire: bytes) -> UUID | None:
    """Return the id of a message's field; None for the zero id, which means none."""
    return None if wire == ZERO_UUID else UUID(bytes=wire)


def endpoint_of(state: ClusterState, broker_id: int, listener: str) -> Endpoint | None:
    """Return the address of a broker for clients of `listener`; None if it is fenced, unknown or has no such listener."""
    broker = state.unfenced.get(broker_id)
    return None if broker is None else broker.endpoint(listener)


def reachable(state: ClusterState, listener: str) -> dict[int, Endpoint]:
    """Return the address of each unfenced broker that has `listener`, for clients of it."""
    found = ((broker_id, broker.endpoint(listener)) for broker_id, broker in state.unfenced.items())
    return {broker_id: endpoint for broker_id, endpoint in found if endpoint is not None}


def reason(error: KafkaError) -> str:
    """Return the text for a response's error message: the error's own words, else its name."""
    return error.message if error.message is not None else _WORDS.get(error.code, error.code.name)


# Messages for codes that were raised without one.
_WORDS = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: "There is no such topic or partition.",
    ErrorCode.UNKNOWN_TOPIC_ID: "There is no topic of this id.",
    ErrorCode.NOT_CONTROLLER: "The broker that orders changes to the cluster is not known at the moment.",
    ErrorCode.REQUEST_TIMED_OUT: "The change was not decided in time; it may still happen.",
}

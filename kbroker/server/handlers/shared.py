"""Helpers of several handlers: authorized operations, topic ids, broker addresses, messages. Knows no API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import Endpoint
from kbroker.protocol.wire import ZERO_UUID
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.needs import denial

if TYPE_CHECKING:
    from kbroker.config import Settings
    from kbroker.config.describe import ConfigRow

# Authorized operations in a response (KIP-430) to a client that has not asked for them.
OPERATIONS_NOT_ASKED = -(2**31)

# Times that a request may name one group, or on average each partition of it that has an offset. The response repeats the
# group's data each time, so a request of a few KB could ask for gigabytes. Clients name each once.
TIMES_MAX = 10
# Results with a message: a response must not be many times larger than its request.
MESSAGES_MAX = 1000
# An error's message quotes the client's words, which may fill a string of the protocol by themselves. It is cut to this.
MESSAGE_LENGTH_MAX = 1000
NAME_SHOWN_MAX = 249  # the longest valid name of a topic
_MIN_INSYNC = "min.insync.replicas"


def named_too_often(groups: Sequence[str]) -> frozenset[str]:
    """Return the groups that are named more than TIMES_MAX times."""
    if len(groups) <= TIMES_MAX:
        return frozenset()
    return frozenset(group for group, times in Counter(groups).items() if times > TIMES_MAX)


def shown_topics(call: Call, names: Iterable[str]) -> Work[list[str]]:
    """Return the names of those topics that a listing may show to the client, sorted."""
    shown = []
    for name in sorted(names):
        if call.shows(Resource.TOPIC, name):
            shown.append(name)
        yield 1
    return shown


def check_topics(call: Call, names: Iterable[str]) -> Work[None]:
    """Raise the denial unless the client has the API's operation on all these topics."""
    for name in names:
        if not call.allows(Resource.TOPIC, name):
            raise denial(Resource.TOPIC)
        yield 1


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


def unknown_partition(state: ClusterState, name: str, index: int) -> KafkaError | None:
    """Return the error for a partition that does not exist; None if it does."""
    topic = state.topics.get(name)
    if topic is None:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name[:NAME_SHOWN_MAX]}")
    if not 0 <= index < len(topic.partitions):
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{index}")
    return None


def topic_rows(settings: Settings, overrides: Mapping[str, str], min_insync: int) -> list[ConfigRow]:
    """Return a topic's configs. `min_insync` is the value in force, which depends on its replicas where it is not set."""
    from kbroker.config.describe import describe_topic

    rows = describe_topic(settings, overrides)
    if _MIN_INSYNC in overrides:
        return rows
    return [row._replace(value=str(min_insync)) if row.name == _MIN_INSYNC else row for row in rows]


def shortened(message: str | None) -> str | None:
    """Return an error's message without its middle, if it is longer than MESSAGE_LENGTH_MAX."""
    if message is None or len(message) <= MESSAGE_LENGTH_MAX:
        return message
    half = MESSAGE_LENGTH_MAX // 2
    return f"{message[:half]}...{message[-half:]}"


def reason(error: KafkaError) -> str:
    """Return the text for a response's error message: the error's own words, else its name."""
    return error.message if error.message is not None else _WORDS.get(error.code, error.code.name)


# Messages for codes that were raised without one.
_WORDS = {
    ErrorCode.ELECTION_NOT_NEEDED: "Leader election not needed for topic partition.",
    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE: "The preferred leader is fenced or not in sync.",
    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE: "No replica is available to lead the partition.",
    ErrorCode.NO_REASSIGNMENT_IN_PROGRESS: "The partition is not being reassigned.",
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: "There is no such topic or partition.",
    ErrorCode.UNKNOWN_TOPIC_ID: "There is no topic with this id.",
    ErrorCode.NOT_CONTROLLER: "No controller is known. If this persists, start the missing voters.",
    ErrorCode.REQUEST_TIMED_OUT: "The change timed out, but may still be applied.",
}

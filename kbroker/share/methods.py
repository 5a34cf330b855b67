"""The calls between brokers that share groups need, as MessagePack arrays. A new field goes to the end with a default."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum

import msgspec

from kbroker.cooperative import Done
from kbroker.coordination.calls import Method
from kbroker.errors import ErrorCode
from kbroker.share.stored import NO_START, ShareKey, Span, StoredState


class Action(IntEnum):
    """The things that a broker asks of a share coordinator. Each may be repeated."""

    READ = 0
    OPEN = 1  # a leader takes the state over; GROUP_ID_NOT_FOUND if there is none
    CREATE = 2  # as OPEN, but a missing state is created with the request's start offset
    WRITE = 3
    RESET = 4
    DELETE = 5


class StateRequest(msgspec.Struct, array_like=True):
    """A request about the stored state of one share partition."""

    action: Action
    key: ShareKey
    leader_epoch: int = -1
    state_epoch: int = -1
    start: int = NO_START
    spans: list[Span] = []


class StateAnswer(msgspec.Struct, array_like=True):
    """The answer to a `StateRequest`. `state` is there after READ, OPEN and CREATE, if one is stored."""

    error: ErrorCode
    state: StoredState | None = None
    is_reopened: bool = False  # after OPEN: the leader is known to have written this state in its epoch


class AppendRequest(msgspec.Struct, array_like=True):
    """A batch of dead letters for a partition of their topic."""

    topic_id: bytes
    partition: int
    batch: bytes


class AppendAnswer(msgspec.Struct, array_like=True):
    """The answer to an `AppendRequest`. NONE: the batch is committed."""

    error: ErrorCode
    message: str = ""


# Has the cluster create a topic with these configs and the brokers' defaults.
CreateTopic = Callable[[str, dict[str, str], Done], None]

# Each request comes with its partition of `__share_group_state`.
ASK_STATES = Method(4, list[tuple[int, StateRequest]], list[StateAnswer])
# To a group's coordinator: NONE if the group was ever assigned this partition, with the state to create. Versions
# before 0.10.0 tell no state.
ASK_ASSIGNED = Method(5, ShareKey, StateAnswer)
# To the leader of partitions, each by topic id and number: their high watermarks; -1 where it cannot tell.
ASK_ENDS = Method(6, list[tuple[bytes, int]], list[int])
# To the leader of a dead-letter topic's partition.
APPEND_LETTERS = Method(10, AppendRequest, AppendAnswer)
# To the leader of share partitions whose stored states have records that wait for their dead letters.
RESUME_LETTERS = Method(11, list[ShareKey], StateAnswer)
# To the leader of share partitions whose stored states an admin has reset or deleted.
CHECK_STATES = Method(12, list[ShareKey], StateAnswer)

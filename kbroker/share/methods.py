"""The calls between brokers for share groups, as MessagePack arrays. Add new fields at the end, with a default."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum

import msgspec

from kbroker.cooperative import Done
from kbroker.coordination.calls import Method
from kbroker.errors import ErrorCode
from kbroker.share.stored import NO_START, ShareKey, Span, StoredState


class Action(IntEnum):
    """The operations that a broker requests from a share coordinator. Each is safe to retry."""

    READ = 0
    # A partition leader takes over the state. Fails with GROUP_ID_NOT_FOUND if no state is stored.
    OPEN = 1
    # Like OPEN, but a missing state is created with the request's start offset.
    CREATE = 2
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


class StateResponse(msgspec.Struct, array_like=True):
    """The response to a `StateRequest`. After READ, OPEN and CREATE, `state` is the stored state, if there is one."""

    error: ErrorCode
    state: StoredState | None = None
    # True after OPEN if the coordinator knows that this leader has already written the state in its current leader epoch.
    is_reopened: bool = False


class AppendRequest(msgspec.Struct, array_like=True):
    """A request to append a batch of dead letters to a partition of a dead-letter topic."""

    topic_id: bytes
    partition: int
    batch: bytes


class AppendResponse(msgspec.Struct, array_like=True):
    """The response to an `AppendRequest`. The error is NONE if the batch is committed."""

    error: ErrorCode
    message: str = ""


# Creates a topic, given its name and configs. All other settings are the brokers' defaults.
CreateTopic = Callable[[str, dict[str, str], Done], None]

# Sends requests to a share coordinator, each paired with its partition number in `__share_group_state`.
ASK_STATES = Method(4, list[tuple[int, StateRequest]], list[StateResponse])
# Asks a group coordinator whether the group was ever assigned a partition. If so, the response has no error and contains
# the initial state for the share partition.
ASK_ASSIGNED = Method(5, ShareKey, StateResponse)
# Asks a leader for the high watermarks of partitions, given as (topic id, partition). An unknown value is -1.
ASK_ENDS = Method(6, list[tuple[bytes, int]], list[int])
# Appends dead letters at the leader of a dead-letter topic's partition.
APPEND_LETTERS = Method(10, AppendRequest, AppendResponse)
# Reminds a partition leader that these share partitions have unwritten dead letters. The leader opens the share partitions,
# which resumes the writing.
RESUME_LETTERS = Method(11, list[ShareKey], StateResponse)
# Tells a leader that an admin has reset or deleted the stored states of these share partitions.
CHECK_STATES = Method(12, list[ShareKey], StateResponse)

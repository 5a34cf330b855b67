"""`GroupContext`: the services that shards share. Kept apart, so that a broker without groups imports no shard."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kbroker.cooperative import Places, Queue
from kbroker.coordination.alarms import Alarms
from kbroker.coordination.feature_gate import Done
from kbroker.groups.group import GroupEnvironment
from kbroker.seams import Clock, Threads
from kbroker.turn import Turn


class GroupContext(NamedTuple):
    """The services and limits that all shards of a broker share."""

    turn: Turn
    threads: Threads
    clock: Clock
    alarms: Alarms
    env: GroupEnvironment
    feature_level: Callable[[], int]
    require_level: Callable[[int, Done], None]  # `FeatureGate.require`
    commit_timeout_ms: Callable[[], int]
    loaders: Places  # partitions whose groups are being loaded
    queue: Queue
    codec: int
    id_of: Callable[[str], bytes | None]  # of the topic that has this name now
    was_deleted: Callable[[bytes], bool]  # the topic of this id, in this cluster

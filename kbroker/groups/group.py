"""The interface of all kinds of groups: `Group`, and the `Kind` that creates and restores one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.groups.committed_offsets import GroupInUse
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import (
    Commit,
    Described,
    Effect,
    FetchedOffsets,
    Fetcher,
    GroupResponse,
    Listed,
    Now,
)

if TYPE_CHECKING:
    from kbroker.coordination.record_building import Record


class Group(GroupInUse, Protocol):
    """A group as a pure state machine, which receives events and the current time, and returns effects."""

    @property
    def group_id(self) -> str: ...

    @property
    def alarm_at(self) -> float:
        """The monotonic time at which the group needs a `Tick`, or inf if it needs none. May be early, but never late."""

    @property
    def members(self) -> int: ...

    @property
    def is_empty(self) -> bool: ...

    @property
    def expires(self) -> bool:
        """Whether the group is removed once it has neither members nor committed offsets."""

    def serves(self, kind: str, request: Any) -> bool:
        """Return whether the group can handle a request of protocol `kind`.

        If not, the request goes to `Kind.open_group`.
        """

    def handle(self, event: Any, now: Now) -> list[Effect]:
        """Handle a request, a `Tick`, or the outcome of an effect. Return the effects to perform, in order."""

    def close(self, error: ErrorCode, now: Now) -> list[Effect]:
        """Close the group on this broker, and fail its waiting requests with `error`."""

    def check_commit(self, commit: Commit, now: Now) -> ErrorCode:
        """Return the error for a commit, or NONE."""

    def check_fetch(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch, or NONE."""

    def deletion_error(self) -> ErrorCode:
        """Return NONE if the group may be deleted."""

    def tombstones(self) -> list[Record]:
        """Return the records that remove the group, but not its offsets, from the log."""

    def listed(self) -> Listed:
        """Return the group for ListGroups."""

    def described(self) -> Described:
        """Return the group's entry for DescribeGroups, which is an error unless the group is classic."""


class Reset(Protocol):
    """A reset of a running group's offsets, as the group's shard sees it. `running_reset` implements it."""

    @property
    def is_in_progress(self) -> bool:
        """Whether the reset has no result yet."""

    def advance(self) -> None:
        """Take the next step, if the group's latest event allows one."""

    def forget(self) -> None:
        """End the reset, and remove it from its group."""

    def note_fetch(self, fetcher: Fetcher, fetched: FetchedOffsets) -> None:
        """Record the response to an OffsetFetch that names its partitions."""

    def note_commit(self, commit: Commit) -> None:
        """Record a commit that the group has accepted."""

    def note_marker(self, producer_id: int, is_commit: bool) -> None:
        """Record the end of a producer's transaction."""


class Opened(NamedTuple):
    """A newly created group, and the effects to perform before its first request. The shard closes any replaced group."""

    group: Group
    effects: list[Effect]


class Kind(Protocol):
    """The module that creates the groups of one kind."""

    def open_group(
        self, group_id: str, found: Group | None, request: Any, env: GroupEnvironment, now: Now
    ) -> Opened | GroupResponse:
        """Create the group for a request, or return an error response. `found` is any existing group with that id."""

    def restore_group(
        self, group_id: str, records: Mapping[bytes, Any], env: GroupEnvironment, now: Now
    ) -> Work[Group]:
        """Create a group from the newest value of each of its record keys. Any of the keys may be missing.

        Raises ProtocolError if a record is damaged.
        """

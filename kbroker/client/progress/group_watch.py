"""Tracks a consumer group's progress across repeated observations. The caller passes in the time.

`GroupWatch` remembers for how long each offset has been unchanged, from which `group_status.py` derives the status.
`LagRate` measures how fast a group's lag changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.progress.group_offsets import assigned_partitions, has_member
from kbroker.client.progress.lag import Progress, known_lag
from kbroker.client.progress.unread import Unread
from kbroker.model import PartitionKey

# If two observations are further apart than this and share no member, the history is reset, because the group may
# have been empty in between.
GAP_SECONDS_MAX = 60.0
# A partition's end offset is sampled at most every ENDS_STEP_SECONDS, and each sample is kept for ENDS_SECONDS.
ENDS_SECONDS, ENDS_STEP_SECONDS = 60.0, 5.0
# The longest and shortest intervals over which the lag rate is measured, and the time without a commit after which
# a group counts as no longer committing. Consumers commit every 5 s by default, and Kafka Streams every 30 s.
RATE_SECONDS_MAX, RATE_SECONDS_MIN, COMMIT_SECONDS_MAX = 120.0, 5.0, 35.0


class History(NamedTuple):
    """A group's progress in one partition across earlier observations. The defaults apply to the first observation."""

    still_seconds: float = 0.0  # how long the partition has had a member and lag without any progress
    # The part of `still_seconds` during which the same record is known to have been unread.
    waiting_seconds: float = 0.0
    # Whether the committed offset has reached an end offset that was sampled within the last ENDS_SECONDS.
    keeps_up: bool = False


class _Seen(NamedTuple):
    """The latest observation of a partition."""

    at: float
    row: Progress
    members: frozenset[str]
    ends: tuple[tuple[float, int], ...]  # samples of (time, end offset), oldest first
    still: tuple[float, Progress] | None  # the time and offsets at which progress stopped
    waiting: tuple[float, int] | None  # when the next unread record was first seen, and its offset


class GroupWatch:
    """Remembers the observations of one group, to measure how long each partition has gone without progress."""

    def __init__(self) -> None:
        self._seen: dict[PartitionKey, _Seen] = {}

    def add(
        self, now: float, described: Description, rows: Sequence[tuple[Progress, Unread | None]]
    ) -> list[History]:
        """Record an observation of some or all partitions, and return a `History` for each row.

        Each row has a partition's offsets and its next unread record, or None if that record was not fetched.
        """
        members = frozenset(member.member_id for member in described.members)
        assigned, histories = assigned_partitions(described), []
        for row, unread in rows:
            last = self._seen.get(row.tp)
            if last and now - last.at > GAP_SECONDS_MAX and members.isdisjoint(last.members):
                last = None
            ends = tuple(each for each in last.ends if now - each[0] < ENDS_SECONDS) if last else ()
            keeps_up = bool(ends) and row.committed is not None and row.committed >= ends[0][1]
            if row.end is not None and (not ends or now - ends[-1][0] >= ENDS_STEP_SECONDS):
                ends += ((now, row.end),)
            still, waiting = None, None
            if (
                has_member(row.tp, assigned)
                and row.committed is not None
                and row.lag != 0
                and (not unread or unread.offset is not None)
            ):
                if last and last.still and not _has_moved(last.still[1], last.row, row, described.kind):
                    still, waiting = last.still, last.waiting
                elif row.lag:
                    still = now, row
                if unread and unread.offset is not None and (not waiting or waiting[1] != unread.offset):
                    waiting = now, unread.offset
            self._seen[row.tp] = _Seen(now, row, members, ends, still, waiting)
            histories.append(
                History(now - still[0] if still else 0, now - waiting[0] if waiting else 0, keeps_up)
            )
        return histories


def _has_moved(first: Progress, last: Progress, row: Progress, kind: str) -> bool:
    """Return whether a group has made progress in a partition between the observations `first` and `row`.

    One record that waits for a retry blocks a share group's start offset, while later records are processed. So a share
    group also makes progress if its lag grows less than the log. Each observation reads the lag before the end offset, so
    the current lag is compared with the end offset of the previous observation, `last`.
    """
    if row.committed != first.committed:
        return True
    if kind != SHARE or row.lag is None or first.lag is None or first.end is None or last.end is None:
        return False
    return row.lag - first.lag < last.end - first.end


class _Sample(NamedTuple):
    at: float
    lag: int
    follows_commit: bool


class LagRate:
    """The change of a group's total lag per second.

    Lag rises between two commits and drops at each, even if the group keeps up. So the rate is measured from commit to
    commit for as long as the group commits.
    """

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()
        self._offsets: dict[PartitionKey, int | None] = {}

    def add(self, now: float, rows: Sequence[Progress]) -> float | None:
        """Record an observation of all the group's partitions, and return the rate, or None if it is too early to tell."""
        lag = known_lag(row.lag for row in rows)
        offsets = {row.tp: row.committed for row in rows if row.lag is not None}
        if offsets.keys() != self._offsets.keys():  # the total lag is comparable only for the same partitions
            self._samples.clear()
        follows_commit, self._offsets = bool(self._samples) and offsets != self._offsets, offsets
        if lag is None:
            return None
        self._samples.append(_Sample(now, lag, follows_commit))
        while len(self._samples) > 2 and self._samples[0].at < now - RATE_SECONDS_MAX:
            self._samples.popleft()
        first, last = self._samples[0], self._samples[-1]
        commits = [each for each in self._samples if each.follows_commit]
        if commits and now - commits[-1].at > COMMIT_SECONDS_MAX:
            first = commits[-1]
        elif commits:
            first, last = commits[0], commits[-1]
        return (
            (last.lag - first.lag) / (last.at - first.at) if last.at - first.at >= RATE_SECONDS_MIN else None
        )

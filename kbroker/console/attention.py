"""`Attention` tracks, for one visitor, which groups need attention because they are stuck, behind or inactive.

The overview refreshes every two seconds, but checking all groups queries every coordinator and reads records. A check
therefore has a time limit, and its `Summary` is cached. Detecting a stuck group takes a minute of observations, so all
pages share one `GroupWatch` for each group that was opened or may be behind.
The rules are in `client/progress/group_status.py`.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.admin.groups import list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.progress import group_status
from kbroker.client.progress.group_status import (
    EXPLAINED_MAX,
    GroupStatus,
    Status,
    group_statuses_of,
    urgency,
)
from kbroker.client.progress.group_watch import GroupWatch
from kbroker.client.progress.lag import Progress, lags_of
from kbroker.client.progress.unread import Budget
from kbroker.console.unsent_jobs import UnsentJobs
from kbroker.errors import KafkaError

CHECK_SECONDS, REUSE_SECONDS = 1.2, 30.0
# An inactive group with unread records older than this is probably abandoned or runs rarely. The overview names such
# groups only after the others.
INACTIVE_SECONDS_MAX = 3600
# Once this many groups have a `GroupWatch`, another group gets one only if its page is opened. A `GroupWatch` is
# dropped after `WATCH_SECONDS` without use.
WATCHES_MAX, WATCH_SECONDS = 200, 600.0


class Named(NamedTuple):
    """The first few groups of a category, and the number of all its groups."""

    # Each group's id and status. The status is None if the group's coordinator did not describe the group.
    first: Sequence[tuple[str, GroupStatus | None]] = ()
    total: int = 0

    @classmethod
    def of(cls, names: Sequence[str], found: Mapping[str, GroupStatus | None]) -> Named:
        """Return the groups with these ids, which are in order of urgency."""
        return cls([(name, found.get(name)) for name in names[:EXPLAINED_MAX]], len(names))


class Summary(NamedTuple):
    """The result of a check of all groups."""

    at: float
    total: int | None = None  # the number of groups, or None if they could not be listed
    listed: Sequence[GroupStatus] = ()  # the most urgent groups that need attention
    unlisted: int = 0  # the number of groups that need attention but do not fit in `listed`
    long_inactive: Named = Named()  # groups without members
    with_leftovers: Named = Named()  # running groups that are behind only in topics that they left long ago
    with_losses: Named = Named()  # groups whose records were deleted unread, whether or not they are `listed`
    unchecked: Named = Named()
    silent: Sequence[int] = ()  # ids of the brokers that did not respond, whose groups are missing
    share_groups: Sequence[str] = ()


class Attention:
    """One visitor's cached `Summary` and `UnsentJobs`, and a `GroupWatch` for each group under observation."""

    def __init__(self) -> None:
        self.unsent_jobs = UnsentJobs()
        self._summary: Summary | None = None
        self._changed_at = -math.inf
        self._checking = asyncio.Lock()
        # The groups that were healthy in the last check. The next check queries them last, in case time runs out.
        self._cleared: set[str] = set()
        # Maps a group id to its `GroupWatch` and the time of its last use, least recently used first.
        self._watches: dict[str, tuple[GroupWatch, float]] = {}

    async def summary(self, cluster: Cluster) -> Summary:
        """Return the last summary, or check the groups again if it is too old."""
        async with self._checking:
            oldest = max(time.monotonic() - REUSE_SECONDS, self._changed_at)
            if self._summary is None or self._summary.at <= oldest:
                self._summary = await self._check(cluster)
            return self._summary

    def expire_summary(self) -> None:
        """Stop reusing the last summary, and also the result of a check that is in progress."""
        self._changed_at = time.monotonic()
        self.unsent_jobs.expire()

    async def of_group(
        self, cluster: Cluster, described: Description, rows: Sequence[Progress]
    ) -> GroupStatus:
        """Return one group's status, including its next unread records, and keep watching the group."""
        name = described.group_id
        watch = self._watch_of(name)
        self._keep(name, watch)
        if len(self._watches) > WATCHES_MAX:
            del self._watches[next(iter(self._watches))]
        return (
            await group_statuses_of(cluster, [(described, rows)], watches={name: watch}, keep_records=True)
        )[name]

    async def of_groups(
        self,
        cluster: Cluster,
        groups: Sequence[tuple[Description, Sequence[Progress]]],
        budget: Budget | None = None,
    ) -> dict[str, GroupStatus]:
        """Return the status of each group by group id, and keep watching the groups that may be behind."""
        oldest = time.monotonic() - WATCH_SECONDS
        self._watches = {name: each for name, each in self._watches.items() if each[1] > oldest}
        watches = {described.group_id: self._watch_of(described.group_id) for described, _ in groups}
        found = await group_statuses_of(cluster, groups, budget=budget, watches=watches)
        for each in sorted(found.values(), key=urgency):
            name = each.described.group_id
            has_room = name in self._watches or len(self._watches) < WATCHES_MAX
            if has_room and each.lag and not each.is_recent and not _is_long_inactive(each):
                self._keep(name, watches[name])
        return found

    def _watch_of(self, group: str) -> GroupWatch:
        return self._watches[group][0] if group in self._watches else GroupWatch()

    def _keep(self, group: str, watch: GroupWatch) -> None:
        self._watches.pop(group, None)
        self._watches[group] = watch, time.monotonic()

    async def _check(self, cluster: Cluster) -> Summary:
        began, listed, lags = time.monotonic(), None, None
        with suppress(TimeoutError, KafkaError, ClientError):
            async with asyncio.timeout(CHECK_SECONDS):
                listed = await list_groups(cluster)
                listed.sort(key=lambda each: (each.group_state == "Empty", each.group_id in self._cleared))
                lags = await lags_of(cluster, listed, seconds=CHECK_SECONDS / 2)
        if listed is None:
            return Summary(began)
        seconds_left = CHECK_SECONDS - (time.monotonic() - began)
        budget = Budget(
            min(seconds_left, group_status.LOOKUP_SECONDS), group_status.READS_PER_BROKER, reads_recent=False
        )
        found = await self.of_groups(cluster, list(lags.found.values()) if lags else [], budget)
        marked = sorted((each for each in found.values() if each.is_marked), key=urgency)
        urgent = [each for each in marked if not _is_long_inactive(each)]
        self._cleared = {name for name, each in found.items() if not (each.is_marked or each.is_unchecked)}
        unchecked = [
            each.group_id
            for each in listed
            if each.group_id not in found or found[each.group_id].is_unchecked
        ]
        # A group that stopped an hour ago is more likely to be missed than one that stopped last month.
        old = [each for each in marked if _is_long_inactive(each) and not (each.is_unchecked or each.lost)]
        old.sort(key=lambda each: each.age_ms or 0)
        return Summary(
            began,
            len(listed),
            urgent[:EXPLAINED_MAX],
            len(urgent[EXPLAINED_MAX:]),
            Named.of([each.described.group_id for each in old if not each.described.members], found),
            Named.of([each.described.group_id for each in old if each.described.members], found),
            Named.of([each.described.group_id for each in marked if each.lost], found),
            Named.of(unchecked, found),
            sorted(cluster.silent),
            [each.group_id for each in listed if each.group_type.lower() == SHARE],
        )


def priority(group: GroupStatus) -> tuple[bool, tuple[int, ...]]:
    """Return a key that sorts groups as the overview names them: by urgency, and the long inactive ones last."""
    return _is_long_inactive(group), urgency(group)


def _is_long_inactive(group: GroupStatus) -> bool:
    """Return whether a group is inactive, and its unread records are old or have already been deleted.

    Deleted records count because short retention keeps the oldest unread record recent, even for an abandoned group.
    """
    return group.status is Status.INACTIVE and (
        (group.age_ms or 0) >= 1000 * INACTIVE_SECONDS_MAX or group.lost > 0
    )

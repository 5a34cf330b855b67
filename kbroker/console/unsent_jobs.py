"""`UnsentJobs` tracks, for one visitor, which share groups have dead letters that nobody has resent.

A group's state and lag do not show failed jobs. Finding them means reading its dead-letter topic and its receipts, which
takes too long for a page that lists many groups. A page therefore gets the verdicts that are known, and starts a *round*
in the background, on connections of its own, for the groups whose verdicts are due. Only one round runs at a time.

A round asks for the offsets of all those topics at once, and reads a group's topics only if their offsets have changed
since its last verdict. A group without a recent verdict is reported as unchecked, never as free of failures.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, is_denied, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.progress.dead_letters import Letter, Original, letter_topics_of, newest_letters
from kbroker.client.resending import receipts
from kbroker.console.failures import is_denial
from kbroker.errors import KafkaError
from kbroker.security.acls import Operation

# A verdict is due for a new check after REUSE_SECONDS, and is no longer shown after SHOWN_SECONDS.
REUSE_SECONDS, SHOWN_SECONDS = 30.0, 120.0
# The time limits of a round, and of the search in one group's dead-letter topic.
ROUND_SECONDS, LETTERS_SECONDS = 10.0, 1.0
# A page that has no verdict on a group waits this long for the round, but only for a round of so few groups.
WAIT_SECONDS, AWAITED_GROUPS_MAX = 0.25, 10

Lend = Callable[[], AbstractAsyncContextManager[Cluster]]


class Verdict(NamedTuple):
    """The result of a search for a group's dead letters that have not been resent."""

    at: float  # the monotonic time at which the search began
    failed_ms: int | None = None  # the timestamp of the newest such dead letter
    is_checked: bool = True  # False if none was found, but the search was incomplete
    logs: object = None  # the state of the topics for which a new search would have the same result


class Findings(NamedTuple):
    """The share groups that have failed jobs, and those that may have."""

    failed_ms: Mapping[str, int]  # by group id, the time of the newest failure. The most recent is first
    unchecked: Sequence[str]


class _Log(NamedTuple):
    """The state of a topic. An offset is None if the partition's leader did not report it."""

    topic_id: bytes
    is_readable: bool
    starts: list[int | None]
    stables: list[int | None]  # the commit of a resend may move only this offset of its receipts
    ends: list[int | None]


class UnsentJobs:
    """One visitor's verdicts on share groups, and the round that renews them."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._verdicts: dict[str, Verdict] = {}
        self._round: asyncio.Task[None] | None = None
        self._changed_at = self._paused_until = -math.inf

    async def of(self, groups: Sequence[str], lend: Lend) -> Findings:
        """Return what is known about these share groups, and start a round with a cluster from `lend` if one is due."""
        now = self._clock()
        oldest = max(now - REUSE_SECONDS, self._changed_at)
        due = sorted((name for name in groups if self._checked_at(name) <= oldest), key=self._checked_at)
        if due and now >= self._paused_until and (self._round is None or self._round.done()):
            self._round = asyncio.create_task(self._run_round(due, lend))
            if len(due) <= AWAITED_GROUPS_MAX and self._checked_at(due[0]) <= now - SHOWN_SECONDS:
                await asyncio.wait([self._round], timeout=WAIT_SECONDS)
        shown = {
            name: self._verdicts[name] for name in groups if self._checked_at(name) > now - SHOWN_SECONDS
        }
        failed = [(name, each.failed_ms) for name, each in shown.items() if each.failed_ms is not None]
        return Findings(
            dict(sorted(failed, key=lambda pair: -pair[1])),
            [name for name in groups if name not in shown or not shown[name].is_checked],
        )

    def note(self, group: str, verdict: Verdict) -> None:
        """Keep a verdict, unless a search that began later has already ended."""
        if verdict.at >= self._checked_at(group):
            self._verdicts[group] = verdict

    def expire(self) -> None:
        """Make all verdicts due, because a form has changed the cluster."""
        self._changed_at = self._clock()

    def _checked_at(self, group: str) -> float:
        return self._verdicts[group].at if group in self._verdicts else -math.inf

    async def _run_round(self, groups: Sequence[str], lend: Lend) -> None:
        began = self._clock()
        self._verdicts = {
            name: each for name, each in self._verdicts.items() if each.at > began - SHOWN_SECONDS
        }
        try:
            async with asyncio.timeout(ROUND_SECONDS), lend() as cluster:
                await self._check(cluster, groups, began)
        except (TimeoutError, KafkaError, ClientError):
            # Without a pause, an open overview would keep a cluster that is already slow busy all the time.
            self._paused_until = self._clock() + REUSE_SECONDS

    async def _check(self, cluster: Cluster, groups: Sequence[str], began: float) -> None:
        topics = await letter_topics_of(cluster, groups)
        wanted = {
            name for group, topic in topics.items() if topic for name in (topic, receipts.topic_of(group))
        }
        logs = await _logs_of(cluster, wanted) if wanted else {}
        unread = {}
        for group in groups:
            letters = logs.get(topics.get(group, ""))
            state = letters, logs.get(receipts.topic_of(group))
            if letters is None or (letters.starts == letters.ends and None not in letters.ends):
                self.note(group, Verdict(began, is_checked=group in topics))
            elif not letters.is_readable:
                self.note(group, Verdict(began, is_checked=False))
            elif (last := self._verdicts.get(group)) and last.logs == state:
                self.note(group, last._replace(at=began))
            else:
                unread[group] = state
        for group, state in unread.items():
            try:
                sent_at = await resend_times(cluster, topics[group], group)
                letter, is_checked = await newest_unsent(cluster, topics[group], group, sent_at)
            except (KafkaError, ClientError) as error:
                # A denial is audited, so it is not repeated while the topics are unchanged.
                self.note(group, Verdict(began, None, False, state if is_denial(error) else None))
            else:
                failed_ms = letter.entry.record.timestamp if letter else None
                self.note(group, Verdict(began, failed_ms, is_checked, state if is_checked else None))


async def _logs_of(cluster: Cluster, names: Iterable[str]) -> dict[str, _Log]:
    """Return the state of those topics that exist. Listing all topics avoids an audited denial for a hidden one."""
    wanted = set(names)
    existing = [each.name or "" for each in (await cluster.metadata(None)).topics if each.name in wanted]
    topics = {each.name or "": each for each in (await cluster.metadata(existing, operations=True)).topics}
    tps = {name: [(name, index) for index in range(len(each.partitions))] for name, each in topics.items()}
    starts = await known_offsets(cluster, (tp for own in tps.values() for tp in own), EARLIEST)
    stables = await known_offsets(cluster, starts, LATEST, isolation=READ_COMMITTED)
    ends = await known_offsets(cluster, stables, LATEST)
    return {
        name: _Log(
            bytes(each.topic_id),
            not is_denied(each, Operation.READ),
            *([offsets.get(tp) for tp in tps[name]] for offsets in (starts, stables, ends)),
        )
        for name, each in topics.items()
    }


async def newest_unsent(
    cluster: Cluster, topic: str, group: str, sent_at: Mapping[Original, int]
) -> tuple[Letter | None, bool]:
    """Return a group's newest dead letter whose job was not resent, and whether that result is certain."""
    found, has_more = await newest_letters(
        cluster, topic, group, 1, LETTERS_SECONDS, RecordDecoder(topic), sent_at=sent_at
    )
    return (found[0], True) if found else (None, not has_more)


async def resend_times(cluster: Cluster, topic: str, group: str) -> dict[Original, int]:
    """Return the time at which each job was last resent from a dead-letter topic, as the group's `receipts` record it."""
    of_group = receipts.topic_of(group)
    if not await receipts.count_partitions(cluster, of_group):
        return {}
    return {
        key.original: sending.sent_timestamp
        for key, sending in (await receipts.read(cluster, of_group)).committed.items()
        if sending.letter_topic == topic and not sending.is_in_doubt
    }

"""`Mirror` copies topics, records and group offsets, continuously or once. It keeps the last report and logs changes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from kbroker.client.admin import topics_and_configs
from kbroker.client.errors import ClientError
from kbroker.client.tasks import until_one_ends
from kbroker.config.topic_state import TopicState
from kbroker.mirror import notes
from kbroker.mirror.comparison import Comparison, scope_of
from kbroker.mirror.copier import Copier
from kbroker.mirror.group_facts import Scope
from kbroker.mirror.group_sync import GroupSync
from kbroker.mirror.left_behind import LeftBehind
from kbroker.mirror.reports import BEHIND, UNKNOWN, GroupReport, Report, TopicReport
from kbroker.mirror.side import SideError
from kbroker.mirror.topic_sync import Survey, TopicSync, check_patterns, is_unsettled
from kbroker.mirror.topics import Action, stopped
from kbroker.model import PartitionKey
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("mirror")

# The shortest and longest pause between two rounds of syncing topics, groups or copy progress. Within these bounds, the
# pause is PAUSE_TIMES as long as the previous round took.
ROUND_SECONDS, ROUND_SECONDS_MAX, PAUSE_TIMES = 2.0, 10.0, 5
# Lags are reported as unknown after this time without a comparison, because a request to the source may hang.
OUTDATED_SECONDS = 20.0
# The number of attempts, and the pause between them, for a one-time command to prepare its topics in the target cluster.
# An existing target topic with too few partitions needs two attempts.
SETTLE_ROUNDS, SETTLE_SECONDS = 4, 0.3


class Mirror:
    """Runs the topic sync, the copier and the group sync of a command that connects to both clusters."""

    def __init__(self, topics: TopicSync, copier: Copier, *, clock: Clock) -> None:
        self.topics = topics
        self.copier = copier
        self.groups = GroupSync(topics.source, topics.target, topics.selection, clock=clock, sleep=self.sleep)
        self.left_behind = LeftBehind(topics.source, topics.target, topics.selection)
        self.clock = clock
        # The last error of each kind of sync round that is failing: "topics", "groups" or "notes".
        self.failing_rounds: dict[str, str] = {}
        self.comparison = Comparison(topics.source, topics.target, clock=clock)
        self._survey = Survey({}, {}, {})
        self._topic_reports: list[TopicReport] = []
        self._compared_at = clock.monotonic()
        self._group_reports: list[GroupReport] = []
        self._promoted: set[str] = set()  # promoted topics whose stored copy progress this mirror has deleted
        self._surplus: dict[str, str] = {}  # the `surplus_partitions` warnings that were already logged
        self._logged: dict[str, dict[str, tuple[str, bool]]] = {"topic": {}, "group": {}}

    def report(self) -> Report:
        """Return the last comparison made by `follow`. Lags and group states that may be stale are marked as unknown."""
        topics, groups = self._topic_reports, self._group_reports
        seconds = self.clock.monotonic() - self._compared_at
        if is_outdated := "topics" in self.failing_rounds or seconds > OUTDATED_SECONDS:
            topics = [
                each._replace(
                    lag=None,
                    age_seconds=None if each.age_seconds is None else each.age_seconds + int(seconds),
                )
                for each in topics
            ]
        if is_outdated or "groups" in self.failing_rounds:
            groups = [each if each.reason else each._replace(state=UNKNOWN) for each in groups]
        return Report(topics, groups)

    async def follow(self) -> None:
        """Copy until cancelled. Cluster errors are raised during startup, and logged and retried afterwards."""
        await self.check_patterns()
        await self._sync_topics()
        for pattern in self.topics.selection.unmatched(self._survey.verdicts):
            logger.warning("the source has no such topic yet, or hides it from this user", pattern=pattern)
        rounds = {"topics": self._sync_topics, "groups": self._sync_groups, "notes": self._save_notes}
        work = [self.copier.run(), *(self._repeat(*each) for each in rounds.items())]
        for ended in await until_one_ends([asyncio.create_task(each) for each in work]):
            ended.result()

    async def once(self) -> tuple[Survey, Report]:
        """Copy the records up to the source's current end offsets, and then the group offsets.

        Return the topic survey from before the copying, and the final report.
        """
        survey, source = await self.settle(), self.topics.source
        self._warn_of_surplus(survey)
        tps = [tp for original, _ in survey.followed for tp in original.tps]
        await self.copy_to(
            await source.call(topics_and_configs.known_offsets, tps, topics_and_configs.LATEST)
        )
        topics, scope = await self.compare_topics(survey)
        groups = await self.groups.sync(scope, is_last=True)
        # Read the source cluster's end offsets again, so that a topic without new records counts as caught up now.
        # Otherwise the group offsets that were just copied would appear newer than the topic's records.
        asked_ms = self.clock.wall_ms()
        self.copier.confirm(
            await source.call(topics_and_configs.known_offsets, tps, topics_and_configs.LATEST), asked_ms
        )
        await self._save_notes(is_last=True)
        await self.left_behind.warn(groups)
        return survey, Report(topics, groups)

    async def settle(self) -> Survey:
        """Create or update the target's topics for `copy_to`. Raises ClientError if a pattern matches no topic."""
        await self.check_patterns()
        for _ in range(SETTLE_ROUNDS):
            survey = self._survey = await self.topics.sync()
            if not (unsettled := [name for name in survey.verdicts if is_unsettled(survey, name)]):
                break
            await self.sleep(SETTLE_SECONDS)
        for name in unsettled:
            verdict = survey.verdicts[name]
            reason = verdict.reason or "it is still changing. Run the command again"
            survey.verdicts[name] = verdict._replace(action=Action.NONE, reason=reason)
        self.refuse_unmatched(survey)
        self.copier.assign(survey.followed)
        return survey

    async def copy_to(self, ends: Mapping[PartitionKey, int]) -> None:
        """Copy the records of the topics that `settle` prepared, up to the offsets in `ends`.

        If a topic does not get there, the next comparison reports why.
        """
        await self.copier.run(ends)
        verdicts = self._survey.verdicts
        for name, reason in self.copier.stopped.items():
            verdicts[name] = stopped(reason)

    async def compare_topics(self, survey: Survey) -> tuple[list[TopicReport], Scope]:
        """Compare the topics in both clusters, using freshly read offsets.

        Return a report for each topic, and the `Scope`: the partitions in which group offsets can be compared.
        """
        extents = await self.comparison.extents(survey, {})
        topics = await self.comparison.topics(survey, extents, self.copier.progress(), {})
        return topics, scope_of(survey, extents, self.topics.target.cluster.commands)

    async def sleep(self, seconds: float) -> None:
        """Wait on the mirror's clock."""
        over = asyncio.Event()
        self.clock.call_at(self.clock.monotonic() + seconds, over.set)
        await over.wait()

    def refuse_unmatched(self, survey: Survey) -> None:
        """Refuse a pattern that matches no topic."""
        if unmatched := self.topics.selection.unmatched(survey.verdicts):
            excluded = ", or it is excluded by --exclude" if self.topics.selection.excluded else ""
            raise ClientError(
                f"the source has no topic that matches {unmatched[0]!r}, or hides it from this user{excluded}"
            )

    async def check_patterns(self) -> None:
        """Warn about patterns that are probably mistakes, and reject regular expressions."""
        await check_patterns(self.topics.selection, self.topics.source, self.topics.target)

    async def _repeat(self, subject: str, work: Callable[[], Awaitable[None]]) -> None:
        took = 0.0
        while True:
            await self.sleep(min(max(ROUND_SECONDS, PAUSE_TIMES * took), ROUND_SECONDS_MAX))
            began = self.clock.monotonic()
            try:
                await work()
            except SideError as error:
                if self.failing_rounds.get(subject) != str(error):
                    logger.warning(f"{subject} are not kept up to date", error=str(error))
                self.failing_rounds[subject] = str(error)
            else:
                took = self.clock.monotonic() - began
                if self.failing_rounds.pop(subject, None):
                    logger.info(f"{subject} are kept up to date again")
            self._log_changes(
                "topic", ((each.topic, each.state, each.reason) for each in self._topic_reports)
            )
            self._log_changes("group", (each[:3] for each in self._group_reports))

    async def _sync_topics(self) -> None:
        survey = self._survey = await self.topics.sync()
        self._warn_of_surplus(survey)
        self.copier.assign(survey.followed)
        extents = await self.comparison.extents(survey, self.copier.extents())
        self._topic_reports = await self.comparison.topics(survey, extents, self.copier.progress(), {})
        self._compared_at = self.clock.monotonic()

    async def _sync_groups(self) -> None:
        survey = self._survey
        extents = await self.comparison.extents(survey, self.copier.extents())
        scope = scope_of(survey, extents, self.topics.target.cluster.commands)
        self._group_reports = await self.groups.sync(scope)
        # Delete the stored copy progress of newly promoted topics. The promotion has deleted it too, but this mirror may
        # have stored it again since.
        if promoted := set(scope.promoted) - self._promoted:
            await notes.delete(self.topics.target, [survey.copies[name] for name in promoted])
        self._promoted = set(scope.promoted)
        await self.left_behind.warn(self._group_reports)

    async def _save_notes(self, *, is_last: bool = False) -> None:
        await self.copier.save_notes(is_last=is_last)
        survey = self._survey
        problems = {
            name: each.reason
            for name, each in survey.verdicts.items()
            if each.reason and each.state == TopicState.FOLLOWING.value and name not in survey.originals
        }
        await notes.save_problems(self.topics.target, survey.copies, problems, self.topics.source.address)

    def _warn_of_surplus(self, survey: Survey) -> None:
        before, self._surplus = self._surplus, survey.surplus_partitions()
        for name, reason in sorted(self._surplus.items() - before.items()):
            logger.warning("a copy has more partitions than its source", topic=name, reason=reason)

    def _log_changes(self, kind: str, rows: Iterable[tuple[str, str, str]]) -> None:
        before, now = self._logged[kind], {}
        for name, state, reason in rows:
            # Ignore the reason's text, because it may contain offsets that change in every round.
            now[name] = state, bool(reason)
            # Do not log a change to BEHIND, because a busy group is behind in every other round.
            if now[name] == (BEHIND, False) and name in before:
                now[name] = before[name]
            fields: dict[str, Any] = {kind: name, "state": state}
            if now[name] == before.get(name):
                continue
            if reason:
                logger.warning(f"{kind} is not copied", **fields, reason=reason)
            else:
                logger.info(f"{kind} has a new state", **fields)
        self._logged[kind] = now

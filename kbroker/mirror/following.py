"""`Mirror`: keeps topics, records and groups up to date, for ever or once, and logs what changes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from kbroker.client import admin
from kbroker.client.admin import Place
from kbroker.client.errors import ClientError
from kbroker.client.tasks import until_one_ends
from kbroker.config.topic_state import TopicState
from kbroker.mirror.copier import Copier
from kbroker.mirror.group_sync import GroupReport, GroupSync
from kbroker.mirror.side import SideError
from kbroker.mirror.status import Report, TopicReport
from kbroker.mirror.topic_sync import Survey, TopicSync, is_unsettled
from kbroker.mirror.topics import Action, Verdict
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("mirror")

# Between two rounds over topics, groups or notes. A long round is followed by a pause of PAUSE_TIMES its length.
ROUND_SECONDS, ROUND_SECONDS_MAX, PAUSE_TIMES = 2.0, 10.0, 5
# Rounds in which a command that ends must get its topics ready. An adopted topic that lacks partitions needs two.
SETTLE_ROUNDS, SETTLE_SECONDS = 4, 0.3


class Mirror:
    """The parts of one command that copies."""

    def __init__(self, topics: TopicSync, copier: Copier, *, clock: Clock) -> None:
        self.topics = topics
        self.copier = copier
        self.groups = GroupSync(topics.source, topics.target, clock=clock)
        self.clock = clock
        self.failing_rounds: dict[str, str] = {}  # the last error, by subject
        self._survey = Survey({}, {}, {})
        self._group_reports: list[GroupReport] = []
        self._logged: dict[str, dict[str, tuple[str, bool]]] = {"topic": {}, "group": {}}

    def report(self) -> Report:
        """Return what the last rounds and fetches have found."""
        lags, problems = self.copier.lags(), self.copier.problems()
        topics = [
            TopicReport(name, each.state, lags.get(name), each.reason or problems.get(name, ""))
            for name, each in self._survey.verdicts.items()
        ]
        return Report(topics, self._group_reports)

    async def follow(self) -> None:
        """Copy until cancelled. Only the first round raises the errors of a cluster."""
        await self._sync_topics()
        for pattern in self.topics.selection.unmatched(self._survey.verdicts):
            logger.warning("the source has no such topic yet, or hides it from this user", pattern=pattern)
        rounds = {"topics": self._sync_topics, "groups": self._sync_groups, "notes": self.copier.save_notes}
        work = [self.copier.run(), *(self._repeat(*each) for each in rounds.items())]
        for ended in await until_one_ends([asyncio.create_task(each) for each in work]):
            ended.result()

    async def once(self) -> Survey:
        """Copy up to the source's present ends, and then the groups. Return the topics as they were at the start."""
        survey = await self.settle()
        places = [place for original, _ in survey.followed for place in original.places]
        await self.copy_to(await self.topics.source.call(admin.known_offsets, places, admin.LATEST))
        await self.copier.save_notes()
        await self._sync_groups()
        return survey

    async def settle(self) -> Survey:
        """Get the topics ready for `copy_to`. Refuse a pattern that matches none."""
        for _ in range(SETTLE_ROUNDS):
            survey = self._survey = await self.topics.sync()
            if not (unsettled := [name for name in survey.verdicts if is_unsettled(survey, name)]):
                break
            await self.sleep(SETTLE_SECONDS)
        for name in unsettled:
            verdict = survey.verdicts[name]
            reason = verdict.reason or "it is still changing: run the command again"
            survey.verdicts[name] = verdict._replace(action=Action.NONE, reason=reason)
        if unmatched := self.topics.selection.unmatched(survey.verdicts):
            raise ClientError(
                f"the source has no topic that matches {unmatched[0]!r}, or hides it from this user"
            )
        self.copier.assign(survey.followed)
        return survey

    async def copy_to(self, ends: Mapping[Place, int]) -> None:
        """Copy the settled topics up to these ends. The report then has a reason for each that has not got there."""
        await self.copier.run(ends)
        verdicts = self._survey.verdicts
        for name, reason in self.copier.stopped.items():
            verdicts[name] = Verdict(Action.NONE, TopicState.STOPPED.value, reason)

    async def sleep(self, seconds: float) -> None:
        """Wait on the mirror's clock."""
        over = asyncio.Event()
        self.clock.call_at(self.clock.monotonic() + seconds, over.set)
        await over.wait()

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
            report = self.report()
            self._log_changes("topic", ((each.topic, each.state, each.reason) for each in report.topics))
            self._log_changes("group", report.groups)

    async def _sync_topics(self) -> None:
        self._survey = await self.topics.sync()
        self.copier.assign(self._survey.followed)

    async def _sync_groups(self) -> None:
        self._group_reports = await self.groups.sync(self.copier.ends())

    def _log_changes(self, kind: str, rows: Iterable[tuple[str, str, str]]) -> None:
        before, now = self._logged[kind], {}
        for name, state, reason in rows:
            now[name] = state, bool(reason)  # a reason may have offsets that change in each round
            fields: dict[str, Any] = {kind: name, "state": state}
            if now[name] == before.get(name):
                continue
            if reason:
                logger.warning(f"{kind} is not copied", **fields, reason=reason)
            else:
                logger.info(f"{kind} has a new state", **fields)
        self._logged[kind] = now

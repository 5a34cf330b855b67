"""`assess` compares the topics and groups of both clusters for `status`, `promote` and its dry run. It only reads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kbroker.mirror import history, offsets, reports
from kbroker.mirror.comparison import Progress, scope_of
from kbroker.mirror.following import Mirror
from kbroker.mirror.group_facts import Scope
from kbroker.mirror.history import History
from kbroker.mirror.offsets import Judgement
from kbroker.mirror.outside import OutsideReader
from kbroker.mirror.reports import Report, some_names
from kbroker.mirror.topic_sync import Survey
from kbroker.mirror.topics import Action
from kbroker.observe import logs

logger = logs.get_logger("mirror")


class Assessment(NamedTuple):
    """The report on all topics and groups, with the data from which it was computed."""

    report: Report
    scope: Scope
    judgements: Sequence[Judgement]
    history: History

    @property
    def warnings(self) -> list[str]:
        """The warnings about all groups."""
        return [text for each in self.judgements for text in each.warnings] + self._doubled_results()

    def _doubled_results(self) -> list[str]:
        """Warn that the consumers of a deleted and recopied topic may write duplicate output.

        Deleting the topic deleted the consumers' offsets, so they read it again, but their output in other topics may
        still exist.
        """
        reopened = set(self.history.reopened)
        readers = [
            each.report.group
            for each in self.judgements
            if any(name in reopened for name, _ in each.facts.source)
        ]
        written = sorted(name for name in self.history.records if self.scope.own_records.get(name) != 0)
        if not (readers and written):
            return []
        return [
            f"the deletion of {some_names(self.history.reopened)} has rewound these groups: "
            f"{some_names(readers)}. If they wrote to a topic that was kept ({some_names(written)}), they "
            "will write the same output there again. Before you start the groups, migrate that topic again "
            "too, unless it is in "
            "production at the target"
        ]


async def status(mirror: Mirror) -> Report:
    """Compare the clusters, and log the warnings."""
    await mirror.check_patterns()
    survey = await mirror.topics.survey()
    found = await assess(mirror, survey, progress=None)
    for each in (*survey.pending_changes(), *found.warnings, *found.report.history_errors):
        logger.warning(each)
    await mirror.left_behind.warn(found.report.groups)
    return found.report


async def assess(
    mirror: Mirror,
    survey: Survey,
    progress: Progress | None,
    *,
    is_final: bool = False,
    with_new: bool = False,
) -> Assessment:
    """Compare the selected topics, and each group's offsets in all of its partitions.

    `progress` comes from this command's copier, if the command has one. With `is_final`, all brokers must list their
    groups, and pending transactional offset commits are awaited. With `with_new`, groups are also compared in the
    partitions that a mirror has yet to create in the target cluster.
    """
    source, target, comparison = mirror.topics.source, mirror.topics.target, mirror.comparison
    copied = {name for name, each in survey.verdicts.items() if each.action not in (Action.NONE, Action.STOP)}
    earlier = await history.read(target, copied)
    surplus = survey.surplus_partitions()
    # A topic that is still being mirrored also follows the source cluster's deletions, so it has no target-only records to
    # count.
    named = {
        name for name, each in survey.verdicts.items() if each.action is not Action.FOLLOW or name in surplus
    }
    counts = await comparison.own_records(
        [each for name, each in earlier.topics.items() if each.is_promoted or name in named]
    )
    extents = await comparison.extents(survey, {})
    topics = [
        reports.with_surplus(each, surplus.get(each.topic, ""), counts.get(each.topic))
        for each in await comparison.topics(survey, extents, progress, counts)
    ]
    for name in (each.topic for each in topics if each.lag is None and (each.topic, 0) in extents):
        # Count all records as target-only, because the comparison has not confirmed that they match the source.
        counts.pop(name, None)
        copy = survey.copies.get(name)
        if copy and (count := reports.own_records(copy, extents, matches_source=False)) is not None:
            counts[name] = count
    scope = scope_of(survey, extents, target.cluster.commands)
    new = {tp: each for tp, each in extents.items() if with_new and tp[0] in copied}
    scope = scope._replace(extents={**scope.extents, **new}, own_records=counts)
    refused = {each.topic for each in topics if each.reason}
    outside = OutsideReader(source, target, mirror.topics.selection, earlier, refused)
    judgements = await mirror.groups.compare(scope, outside, is_final=is_final)
    report = Report(topics, offsets.reports_of(judgements), earlier.reopened, counts, earlier.obstacles())
    return Assessment(report, scope, judgements, earlier)

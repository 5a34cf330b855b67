"""Promotes mirrored topics, which makes them writable: at a cut-over, by force, or after a one-time copy.

Each kind of promotion can be rerun after a crash.

A cut-over copies the remaining records, and waits to verify that the source is idle. It then compares all selected topics
and groups, including those that an earlier attempt promoted or left closing. It promotes nothing unless all of them match
the source. The source cannot be locked, so a last comparison after the promotion reports any late writes.

Each promoted topic gets a `promotion_record`. A successful cut-over also updates the records of earlier promotions, so a
group that the user has rewound or kept is not refused again. Every promotion adds its topics' names to the records of all
promoted topics, so that `history` can detect a second promotion.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.errors import ClientError
from kbroker.client.monitoring.open_transactions import producers_of
from kbroker.client.tasks import all_of, in_portions
from kbroker.config.topic_state import MirrorMark, TopicState, mirror_mark
from kbroker.mirror import history, marks, offsets, promotion_record, target_only, written_offsets
from kbroker.mirror.assessment import Assessment, assess
from kbroker.mirror.following import Mirror
from kbroker.mirror.group_facts import as_recorded
from kbroker.mirror.group_sync import Use
from kbroker.mirror.left_behind import LeftBehind
from kbroker.mirror.promotion_record import MISSING, AtSource, Record, RecordedGroup
from kbroker.mirror.reports import FAILING, GroupReport, Report, TopicReport, about_group, loss_of_deletion
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topic_sync import Survey, check_patterns, is_unsettled
from kbroker.mirror.topics import ONE_TIME, Topic
from kbroker.model import PartitionKey
from kbroker.observe import logs
from kbroker.protocol.messages.own import RESTORED_PRODUCER
from kbroker.seams import Clock

logger = logs.get_logger("mirror")

# The source's end offsets and group offsets must stay unchanged for this long before a cut-over.
QUIET_SECONDS = 5.0
# The number of partitions whose requests are sent concurrently.
PARTITIONS_AT_ONCE = 64
_CLOSED = (TopicState.CLOSING.value, TopicState.PROMOTED.value)


class Refused(Exception):
    """A cut-over was refused for the reasons in `obstacles`. No topic was promoted."""

    def __init__(self, obstacles: Sequence[str]) -> None:
        super().__init__(*obstacles)
        self.obstacles = obstacles


class Torn(NamedTuple):
    """A transaction that is open in a copy.

    A promotion aborts it at the target, although it may be committed in other partitions or in the source cluster.
    """

    producer_id: int  # the producer id in the source cluster
    topic: str
    partition: int
    first_offset: int


class Promotion(NamedTuple):
    """The result of a command that promotes topics."""

    promoted: list[str]
    torn: list[Torn]
    topics: Sequence[TopicReport] = ()
    groups: Sequence[GroupReport] = ()
    problems: Sequence[str] = ()


async def cut_over(mirror: Mirror) -> Promotion:
    """Copy the remaining records and group offsets, and promote the topics.

    Raises Refused unless the source is idle and the target matches it.
    """
    target, survey = mirror.topics.target, await mirror.settle()
    found, selection = await assess(mirror, survey, mirror.copier.progress()), mirror.topics.selection
    left_behind = await _left_behind(mirror, found)
    # Refuse early only for obstacles that further copying cannot resolve. The refusal lists the other obstacles too, so
    # that the user can fix all of them at once.
    if (
        left_behind
        or Report(found.report.topics, []).obstacles()
        or any(
            each.is_final or (each.report.state == FAILING and selection.rewinds(each.report.group))
            for each in found.judgements
        )
    ):
        _refuse(found.report.obstacles() + left_behind)
    if copies := [copy for _, copy in survey.followed] + _closing(survey):
        await _catch_up(mirror, survey, [at for each in copies for at in survey.originals[each.name].tps])
    found = await assess(mirror, survey, mirror.copier.progress(), is_final=True)
    # Check again, because a group may have committed its first offsets in the meantime.
    _refuse(await _left_behind(mirror, found))
    if any(each.chosen for each in found.judgements):
        _refuse(found.report.obstacles())
        _refuse(Report([], await mirror.groups.apply_choices(found.judgements)).obstacles())
        found = await assess(mirror, survey, mirror.copier.progress(), is_final=True)
    _refuse(found.report.differences())
    unended = await _open_in(target, [tp for each in copies for tp in each.tps])
    _refuse([f"the copy of {each.topic} has an open transaction" for each in unended])
    await _warn_before_cut_over(mirror, found)
    opened = await _open(target, copies, _records(selection, copies, found), found.scope.promoted)
    try:
        report = await _after_opening(mirror) if copies else found.report
    except SideError as error:
        return opened._replace(
            problems=[f"the topics could not be compared again, so repeat the command: {error}"]
        )
    for each in report.topics:
        if each.lag is None and not each.reason:
            logger.warning("a promoted topic is not compared: the source lacks or hides it", topic=each.topic)
    return opened._replace(topics=report.topics, groups=report.groups, problems=report.differences())


async def rehearse(mirror: Mirror) -> tuple[Assessment, list[str]]:
    """Perform a dry run of a cut-over. Return its comparison, and the reasons for which it would be refused."""
    await mirror.check_patterns()
    survey, source = await mirror.topics.survey(), mirror.topics.source
    mirror.refuse_unmatched(survey)
    found = await assess(mirror, survey, mirror.copier.progress(), is_final=True, with_new=True)
    for each in survey.pending_changes():
        logger.warning(each)
    await _warn_before_cut_over(mirror, found)
    tps = [tp for tp in found.scope.extents if tp[0] not in found.scope.promoted]
    obstacles = found.report.obstacles() + await _left_behind(mirror, found)
    if tps and not obstacles:
        ends = await source.offsets(tps, topics_and_configs.LATEST)
        before = await mirror.groups.uses(ends)
        await mirror.sleep(QUIET_SECONDS)
        now = await mirror.groups.uses(ends)
        obstacles = _groups_in_use(before, now) + await _topics_in_use(source, ends)
    return found, list(dict.fromkeys(obstacles))


async def force(
    target: Side, selection: Selection, confirm: Callable[[Promotion], None], *, clock: Clock
) -> Promotion:
    """Promote copies as they are, without contacting the source.

    `confirm` is first called with the expected result, and may raise an exception to cancel.
    """
    marked, cost = await cost_of_force(target, selection, clock=clock)
    copies = [each for each in marked if each.is_copy]
    if copies:
        torn = await _open_in(target, [tp for each in copies for tp in each.tps])
        confirm(Promotion(sorted(each.name for each in copies), torn, cost.topics, cost.groups))
    promoted = [each.name for each in marked if each.mark.state is TopicState.PROMOTED]
    opened = await _open(target, copies, await _as_last_copied(target, copies, cost.groups), promoted)
    return opened._replace(topics=cost.topics, groups=cost.groups)


async def cost_of_force(target: Side, selection: Selection, *, clock: Clock) -> tuple[list[Topic], Report]:
    """Return the selected topics that are or were mirrored, and a report of what a forced promotion risks.

    Log the warnings.
    """
    await check_patterns(selection, target)
    found = (await target.topics(selection)).values()
    marked = [each for each in found if mirror_mark(each.configs)]
    _refuse(
        [
            f"the topic {each.name}: {each.problem}"
            for each in found
            # A topic whose configs could not be read may be a copy too.
            if each.problem and (selection.included or mirror_mark(each.configs) or each.is_unread)
        ]
    )
    if unmatched := selection.unmatched([each.name for each in marked]):
        raise ClientError(f"the target has no mirrored topic that matches {unmatched[0]!r}")
    copies = [each for each in marked if each.is_copy]
    cost = await target_only.report(target, copies, selection, clock.wall_ms())
    await LeftBehind(None, target, selection).warn(cost.groups)
    await _warn_of_history(target, selection, copies, history.Way.FORCE)
    return marked, cost


async def copy_and_open(mirror: Mirror) -> Promotion:
    """Copy once, and promote the topics that `mirror copy` has made, even if the source topics are still in use."""
    survey, report = await mirror.once()
    # A topic whose promotion has begun or finished accepts no more copied records, so it is not expected to match the
    # source cluster.
    closed = {each.topic for each in report.topics if each.state in _CLOSED}
    report = report._replace(topics=[each for each in report.topics if each.topic not in closed])
    failed = {each.topic for each in report.topics if each.reason}
    copies = [copy for _, copy in survey.followed if copy.name not in failed]
    copies += [each for each in _closing(survey) if each.mark.detail == ONE_TIME]
    names = sorted(closed - {each.name for each in copies})
    counts = await mirror.comparison.own_records([survey.copies[at] for at in names])
    earlier = [
        f"the topic {name} is an earlier copy. If it is in production at the target, skip it with "
        f"--exclude. Otherwise, to copy it again, delete it, {loss_of_deletion(counts.get(name))}"
        for name in names
    ]
    target = mirror.topics.target
    await _warn_of_history(target, mirror.topics.selection, copies, history.Way.COPY)
    opened = await _open(target, copies, await _as_last_copied(target, copies, report.groups))
    return opened._replace(topics=report.topics, groups=report.groups, problems=report.problems() + earlier)


async def _catch_up(mirror: Mirror, survey: Survey, tps: Sequence[PartitionKey]) -> None:
    """Copy the remaining records and group offsets of these partitions. Raises Refused if the source is not idle."""
    source = mirror.topics.source
    ends = await source.offsets(tps, topics_and_configs.LATEST)
    before = await mirror.groups.uses(ends)
    quiet_at = mirror.clock.monotonic() + QUIET_SECONDS
    _refuse(_groups_in_use(before, before) + await _topics_in_use(source, ends))
    await mirror.copy_to(ends)
    topics, scope = await mirror.compare_topics(survey)
    _refuse(Report(topics, []).obstacles())
    _refuse(Report([], _without_chosen(mirror, await mirror.groups.sync(scope))).obstacles())
    await mirror.sleep(quiet_at - mirror.clock.monotonic())
    _refuse(_changes(survey, await mirror.topics.survey()))
    _refuse(_groups_in_use(before, await mirror.groups.uses(ends)) + await _topics_in_use(source, ends))


async def _left_behind(mirror: Mirror, found: Assessment) -> list[str]:
    """Return the refusals for unselected state topics. There are none if all selected topics are already promoted."""
    if all(each.state == TopicState.PROMOTED.value for each in found.report.topics):
        return []
    return await mirror.left_behind.obstacles(found.report.groups)


async def _warn_before_cut_over(mirror: Mirror, found: Assessment) -> None:
    topics = mirror.topics
    risks = await history.warnings(topics.target, found.history, topics.selection, history.Way.CUT_OVER)
    for each in found.warnings + risks:
        logger.warning(each)
    await mirror.left_behind.warn(found.report.groups)


async def _warn_of_history(
    target: Side, selection: Selection, copies: Sequence[Topic], way: history.Way
) -> None:
    """Warn about the groups whose output may have been deleted after an earlier promotion of these topics."""
    earlier = await history.read(target, [each.name for each in copies])
    for each in await history.warnings(target, earlier, selection, way):
        logger.warning(each)


async def _after_opening(mirror: Mirror) -> Report:
    """Compare the topics and groups again after the promotion.

    Rewinds are not checked, because the rewound groups' consumers may have started by now.
    """
    topics, scope = await mirror.compare_topics(await mirror.topics.survey())
    return Report(topics, offsets.reports_of(await mirror.groups.compare(scope, None, is_final=True)))


def _without_chosen(mirror: Mirror, groups: Sequence[GroupReport]) -> list[GroupReport]:
    """Omit the groups that the user rewinds or keeps, because only `assess` evaluates those options."""
    selection = mirror.topics.selection
    return [each for each in groups if not (selection.rewinds(each.group) or selection.keeps(each.group))]


def _records(selection: Selection, copies: Sequence[Topic], found: Assessment) -> dict[str, Record]:
    """Return the promotion details to store, by topic: new ones for `copies`, and updates for selected promoted topics.

    If a group's source offsets could not be checked against an earlier promotion, the group is not added to that
    promotion's details until the user rewinds or keeps it.
    """
    scope, groups = found.scope, [each for each in found.judgements if each.facts.source or each.facts.target]
    positions = {each.report.group: as_recorded(each.facts, scope) for each in groups}
    new = {each.name: Record({}, list(selection.excluded_groups)) for each in copies}
    promoted = {*scope.promoted, *new}
    checked = {each.report.group: positions[each.report.group] for each in groups if each.report.is_checked}
    earlier = promotion_record.renewed(scope.records, checked, promoted)
    return earlier | promotion_record.renewed(new, positions, promoted)


async def _as_last_copied(
    target: Side, copies: Sequence[Topic], groups: Sequence[GroupReport]
) -> dict[str, Record]:
    """Build each topic's promotion details from the group offsets that a mirror last copied, without the source cluster."""
    found: dict[str, RecordedGroup] = {}

    async def read(group: GroupReport) -> None:
        with suppress(SideError):  # omit the group, so that later promotions treat it as unchecked
            entries = await written_offsets.load(target, group.group)
            found[group.group] = RecordedGroup(AtSource({tp: each.offset for tp, each in entries.items()}))

    await in_portions(read, groups if copies else [])
    return promotion_record.renewed({each.name: MISSING for each in copies}, found, ())


def _refuse(obstacles: Sequence[str]) -> None:
    if obstacles:
        raise Refused(list(dict.fromkeys(obstacles)))


def _closing(survey: Survey) -> list[Topic]:
    return [
        survey.copies[name]
        for name, each in survey.verdicts.items()
        if each.state == TopicState.CLOSING.value
    ]


def _changes(before: Survey, now: Survey) -> list[str]:
    """Return a refusal message for each topic that has changed during the copying."""

    def shapes(survey: Survey) -> set[tuple[str, object]]:
        return {
            (copy.name, (copy.id, copy.partitions, original.partitions)) for original, copy in survey.followed
        }

    changed = {name for name, _ in shapes(before) ^ shapes(now)} | {
        name for name in now.verdicts if is_unsettled(now, name)
    }
    return [
        f"the topic {name} has changed in the meantime. Run the command again" for name in sorted(changed)
    ]


def _groups_in_use(before: Mapping[str, Use], now: Mapping[str, Use]) -> list[str]:
    uses = []
    for name, each in now.items():
        if each.error:
            uses.append(about_group(name, f": {each.error}"))
        elif each.has_members:
            uses.append(
                about_group(
                    name, " has members at the source. Stop them, and wait for their sessions to expire"
                )
            )
        elif name not in before or each.offsets != before[name].offsets:
            uses.append(about_group(name, " is still committing offsets at the source. Stop its consumers"))
    return uses


async def _topics_in_use(source: Side, ends: Mapping[PartitionKey, int]) -> list[str]:
    uses, stable = [], await source.offsets(list(ends), topics_and_configs.LATEST, isolation=READ_COMMITTED)
    for (name, index), end in (await source.offsets(list(ends), topics_and_configs.LATEST)).items():
        if end != ends[name, index]:
            uses.append(f"the topic {name} is still being written to at the source. Stop its producers")
        elif (first := stable[name, index]) < end:
            options = ["--topic", name, "--partition", str(index), "--start-offset", str(first)]
            uses.append(
                f"the topic {name} has an open transaction at the source. Wait for the transaction to end. If "
                f"it hangs, run `{source.cluster.commands.line('transaction abort', options=options)}`"
            )
    return uses


async def _open_in(target: Side, tps: Sequence[PartitionKey]) -> list[Torn]:
    return sorted(
        Torn(each.producer_id & ~RESTORED_PRODUCER, *tp, each.current_txn_start_offset)
        for tp, producers in (await target.call(producers_of, tps)).items()
        for each in producers
        if each.current_txn_start_offset >= 0
    )


async def _open(
    target: Side,
    copies: Sequence[Topic],
    records: Mapping[str, Record],
    promoted_earlier: Collection[str] = (),
) -> Promotion:
    """Close the copies to mirrors, abort their open transactions, and open them to producers.

    The mirror's own state (`notes` and `written_offsets`) is deleted last. That state is also deleted for the topics in
    `promoted_earlier`, whose promotion may have been interrupted before that step.
    """
    closing = {
        each.name: each.mark.advanced(TopicState.CLOSING, ONE_TIME if each.mark.detail == ONE_TIME else "")
        for each in copies
    }
    await marks.set_marks(target, closing)
    # Read the partition counts again, because a mirror may have added partitions before the copies were closed.
    counts = {each.name: len(each.partitions) for each in await target.refresh()}
    writers = {each.name: marks.writer_of(each)._replace(mark=str(closing[each.name])) for each in copies}
    tps = [
        (each.name, index)
        for each in copies
        for index in range(max(each.partitions, counts.get(each.name, 0)))
    ]

    async def ask_all(*, is_last: bool) -> Counter[str]:
        ends: Counter[str] = Counter()
        for at in range(0, len(tps), PARTITIONS_AT_ONCE):
            some = tps[at : at + PARTITIONS_AT_ONCE]
            responses = await all_of(
                target.call(writers[name].send, index, is_last=is_last) for name, index in some
            )
            for (name, _), response in zip(some, responses, strict=True):
                ends[name] += response.end_offset
        return ends

    ends = await ask_all(is_last=False)  # after this, every leader rejects writes from mirrors
    torn = await _open_in(target, tps)
    await ask_all(is_last=True)
    # Store the sum of each topic's end offsets, so that a later comparison can detect late writes at the source.
    opened = {name: mark.advanced(TopicState.PROMOTED, str(ends[name])) for name, mark in closing.items()}
    await _record(target, opened, records)
    if promoted := {*closing, *promoted_earlier}:
        await written_offsets.delete_all(target, promoted)
    return Promotion(sorted(closing), torn)


async def _record(target: Side, opened: Mapping[str, MirrorMark], records: Mapping[str, Record]) -> None:
    """Set the promoted mirror states in `opened`, and store the promotion details in `records` as topic configs.

    The names of the newly promoted topics are first added to the other promoted topics' details, so that a crash cannot
    leave a promotion unrecorded.
    """
    stored = history.records_of(await target.topics_where(lambda _: True))
    changed = {
        name: each
        for name, each in promotion_record.with_names(records, stored).items()
        if name in opened or each != stored.get(name)
    }
    await marks.set_other_records(
        target, {name: each for name, each in changed.items() if name not in records}
    )
    earlier_first = sorted(changed.keys() & records.keys(), key=lambda name: (name in opened, name))
    await marks.set_promoted(target, opened, {name: changed[name] for name in earlier_first})

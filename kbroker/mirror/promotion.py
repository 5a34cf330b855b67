"""Opens copies for writing: at a cut-over, by force, or after a one-time copy. Each way can be repeated after a kill."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from kbroker.client import admin
from kbroker.client.admin import Place
from kbroker.client.errors import ClientError
from kbroker.client.isolation import READ_COMMITTED
from kbroker.client.open_transactions import producers_of
from kbroker.client.tasks import all_of
from kbroker.config.topic_state import TopicState, mirror_mark
from kbroker.mirror import marks, notes
from kbroker.mirror.following import Mirror
from kbroker.mirror.group_sync import GroupReport
from kbroker.mirror.side import Side
from kbroker.mirror.status import Report
from kbroker.mirror.topic_sync import Survey, is_unsettled
from kbroker.mirror.topics import ONE_TIME, Selection, Topic
from kbroker.protocol.messages.own import RESTORED_PRODUCER

# The source's ends must stand still for so long before a cut-over.
QUIET_SECONDS = 5.0
# Partitions whose requests are under way together.
PARTITIONS_AT_ONCE = 64


class Refused(Exception):
    """A cut-over would lose something. No topic was opened."""

    def __init__(self, obstacles: Sequence[str]) -> None:
        super().__init__(*obstacles)
        self.obstacles = obstacles


class Torn(NamedTuple):
    """A transaction that is open in a copy. A promotion aborts it there, though it may be committed elsewhere."""

    producer_id: int  # at the source
    topic: str
    partition: int
    first_offset: int


class Promotion(NamedTuple):
    """The result of a command that opens topics."""

    promoted: list[str]
    torn: list[Torn]
    groups: Sequence[GroupReport] = ()
    problems: Sequence[str] = ()


async def cut_over(mirror: Mirror) -> Promotion:
    """Copy the rest and the groups' offsets, and open the topics. Raises Refused while the source is in use."""
    source, target = mirror.topics.source, mirror.topics.target
    survey = await mirror.settle()
    _refuse(mirror.report().problems())
    groups: list[GroupReport] = []
    if places := [place for original, _ in survey.followed for place in original.places]:
        ends = await source.offsets(places, admin.LATEST)
        quiet_at = mirror.clock.monotonic() + QUIET_SECONDS
        _refuse(await _uses_of_source(mirror, ends))
        await mirror.copy_to(ends)
        _refuse(mirror.report().problems())
        await mirror.sleep(quiet_at - mirror.clock.monotonic())
        _refuse(_changes(survey, await mirror.topics.survey()))
        groups = await mirror.groups.sync(ends, is_final=True)
        _refuse(Report([], groups).problems() + await _uses_of_source(mirror, ends))
        _refuse(
            [f"the copy of {each.topic} has an open transaction" for each in await _open_in(target, places)]
        )
    copies = [copy for _, copy in survey.followed] + _closing(survey)
    return (await _open(target, copies))._replace(groups=groups)


async def force(target: Side, selection: Selection, confirm: Callable[[Promotion], None]) -> Promotion:
    """Open copies as they are, without their source. `confirm` gets the prospect, and may raise."""
    found = (await target.topics(selection)).values()
    marked = [each for each in found if mirror_mark(each.configs)]
    _refuse(
        [
            f"the topic {each.name}: {each.problem}"
            for each in (found if selection.included else marked)
            if each.problem
        ]
    )
    if unmatched := selection.unmatched([each.name for each in marked]):
        raise ClientError(f"the target has no mirrored topic that matches {unmatched[0]!r}")
    if copies := [each for each in marked if each.mark.state.is_mirrored]:
        places = [place for each in copies for place in each.places]
        confirm(Promotion(sorted(each.name for each in copies), await _open_in(target, places)))
    return await _open(target, copies)


async def copy_and_open(mirror: Mirror) -> Promotion:
    """Copy once, and open the copies that this command has made, although their source lives on."""
    survey = await mirror.once()
    report = mirror.report()
    failed = {each.topic for each in report.topics if each.reason}
    copies = [copy for _, copy in survey.followed if copy.name not in failed]
    copies += [each for each in _closing(survey) if each.mark.detail == ONE_TIME]
    settled = failed | {each.name for each in copies}
    earlier = [
        f"the topic {name} is an earlier copy: delete it to copy it anew"
        for name in survey.verdicts
        if name not in settled
    ]
    opened = await _open(mirror.topics.target, copies)
    return opened._replace(groups=report.groups, problems=report.problems() + earlier)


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
    """Name the topics that have changed during the copy, or whose keys would go to other partitions at the target."""

    def shapes(survey: Survey) -> set[tuple[str, object]]:
        return {(copy.name, (copy.id, original.partitions)) for original, copy in survey.followed}

    changed = {name for name, _ in shapes(before) ^ shapes(now)} | {
        name for name in now.verdicts if is_unsettled(now, name)
    }
    return [f"the topic {name} has changed meanwhile: run the command again" for name in sorted(changed)] + [
        f"the copy of {copy.name} has more partitions than its source: delete it, or force its promotion"
        for original, copy in now.followed
        if copy.partitions > original.partitions
    ]


async def _uses_of_source(mirror: Mirror, ends: Mapping[Place, int]) -> list[str]:
    source, active = mirror.topics.source, await mirror.groups.active(ends)
    uses = [
        f"the group {each} has members at the source: stop them, and let their sessions end"
        for each in active
    ]
    stable = await source.offsets(list(ends), admin.LATEST, isolation=READ_COMMITTED)
    for place, end in (await source.offsets(list(ends), admin.LATEST)).items():
        if end != ends[place]:
            uses.append(f"the topic {place[0]} is still written at the source: stop its producers")
        elif stable[place] < end:
            uses.append(f"the topic {place[0]} has an open transaction at the source: wait for its end")
    return uses


async def _open_in(target: Side, places: Sequence[Place]) -> list[Torn]:
    return sorted(
        Torn(each.producer_id & ~RESTORED_PRODUCER, *place, each.current_txn_start_offset)
        for place, producers in (await target.call(producers_of, places)).items()
        for each in producers
        if each.current_txn_start_offset >= 0
    )


async def _open(target: Side, copies: Sequence[Topic]) -> Promotion:
    """Close the copies to mirrors, abort their open transactions, and open them to producers."""
    closing = {
        each.name: each.mark.advanced(TopicState.CLOSING, ONE_TIME if each.mark.detail == ONE_TIME else "")
        for each in copies
    }
    await marks.set_marks(target, closing)
    # A mirror may have added partitions until now.
    counts = {each.name: len(each.partitions) for each in await target.refresh()}
    writers = {each.name: marks.writer_of(each)._replace(mark=str(closing[each.name])) for each in copies}
    places = [
        (each.name, index)
        for each in copies
        for index in range(max(each.partitions, counts.get(each.name, 0)))
    ]

    async def ask_all(*, is_last: bool) -> Counter[str]:
        ends: Counter[str] = Counter()
        for at in range(0, len(places), PARTITIONS_AT_ONCE):
            some = places[at : at + PARTITIONS_AT_ONCE]
            answers = await all_of(
                target.call(writers[name].send, index, is_last=is_last) for name, index in some
            )
            for (name, _), answer in zip(some, answers, strict=True):
                ends[name] += answer.end_offset
        return ends

    ends = await ask_all(is_last=False)  # each leader now refuses mirrors
    torn = await _open_in(target, places)
    await ask_all(is_last=True)
    # By the sum of a topic's ends, `status` finds late writers at the source.
    await marks.set_marks(
        target, {name: mark.advanced(TopicState.PROMOTED, str(ends[name])) for name, mark in closing.items()}
    )
    await notes.delete(target, places)
    return Promotion(sorted(closing), torn)

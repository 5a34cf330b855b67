"""Reports on mirrored topics using only the target cluster, for `status` without a source and for a forced promotion.

The lag is unknown without the source cluster. The target cluster stores when each topic was last caught up (`notes`), and
when each group's source offsets were read (`written_offsets`). Those times differ, so a group's offsets may not match the
output that its application wrote. If the offsets are newer than a mirrored topic, output is lost. If a copied transaction
is newer than the offsets, output is written twice. Kafka does not record which group wrote to which topic, so each group
is compared with every mirrored topic.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin import groups
from kbroker.client.monitoring.open_transactions import producers_of
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import TopicState, is_mirror_group, mirror_mark
from kbroker.mirror import notes, written_offsets
from kbroker.mirror.notes import Note
from kbroker.mirror.reports import UNFINISHED, UNKNOWN, GroupReport, Report, TopicReport, some_names
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topic_sync import check_patterns
from kbroker.mirror.topics import Topic, stop_reason
from kbroker.mirror.written_offsets import PREFIX, Written
from kbroker.model import PartitionKey
from kbroker.seams import Clock


class Copied(NamedTuple):
    """The timestamps of one copy, which are compared with the times at which group offsets were copied."""

    caught_up_ms: int  # when the copy was last caught up, or 0 if unknown
    was_lagging: bool  # whether the copy was behind at the mirror's last fetch
    transaction_ms: int | None  # the timestamp of the newest transactional batch, as set at the source


async def status(target: Side, selection: Selection, *, clock: Clock) -> Report:
    """Describe the selected topics that are or were mirrored."""
    await check_patterns(selection, target)
    marked = [each for each in (await target.topics(selection)).values() if mirror_mark(each.configs)]
    return await report(target, marked, selection, clock.wall_ms())


async def report(target: Side, topics: Sequence[Topic], selection: Selection, now_ms: int) -> Report:
    """Report on these mirrored topics, and on the groups with offsets in the topics that are not promoted yet."""
    copies = [each for each in topics if each.is_copy and not each.problem]
    stored = await notes.load_if_allowed(target, copies)
    producers = await target.call(producers_of, [tp for each in copies for tp in each.tps])
    times = {}
    for copy in copies:
        found = [stored.get(tp) for tp in copy.tps]
        transactions = [
            each.last_timestamp
            for tp in copy.tps
            for each in producers[tp]
            if each.coordinator_epoch >= 0 or each.current_txn_start_offset >= 0
        ]
        times[copy.name] = Copied(
            notes.freshness(copy, stored).caught_up_ms,
            any(each is None or each.fetched_ms > each.caught_up_ms for each in found),
            max(transactions, default=None),
        )
    return Report(
        [_topic_report(each, stored, now_ms) for each in sorted(topics, key=lambda each: each.name)],
        await _group_reports(target, selection, times, now_ms) if copies else [],
    )


def group_report(
    group: str, entries: Mapping[PartitionKey, Written], copies: Mapping[str, Copied], now_ms: int
) -> GroupReport:
    """Report whether a group may lose or duplicate output, by comparing when its offsets and the topics were copied."""
    if not entries:
        return GroupReport(group, UNKNOWN, "no mirror has recorded when it copied these offsets")
    changed_ms = max(each.changed_ms for each in entries.values())
    read_ms = min(each.read_ms for each in entries.values())
    is_capped, inputs = any(each.is_capped for each in entries.values()), {topic for topic, _ in entries}
    ahead_of = sorted(
        name
        for name, each in copies.items()
        if each.caught_up_ms < changed_ms
        and (each.transaction_ms is not None or (each.was_lagging and name not in inputs))
    )
    behind = sorted(
        name
        for name, each in copies.items()
        if each.transaction_ms is not None and (is_capped or each.transaction_ms > read_ms)
    )
    costs = []
    if ahead_of:
        costs.append(
            f"its offsets are ahead of the copy of {some_names(ahead_of)}, so the copy may be missing some "
            "of the group's output"
        )
    if behind:
        costs.append(
            f"its offsets are behind the transactions in {some_names(behind)}, so the group may write "
            "duplicate output there"
        )
    return GroupReport(group, UNKNOWN, "; ".join(costs), max(0, now_ms - read_ms) // 1000, ahead_of, behind)


def _topic_report(topic: Topic, stored: Mapping[PartitionKey, Note], now_ms: int) -> TopicReport:
    state, freshness = topic.mark.state, notes.freshness(topic, stored)
    found = [stored[tp] for tp in topic.tps if tp in stored]
    if state is TopicState.FOLLOWING:
        is_in_doubt = any(each.doubt_end for each in found)
        reason = (
            topic.problem
            or next((each.problem for each in found if each.problem), "")
            or (
                "it may have keys that the source has deleted, because no mirror has checked for them yet"
                if is_in_doubt
                else ""
            )
            or freshness.abandonment(now_ms)
        )
    else:
        reason = {TopicState.STOPPED: stop_reason(topic.mark.detail), TopicState.CLOSING: UNFINISHED}.get(
            state, ""
        )
    return TopicReport(topic.name, state.value, None, reason, freshness.age_seconds(now_ms))


async def _group_reports(
    target: Side, selection: Selection, copies: Mapping[str, Copied], now_ms: int
) -> list[GroupReport]:
    listed = {each.group_id: each for each in await target.call(groups.list_groups)}

    async def describe(name: str) -> GroupReport | None:
        try:
            tps = [tp for tp in await target.call(groups.committed, name) if tp[0] in copies]
            entries = await written_offsets.load(target, name) if tps and PREFIX + name in listed else {}
        except SideError as error:
            return GroupReport(name, UNKNOWN, str(error))
        entries = {tp: entries[tp] for tp in tps if tp in entries}
        is_copied = entries or (tps and not listed[name].protocol_type)
        return group_report(name, entries, copies, now_ms) if is_copied else None

    names = [name for name in listed if selection.has_group(name) and not is_mirror_group(name)]
    return [each for each in await in_portions(describe, names) if each is not None]

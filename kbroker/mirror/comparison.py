"""`Comparison` reads offsets and batches from both clusters, which `reports` and `offsets` then evaluate.

`status`, the metrics and `promote` all use this comparison, so they cannot disagree. It reads the target before the
source, because a copy that was read later than its source could appear to be longer than the source.

Equal end offsets do not prove equal records, because the source may have been truncated and written to again. So the last
batches are compared too. A copier in the same process already checks the last batches of the topics that it follows, so
its `Progress` replaces those requests.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple
from uuid import UUID

from kbroker.client.admin import topics_and_configs
from kbroker.client.commands import ClusterCommands
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import TopicState, state_of
from kbroker.mirror import batches, notes, promotion_record, reports
from kbroker.mirror.batches import Diverged
from kbroker.mirror.group_facts import Scope
from kbroker.mirror.reports import Extent, Freshness, TopicFacts, TopicReport
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topic_sync import Survey
from kbroker.mirror.topics import NEW, Topic
from kbroker.model import PartitionKey
from kbroker.seams import Clock

# A copy's topic id, a partition, and the lower of the two clusters' end offsets.
_Tail = tuple[UUID, int, int]


class Progress(NamedTuple):
    """The copier's view of each topic that it mirrors: when the topic was last caught up, and any persistent error."""

    caught_up_ms: Mapping[str, int]  # for each topic, the earliest time among its partitions, or 0 if unknown
    problems: Mapping[str, str]


class Comparison:
    """Compares the topics of the source and the target, without changing either cluster."""

    def __init__(self, source: Side, target: Side, *, clock: Clock) -> None:
        self._source = source
        self._target = target
        self._clock = clock
        # The partitions whose last batches matched in the previous `_compare_tails` call. They are remembered so that a
        # promoted topic's last batches are not read in every round.
        self._equal_tails: set[_Tail] = set()

    async def extents(
        self, survey: Survey, known: Mapping[PartitionKey, Extent]
    ) -> dict[PartitionKey, Extent]:
        """Return the start and end offsets in both clusters for all topics that have no reported problem.

        Only partitions that are not in `known` are queried. Partitions that do not respond are omitted.
        """
        names = [
            name for name, each in survey.verdicts.items() if not each.reason and name in survey.originals
        ]
        tps = [tp for name in names for tp in survey.originals[name].tps]
        unread = [tp for tp in tps if tp not in known]
        copied = [
            (name, index)
            for name, index in unread
            if survey.verdicts[name].state != NEW and index < survey.copies[name].partitions
        ]
        ours = dict.fromkeys(set(unread).difference(copied), (0, 0)) | await _ranges(self._target, copied)
        theirs = await _ranges(self._source, [tp for tp in unread if tp in ours])
        read = {tp: Extent(*each, *ours[tp]) for tp, each in theirs.items()}
        return {tp: known[tp] for tp in tps if tp in known} | read

    async def topics(
        self,
        survey: Survey,
        extents: Mapping[PartitionKey, Extent],
        progress: Progress | None,
        own_records: Mapping[str, int],
    ) -> list[TopicReport]:
        """Return a report for each topic. `progress` comes from the copier in this process, if there is one."""
        own = {} if progress is None else progress.caught_up_ms
        unchecked = [name for name in _copies_in(survey) if name not in own]
        differences, errors = await self._compare_tails(survey, extents, unchecked)
        if progress is None:
            times = await self._stored_times(survey)
        # Omit the times of the last fetches. Otherwise a topic that this process finished copying long ago would be
        # reported as abandoned by its mirror.
        else:
            times = {name: Freshness(each) for name, each in own.items()}
            errors |= progress.problems
        found, counts = [], {**_own_records(survey, extents), **own_records}
        for name, verdict in survey.verdicts.items():
            facts = TopicFacts(
                verdict,
                survey.originals.get(name),
                survey.copies.get(name),
                extents,
                times.get(name, Freshness()),
                differences.get(name, ""),
                errors.get(name, ""),
                counts.get(name),
            )
            found.append(reports.topic_report(name, facts, self._clock.wall_ms()))
        return found

    async def own_records(self, topics: Collection[Topic]) -> dict[str, int]:
        """Return, by topic, an upper bound on the number of records that exist only in the target cluster.

        Topics with a partition that does not respond are omitted.
        """
        readable = [each for each in topics if not each.problem and state_of(each.configs).is_readable]
        ours = await _ranges(self._target, [tp for each in readable for tp in each.tps])
        matching = {
            each.name
            for each in readable
            if each.comes_from(self._source.topic_ids.get(each.name))
            and each.mark.state is not TopicState.STOPPED
        }
        originals = await self._source.refresh() if matching else []
        widths = {each.name: len(each.partitions) for each in originals if each.name in matching}
        shared = [(name, index) for name, index in ours if index < widths.get(name, 0)]
        theirs = dict.fromkeys(ours.keys() - shared, (0, 0)) | await _ranges(self._source, shared)
        extents = {tp: Extent(*each, *ours[tp]) for tp, each in theirs.items()}
        counts = {
            each.name: reports.own_records(each, extents, matches_source=each.name in widths)
            for each in readable
        }
        return {name: count for name, count in counts.items() if count is not None}

    async def _stored_times(self, survey: Survey) -> dict[str, Freshness]:
        copies = [each for name in survey.verdicts if (each := survey.copies.get(name)) and each.is_copy]
        stored = await notes.load_if_allowed(self._target, copies)
        return {each.name: notes.freshness(each, stored) for each in copies}

    async def _compare_tails(
        self, survey: Survey, extents: Mapping[PartitionKey, Extent], names: list[str]
    ) -> tuple[dict[str, str], dict[str, str]]:
        """Compare each partition's last common batch. Return the differences and the read errors, both by topic."""
        differences: dict[str, str] = {}
        errors: dict[str, str] = {}
        earlier, self._equal_tails = self._equal_tails, set()

        async def compare(tp: PartitionKey) -> None:
            (name, index), extent = tp, extents[tp]
            original, copy = survey.originals[name], survey.copies[name]
            tail = copy.id, index, min(extent.source_end, extent.copy_end)
            try:
                if tail not in earlier:
                    await self._check_tail(original, copy, index, extent)
                self._equal_tails.add(tail)
            except Diverged as reason:
                differences[name] = f"partition {index}: {reason}"
            except SideError as error:
                errors[name] = str(error)

        # Skip a promoted topic whose source end offsets have changed, because it is reported as different anyway.
        settled = (
            name
            for name in names
            if survey.copies[name].is_copy
            or reports.promoted_end(survey.copies[name]) == _sum_of(survey.originals[name], extents)[0]
        )
        await in_portions(
            compare, [at for name in settled for at in survey.copies[name].tps if at in extents]
        )
        return differences, errors

    async def _check_tail(self, original: Topic, copy: Topic, index: int, extent: Extent) -> None:
        """Compare the last batch that both clusters have. If there is none, check that the source can be read."""
        offset = min(extent.source_end, extent.copy_end) - 1
        if offset >= max(extent.source_start, extent.copy_start):
            found = [
                batches.fingerprint_at(
                    offset, batches.batches_in((await side.read(topic, index, offset)).records)
                )
                for side, topic in ((self._target, copy), (self._source, original))
            ]
            if batches.is_same(*found) is False:
                raise Diverged(f"the source has other records at offset {offset}")
        elif extent.lag:
            await self._source.read(original, index, extent.source_end - extent.lag)


def scope_of(survey: Survey, extents: Mapping[PartitionKey, Extent], commands: ClusterCommands) -> Scope:
    """Return the partitions in which group offsets can be compared.

    These are the partitions of topics that were copied from a topic which the source cluster still has.
    """
    names = _copies_in(survey)
    promoted = {name for name in names if survey.verdicts[name].state == TopicState.PROMOTED.value}
    return Scope(
        {tp: extents[tp] for name in names for tp in survey.copies[name].tps if tp in extents},
        {name: survey.originals[name].id for name in names},
        promoted,
        {
            name
            for name in promoted
            if _sum_of(survey.copies[name], extents)[1] > reports.promoted_end(survey.copies[name])
        },
        {name: promotion_record.record_in(survey.copies[name].configs) for name in promoted},
        _own_records(survey, extents),
        commands,
    )


def _own_records(survey: Survey, extents: Mapping[PartitionKey, Extent]) -> dict[str, int]:
    """Count each promoted topic's target-only records from `extents`, without sending a request.

    A topic with partitions that the source does not have is omitted.
    """
    found = {}
    for name, copy in survey.copies.items():
        if copy.is_promoted and name in survey.originals:
            matches = copy.comes_from(survey.originals[name].id)
            if (count := reports.own_records(copy, extents, matches_source=matches)) is not None:
                found[name] = count
    return found


def _copies_in(survey: Survey) -> list[str]:
    return [
        name
        for name, each in survey.verdicts.items()
        if not each.reason
        and each.state != NEW
        and name in survey.originals
        and survey.copies[name].comes_from(survey.originals[name].id)
    ]


def _sum_of(topic: Topic, extents: Mapping[PartitionKey, Extent]) -> tuple[int, int]:
    """Return the sum of a topic's end offsets at the source, and the same sum at the target."""
    found = [extents[tp] for tp in topic.tps if tp in extents]
    return sum(each.source_end for each in found), sum(each.copy_end for each in found)


async def _ranges(side: Side, tps: list[PartitionKey]) -> dict[PartitionKey, tuple[int, int]]:
    starts = await side.call(topics_and_configs.known_offsets, tps, topics_and_configs.EARLIEST)
    ends = await side.call(topics_and_configs.known_offsets, starts, topics_and_configs.LATEST)
    return {tp: (starts[tp], end) for tp, end in ends.items()}

"""`OutsideReader` reads a group's offsets in the partitions that a command does not copy, for the checks in `offsets`.

These partitions belong to topics that are unselected or missing at the source, or were added at the target. They matter
because a user who has deleted an output topic may select only that topic, while the group that wrote to it has its
offsets in another.

Reading the partitions' start and end offsets costs requests, so it is done only for a group that is being rewound or
whose source offsets have changed. A running mirror reads none of this.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kbroker.client.admin import groups, share_offsets, topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import each_result
from kbroker.mirror.group_facts import Choice, GroupFacts, Kind, Outside, Scope, share_progress, share_start
from kbroker.mirror.history import History
from kbroker.mirror.promotion_record import AtSource, Movement, movement_in
from kbroker.mirror.reports import Extent, promoted_end
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topics import Topic
from kbroker.model import PartitionKey


class OutsideReader:
    """Reads groups' offsets outside the `Scope` for one comparison.

    The topics in `refused` have problems and are skipped.
    """

    def __init__(
        self, source: Side, target: Side, selection: Selection, history: History, refused: Collection[str]
    ) -> None:
        self.history = history
        self._source = source
        self._target = target
        self._selection = selection
        self._refused = refused
        self._copies = {
            name: each for name, each in history.topics.items() if each.comes_from(source.topic_ids.get(name))
        }

    async def completed(self, group: str, facts: GroupFacts, scope: Scope) -> GroupFacts:
        """Return `facts` with the group's partitions outside `scope` added."""
        surviving = self.history.groups.get(group, {}) if self.history.reopened else {}
        facts = facts._replace(surviving=surviving.keys(), at_target={**surviving, **facts.at_target})
        is_rewound = facts.choice is Choice.REWIND
        has_others = bool(self.history.records and facts.at_target.keys() - scope.extents.keys())
        if facts.is_excluded or not (is_rewound or has_others):
            return facts
        try:
            return await self._with_outside(group, facts, scope)
        except SideError:
            if is_rewound:
                raise
            return facts  # ignore the error, because the group may belong to another team

    async def _with_outside(self, group: str, facts: GroupFacts, scope: Scope) -> GroupFacts:
        ours, theirs, now = facts.at_target, facts.at_source.offsets, facts.at_source
        if facts.is_share:
            _, ours = await _share_positions(self._target, group)
            theirs, progress = await _share_positions(self._source, group)
            now = AtSource(progress)
        names = {name for name, _ in (*ours, *theirs)} & self._copies.keys() & self.history.records.keys()
        movement = movement_in({name: self.history.records[name] for name in names}, group, now)
        tps = [at for at in {*ours, *theirs} if at not in scope.extents and at[0] not in self._refused]
        starts: Mapping[PartitionKey, int] = {}
        extents: dict[PartitionKey, Extent] = {}
        uncertain: dict[str, int] = {}
        if facts.choice is Choice.REWIND or movement is Movement.MOVED:
            promoted = {at for name in names for at in self._copies[name].tps}
            starts = await self._target.offsets(
                [at for at in tps if at in ours or at in promoted], topics_and_configs.EARLIEST
            )
            copied = sorted({name for name, _ in starts} & self._copies.keys())
            async for name, found in each_result(lambda name: self._extents(self._copies[name]), copied):
                certain = sum(max(0, each.source_end) for each in found.values())
                uncertain[name] = max(0, promoted_end(self._copies[name]) - certain)
                extents |= found
        outside = {
            at: Outside(
                Kind.ONLY_AT_TARGET if self._selection.has(at[0]) else Kind.NOT_SELECTED,
                ours.get(at),
                theirs.get(at),
                starts.get(at),
                extents.get(at),
                is_hidden=at[0] not in self._target.topic_ids and not self._selection.has(at[0]),
                uncertain_records=uncertain.get(at[0], 0),
            )
            for at in tps
        }
        return facts._replace(outside=outside, movement=movement)

    async def _extents(self, copy: Topic) -> dict[PartitionKey, Extent]:
        """Return the start and end offsets of a mirrored topic's partitions in both clusters.

        Here `source_end` is an offset below which both clusters are known to match.
        """
        source, target = self._source, self._target
        listed = await source.call(Cluster.topic, copy.name)
        originals = [(copy.name, index) for index in range(len(listed.partitions))]
        starts, ends = [
            await source.offsets(originals, when)
            for when in (topics_and_configs.EARLIEST, topics_and_configs.LATEST)
        ]
        our_starts, our_ends = [
            await target.offsets(copy.tps, when)
            for when in (topics_and_configs.EARLIEST, topics_and_configs.LATEST)
        ]
        # A promotion stores only the sum of a topic's end offsets. To get a lower bound on a partition's end offset at the
        # promotion, assume that all records since then were written to that partition.
        theirs, ours = (
            sum(each.values()) - promoted_end(copy) if copy.is_promoted else 0 for each in (ends, our_ends)
        )
        return {
            at: Extent(starts[at], max(ends[at] - theirs, our_ends[at] - ours), our_starts[at], our_ends[at])
            for at in ends.keys() & our_ends.keys()
        }


async def _share_positions(side: Side, group: str) -> tuple[dict[PartitionKey, int], dict[PartitionKey, int]]:
    """Return a share group's start offsets, and also each start offset plus the records finished beyond it."""
    starts, progress = {}, {}
    if tps := list(await side.call(groups.committed, group)):
        ends = await side.offsets(tps, topics_and_configs.LATEST)
        for tp, each in (await side.call(share_offsets.start_offsets, group)).items():
            if each.offset is not None and tp in ends:
                starts[tp] = share_start(each.offset, each.lag, ends[tp]).offset
                progress[tp] = share_progress(each.offset, each.lag, ends[tp])
    return starts, progress

"""`GroupMetrics`: collects the state, committed offsets and lag of consumer and share groups for one scrape."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from math import ceil, inf

from kbroker.admin.http import Parts
from kbroker.config.groups import SUBSCRIBING
from kbroker.cooperative import Work
from kbroker.observe import metrics as m
from kbroker.observe.exposition import SeriesTable, label_value, render, render_labelled
from kbroker.server.services import Services
from kbroker.unread_losses import is_harmless

REBALANCING = ("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling")
STATES = ("Empty", "Stable", *REBALANCING, "NotReady")

# The cost of one group and of one offset, in the scheduler's work items. The costs are set high so that a scrape often
# yields to client requests.
GROUP_WEIGHT = 40
OFFSET_WEIGHT = 10


class GroupMetrics:
    """Collects the group metrics for one scrape. Groups may be created or deleted while the scrape is paused."""

    def __init__(self, services: Services) -> None:
        self._coordinator = services.groups
        self._shares = services.shares
        self._partitions = services.partitions
        self._topics = services.cluster.state.topics
        self._topic_config = services.cluster.state.topic_config
        self._node_id = services.node_id
        rows_max = services.settings.kbroker_metrics_series_max
        self._groups = SeriesTable((m.GROUP_MEMBERS, m.GROUP_REBALANCING), rows_max)
        self._offsets = SeriesTable((m.GROUP_OFFSET,), rows_max)
        self._subscribed = SeriesTable((m.GROUP_SUBSCRIBED,), rows_max)
        self._lags = SeriesTable((m.GROUP_LAG,), rows_max)
        self._exempt = SeriesTable((m.GROUP_LOSS_EXEMPT,), rows_max)
        self._retries = SeriesTable((m.RETRIES_WAITING, m.RETRIES_NEXT_DUE), rows_max)
        self._expired_locks = SeriesTable((m.EXPIRED_LOCKS,), rows_max)
        self._letters = SeriesTable((m.DEAD_LETTERS_WAITING,), rows_max)
        self._letters_written = SeriesTable((m.GROUP_DEAD_LETTERS,), rows_max)
        self._letter_ages = SeriesTable((m.GROUP_DEAD_LETTER_AGE,), rows_max)
        self._by_state = Counter(dict.fromkeys(STATES, 0))

    @property
    def truncated(self) -> dict[str, bool]:
        """For each kind of series, whether `render` dropped some because of the series limit."""
        return {"groups": self._groups.truncated, "offsets": self._offsets.truncated}

    def render(self) -> Parts:
        """Yield the group metrics, or nothing while the coordinator is still loading groups."""
        if self._coordinator.shards.loading:
            return
        yield from self._read_groups()
        yield from self._read_share_states()
        yield from self._read_retries()
        yield from self._add_groups(self._expired_locks, self._shares.expired_locks_by_group())
        yield from self._add_groups(self._letters_written, self._shares.letters_by_group())
        yield from self._add_groups(self._letter_ages, self._shares.letter_ages())
        yield from self._read_dead_letters()
        yield render_labelled(m.GROUPS, self._by_state)
        yield render(m.DEAD_LETTERS, self._shares.letters_written)
        yield from self._letters_written.render()
        yield from self._letter_ages.render()
        yield from self._letters.render()
        yield from self._retries.render()
        yield from self._expired_locks.render()
        yield from self._groups.render()
        yield from self._subscribed.render()
        yield from self._exempt.render()
        yield from self._offsets.render()
        yield from self._lags.render()

    def _read_groups(self) -> Work[None]:
        for hosted in list(self._coordinator.hosted_groups()):
            if hosted.gone:
                continue
            group = hosted.group
            self._by_state[str(group.state)] += 1
            if not self._groups.truncated:
                label = label_value(group.group_id)
                self._groups.add((label,), group.members, int(group.state in REBALANCING))
                if not self._offsets.truncated:
                    has_consumers = group.members and group.protocol_type in SUBSCRIBING
                    subscribed = group.subscribed() if has_consumers else None
                    yield from self._read_offsets(group.group_id, label, subscribed, bool(group.members))
            yield GROUP_WEIGHT

    def _read_offsets(
        self, group_id: str, label: str, subscribed: frozenset[str] | None, has_members: bool
    ) -> Work[None]:
        topics: set[str] = set()
        for topic, index, offset in self._coordinator.committed_offsets(group_id):
            if offset >= 0:  # clients commit -1 to mean "no offset"
                labels = (label, label_value(topic), index)
                self._offsets.add(labels, offset)
                if topic not in topics:
                    topics.add(topic)
                    self._add_exemption(group_id, topic, has_members=has_members)
                    if subscribed is not None:
                        self._subscribed.add(labels[:2], int(topic in subscribed))
                if (end := self._high_watermark(topic, index)) is not None:
                    self._lags.add(labels, max(0, end - offset))
            yield OFFSET_WEIGHT

    def _read_share_states(self) -> Work[None]:
        """Add the start offsets and lag of share groups, which the share coordinator stores, not the group coordinator."""
        seen: set[tuple[str, str]] = set()
        for key, state in self._shares.stored():
            topic = self._coordinator.env.topics.name_of(key.topic_id)
            if self._offsets.truncated:
                return
            if topic is not None and state.start >= 0:
                labels = (label_value(key.group_id), label_value(topic), key.partition)
                self._offsets.add(labels, state.start)
                if (key.group_id, topic) not in seen:
                    seen.add((key.group_id, topic))
                    # The members are unknown here, but they would move the start offset to the log start offset.
                    self._add_exemption(key.group_id, topic, has_members=False)
                if (end := self._high_watermark(topic, key.partition)) is not None:
                    self._lags.add(labels, state.lag(end))
            yield OFFSET_WEIGHT

    def _add_exemption(self, group_id: str, topic: str, *, has_members: bool) -> None:
        if is_harmless(group_id, topic, self._topic_config(topic), has_members=has_members):
            self._exempt.add((label_value(group_id), label_value(topic)), 1)

    def _read_retries(self) -> Work[None]:
        records, next_due = Counter[str](), dict[str, float]()
        for each in self._shares.retries():
            if each is not None:
                group_id = each.key.group_id
                records[group_id] += each.records
                next_due[group_id] = min(each.next_due_seconds, next_due.get(group_id, inf))
            yield 1 if each is None else OFFSET_WEIGHT
        for group_id, count in records.items():
            self._retries.add((label_value(group_id),), count, ceil(next_due[group_id]))

    def _add_groups(self, table: SeriesTable, values: Mapping[str, float]) -> Work[None]:
        for group_id, value in values.items():
            table.add((label_value(group_id),), int(value))
            yield OFFSET_WEIGHT

    def _read_dead_letters(self) -> Work[None]:
        records = Counter[tuple[str, str]]()
        for waiting in self._shares.waiting_letters():
            if waiting is not None:
                records[waiting.key.group_id, waiting.reason] += waiting.records
            yield 1 if waiting is None else OFFSET_WEIGHT
        for (group_id, reason), count in records.items():
            self._letters.add((label_value(group_id), reason), count)

    def _high_watermark(self, name: str, index: int) -> int | None:
        """Return the local replica's high watermark (0 if its log is not open), or None if this broker has no replica."""
        partition = self._partitions.if_open(name, index)
        if partition is not None:
            return partition.high_watermark
        topic = self._topics.get(name)
        views = () if topic is None else topic.partitions[index : index + 1]
        return 0 if views and self._node_id in views[0].replicas else None

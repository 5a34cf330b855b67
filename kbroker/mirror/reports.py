"""The mirror's reports to users, and the rules that decide each topic's state. Does no I/O.

A report's *reason* describes a problem. A topic without a reason is healthy: it is new, follows its source, or was
promoted with everything that the source has now. An unknown lag or age is None, never 0.

A reason may appear by itself in a table or a log, so it includes its own advice. After clients have returned to the
source, most topics and groups need the same advice. Their reports also have a *summary* without advice, so that a refusal
can print the advice once, below all summaries.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from kbroker.config.topic_state import TopicState
from kbroker.mirror.selection import EXCLUDE_GROUP, KEEP_GROUP, REWIND_GROUP, option_for
from kbroker.mirror.topics import COPY_ANEW, NEW, Action, Topic, Verdict
from kbroker.model import PartitionKey
from kbroker.text.sizes import counted

# The states of groups.
COPIED, BEHIND, AHEAD, IN_USE, SKIPPING = "copied", "behind", "ahead", "in-use", "skipping"
PROMOTED, FAILING, UNKNOWN = "promoted", "failing", "unknown"
GROUP_STATES = (COPIED, BEHIND, AHEAD, IN_USE, SKIPPING, PROMOTED, FAILING, UNKNOWN)
UNDECIDED = "undecided"  # not in GROUP_STATES or the metrics, because a running mirror never reports it

# The message for a copy that matches its source, but whose promotion was interrupted.
UNFINISHED = "its promotion did not finish. Run the promotion again"
# A mirrored topic that may be behind is reported as abandoned if no mirror has recorded a fetch for this long. A running
# mirror records its fetches far more often.
ABANDONED_MS = 120_000
# The maximum number of names that `some_names` lists, and of undecided groups in a refusal. JSON output lists all of them.
NAMES_MAX = 5


class Extent(NamedTuple):
    """A partition's start and end offsets in the source cluster and in the target cluster."""

    source_start: int
    source_end: int
    copy_start: int
    copy_end: int

    @property
    def lag(self) -> int:
        """The number of the source's offsets that remain to be copied."""
        return max(0, self.source_end - max(self.source_start, self.copy_end))


class Freshness(NamedTuple):
    """The times at which a copy was last caught up and last fetched. A value of 0 means unknown."""

    caught_up_ms: int = 0  # the copy has every record that the source had at this time
    fetched_ms: int = 0  # when a mirror last fetched any of the copy's partitions

    def age_seconds(self, now_ms: int) -> int | None:
        """Return the seconds since the copy was last caught up, or None if unknown."""
        return max(0, now_ms - self.caught_up_ms) // 1000 if self.caught_up_ms else None

    def abandonment(self, now_ms: int) -> str:
        """Return a problem message if no mirror has fetched the copy for ABANDONED_MS, and otherwise an empty string."""
        if not self.fetched_ms or now_ms - self.fetched_ms < ABANDONED_MS:
            return ""
        seconds = (now_ms - self.fetched_ms) // 1000
        return f"no mirror has fetched it for {seconds:,} s. Start `kbroker mirror follow --from SOURCE`, or read its log"


class TopicFacts(NamedTuple):
    """The state of one topic in both clusters, from which its report is built."""

    verdict: Verdict
    original: Topic | None
    copy: Topic | None
    extents: Mapping[PartitionKey, Extent]  # may include the partitions of other topics
    freshness: Freshness = Freshness()
    difference: str = ""  # describes a mismatch between a partition's last batches in the two clusters
    error: str = ""  # an error from reading or copying the topic's records
    # An upper bound on the number of records that exist only in the target cluster.
    own_records: int | None = None


class TopicReport(NamedTuple):
    """A mirrored topic's state, lag and problem, as shown to users."""

    topic: str
    state: str
    lag: int | None  # the number of offsets that remain to be copied
    reason: str
    age_seconds: int | None = None  # time since the copy was last caught up
    summary: str = ""  # `reason` without advice, if a promoted topic has changed at the source

    @property
    def is_obstacle(self) -> bool:
        """Whether the topic has a problem that running the promotion would not resolve."""
        return self.reason not in ("", UNFINISHED)


class GroupReport(NamedTuple):
    """A group's offsets at the target, compared with those at the source."""

    group: str
    state: str
    reason: str = ""
    # The time since a mirror last read the group's offsets in the source cluster. This field and the next two are set only
    # by commands that do not contact the source cluster (see `target_only`).
    age_seconds: int | None = None
    # Mirrored topics that may be missing the group's output for input that it has already committed.
    ahead_of: Sequence[str] = ()
    # Mirrored topics that may already have the group's output for input that it will read again.
    behind: Sequence[str] = ()
    # False if the group has advanced in a promoted topic, and it is unknown whether it has also advanced in the source
    # cluster since the promotion.
    is_checked: bool = True
    offers_choice: bool = False  # whether `reason` advises rewinding or keeping the group
    summary: str = ""  # `reason` without advice, if the group has run in both clusters


class Report(NamedTuple):
    """The reports on all topics and groups of a migration."""

    topics: list[TopicReport]
    groups: list[GroupReport]
    reopened: Sequence[str] = ()  # the topics that are promoted for a second time
    # By topic, an upper bound on the number of records that exist only in the target cluster, if they could be counted.
    own_records: Mapping[str, int] = {}
    history_errors: Sequence[str] = ()  # errors that kept some groups from being checked

    def problems(self) -> list[str]:
        """Return a line for each topic with a problem, and for each group whose offsets could not be copied."""
        # Clear the summaries so that each line shows the full reason, including its advice. Unlike in `obstacles`, no
        # shared advice follows these lines.
        topics = [each._replace(summary="") for each in self.topics]
        return _topic_lines(topics) + _group_lines(each for each in self.groups if each.state == FAILING)

    def faults(self) -> list[str]:
        """Return a line for each topic and group with a problem, followed by any advice, for `status --check`.

        Unlike `problems`, this includes groups that are ahead, have members at the target, or would skip records.
        """
        stuck = (each for each in self.groups if each.reason and each.state not in (UNKNOWN, UNDECIDED))
        return _topic_lines(self.topics) + _group_lines(stuck) + self._second_promotion_lines()

    def obstacles(self) -> list[str]:
        """Return the problems that block a promotion.

        Each group's line suggests excluding the group, or rewinding or keeping it.
        """
        groups = [
            f"the group {each.group}: {each.summary or each.reason}"
            if each.offers_choice
            else about_group(each.group, f": {each.reason}")
            for each in self.groups
            if each.reason and each.state != UNDECIDED
        ]
        return (
            _topic_lines(each for each in self.topics if each.is_obstacle)
            + groups
            + self._second_promotion_lines()
        )

    def differences(self) -> list[str]:
        """Return the problems that block a promotion or, if there are none, a line for each topic and group that lags."""
        return self.obstacles() or [
            f"the topic {each.topic} has not caught up with its source. Run the command again"
            for each in self.topics
            if each.lag != 0 and each.state != TopicState.PROMOTED.value
        ] + [
            about_group(each.group, " has different offsets at the source. Run the command again")
            for each in self.groups
            if each.state not in (COPIED, PROMOTED)
        ]

    def _second_promotion_lines(self) -> list[str]:
        lines = _group_lines(each for each in self.groups if each.state == UNDECIDED)
        if len(lines) > NAMES_MAX:
            lines[NAMES_MAX:] = [
                f"and {counted(len(lines) - NAMES_MAX, 'more group')}, which --dry-run lists"
            ]
        return [*lines, *self._advice(), *self.history_errors]

    def _advice(self) -> list[str]:
        """Return the advice that is printed once below the per-topic and per-group lines, instead of in each line.

        It covers the reports that have a `summary`, and the groups that the user must still rewind or keep.
        """
        lines = []
        if any(each.state == UNDECIDED for each in self.groups):
            lines.append(
                f"This is a second promotion of {some_names(self.reopened)}, so the results that groups wrote "
                "there have been deleted."
            )
        lines += self._advice_for_changed_topics()
        if groups := [each.group for each in self.groups if each.summary or each.state == UNDECIDED]:
            rewind, keep = (
                option_for(each, groups[0]) if len(groups) == 1 else each
                for each in (REWIND_GROUP, KEEP_GROUP)
            )
            lines.append(
                "For a group whose input topics are kept, check whether its output at the target was "
                f"deleted. If so, promote with {rewind} to make the group write that output again. "
                f"Otherwise, promote with {keep}."
            )
        return lines

    def _advice_for_changed_topics(self) -> list[str]:
        """Offer to start over, but only if a promoted topic has changed at the source.

        Nothing records which topics belong to one migration stage, or which are in production. So the advice lists only
        the selected topics, lists the unchanged ones separately, and states when deleting them is correct.
        """
        changed = [each.topic for each in self.topics if each.summary]
        if not changed:
            return []
        start_over = (
            "If you have gone back to the source, it is simplest to start over. Follow the steps under "
            '"A second attempt" in docs/second-migration.md, which preserve the replication factor and '
            "tiering. In those steps, you stop the mirror and the clients of this "
            f"attempt in both clusters, and delete {', '.join(changed)} at the target, "
            f"{self._loss_of(changed)}."
        )
        promoted = TopicState.PROMOTED.value
        if unchanged := [each.topic for each in self.topics if each.state == promoted and not each.summary]:
            start_over += (
                f" Of the unchanged topics ({', '.join(unchanged)}), delete only those that belong to the same attempt, "
                f"{self._loss_of(unchanged)}."
            )
        return [
            "Never delete a topic that is in production at the target, such as one from an earlier stage. Keep "
            "it with --exclude, but note that its new records at the source will not be copied.",
            f"{start_over} If the attempt included topics that this command does not select, select them too "
            "and repeat it with --dry-run first.",
        ]

    def _loss_of(self, topics: Sequence[str]) -> str:
        is_counted = all(name in self.own_records for name in topics)
        return loss_of_deletion(sum(self.own_records[name] for name in topics) if is_counted else None)


def loss_of_deletion(count: int | None) -> str:
    """Return the clause of a message that says what deleting a topic in the target cluster loses.

    `count` is an upper bound on the number of records that exist only in the target cluster, or None if unknown.
    """
    if count == 0:
        return "which loses no records because the source has them all"
    records = "the records" if count is None else f"up to {counted(count, 'record')}"
    return f"after you have saved {records} stored only on the target"


def with_loss(advice: str, count: int | None) -> str:
    """Append a sentence to `advice` that says how many target-only records would be lost by deleting the topic."""
    if count is None:
        return f"{advice}. Deleting it loses the records stored only on the target"
    if not count:
        return f"{advice}. Deleting it loses no records because the source has them all"
    return f"{advice}. Deleting it loses up to {counted(count, 'record')} stored only on the target"


def own_records(topic: Topic, extents: Mapping[PartitionKey, Extent], *, matches_source: bool) -> int | None:
    """Return an upper bound on the number of records that exist only in the target cluster.

    With `matches_source`, these are the records below the source's log start offset and those written after the promotion.
    Without it, all records count. The result is a number of offsets, so it includes transaction markers. It is None if a
    partition's offsets are unknown.
    """
    if not all(tp in extents for tp in topic.tps):
        return None
    found = [extents[tp] for tp in topic.tps]
    stored = sum(each.copy_end - each.copy_start for each in found)
    if not matches_source:
        return stored
    expired = sum(max(0, min(each.source_start, each.copy_end) - each.copy_start) for each in found)
    written = sum(each.copy_end for each in found) - promoted_end(topic) if topic.is_promoted else 0
    return min(stored, expired + max(0, written))


def some_names(names: Collection[str]) -> str:
    """Join the first NAMES_MAX names, followed by the number of remaining names."""
    more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
    return ", ".join(list(names)[:NAMES_MAX]) + more


def about_group(group: str, words: str) -> str:
    """Return the message for a group that blocks a promotion. `words` follows the group's name and states the problem."""
    return (
        f"the group {group}{words}. Alternatively, exclude the group with {option_for(EXCLUDE_GROUP, group)}"
    )


def topic_report(name: str, facts: TopicFacts, now_ms: int) -> TopicReport:
    """Return a topic's state, lag and problem, if it has one."""
    (action, state, reason, advises_deletion), original = facts.verdict, facts.original
    age = facts.freshness.age_seconds(now_ms)
    if advises_deletion:
        reason = with_loss(reason, facts.own_records)
    if reason or original is None:
        return TopicReport(name, state, None, reason, age)
    if not all(tp in facts.extents for tp in original.tps):
        return TopicReport(name, state, None, facts.error or "a partition has no responding leader", age)
    extents = [facts.extents[tp] for tp in original.tps]
    lag = sum(each.lag for each in extents)
    if state == NEW:
        return TopicReport(name, state, lag, "")
    if state == TopicState.PROMOTED.value:
        return _after_promotion(name, facts, extents)
    if difference := _lost(extents) or facts.difference:
        state = TopicState.STOPPED.value if action is Action.FOLLOW else state
        return TopicReport(
            name, state, None, with_loss(f"{difference}. {COPY_ANEW}", _all_records(facts)), age
        )
    if action is Action.FOLLOW:
        reason = facts.freshness.abandonment(now_ms) if lag else ""
    elif lag:
        reason = (
            f"the source has grown by {counted(lag, 'offset')} since the interrupted promotion. {COPY_ANEW}"
        )
        reason = with_loss(reason, facts.own_records)
    else:
        reason = UNFINISHED
    return TopicReport(name, state, lag, facts.error or reason, age if lag else 0)


def with_surplus(report: TopicReport, surplus: str, count: int | None) -> TopicReport:
    """Add the problem in `surplus` to a report, if the copy has more partitions than its source.

    `count` is an upper bound on the number of target-only records that deleting the copy would lose.
    """
    if not surplus or report.lag is None:
        return report
    return report._replace(reason=with_loss(f"{surplus}. {COPY_ANEW}, or force its promotion", count))


def promoted_end(copy: Topic) -> int:
    """Return the sum of a promoted topic's end offsets at the time of its promotion."""
    return int(copy.mark.detail) if copy.mark.detail.isdecimal() else 0


def _after_promotion(name: str, facts: TopicFacts, extents: Sequence[Extent]) -> TopicReport:
    """Return the report on a promoted topic, which clients may have written to since the promotion."""
    assert facts.original is not None
    assert facts.copy is not None
    end, state = sum(each.source_end for each in extents), facts.verdict.state

    def changed(lag: int | None, change: str, count: int | None) -> TopicReport:
        reason = (
            f"{change}. Stop its producers there. If {name} is in production at the target, skip it with "
            f"--exclude. Otherwise delete {name} at the target, {loss_of_deletion(count)}. Before you do, run "
            "`kbroker mirror promote --from SOURCE --dry-run` for advice on the other topics in the same migration"
        )
        own = f"; up to {counted(count, 'record')} only on the target" if count else ""
        return TopicReport(name, state, lag, reason, summary=change + own)

    if not facts.copy.comes_from(facts.original.id):
        if not end:
            return TopicReport(name, state, 0, "")
        return changed(end, "it was recreated and written to at the source", facts.own_records)
    lag = end - promoted_end(facts.copy)
    if lag > 0:
        return changed(
            lag, f"the source has grown by {counted(lag, 'offset')} since the promotion", facts.own_records
        )
    if lag < 0 or facts.difference or any(each.lag for each in extents):
        return changed(
            None, "the source has other records in place of the ones that were promoted", _all_records(facts)
        )
    return TopicReport(name, state, 0, facts.error)


def _all_records(facts: TopicFacts) -> int | None:
    assert facts.copy is not None
    return own_records(facts.copy, facts.extents, matches_source=False)


def _lost(extents: Sequence[Extent]) -> str:
    for index, each in enumerate(extents):
        if each.source_end < each.copy_end:
            return f"partition {index}: {lost_records(each.source_end, each.copy_end)}"
    return ""


def lost_records(source_end: int, copy_end: int) -> str:
    """Return the message for a copy that is longer than its source."""
    return f"the source has lost records: it ends at offset {source_end}, and the copy at {copy_end}"


def _topic_lines(topics: Iterable[TopicReport]) -> list[str]:
    return [
        f"the topic {each.topic} ({each.state}): {each.summary or each.reason}"
        for each in topics
        if each.reason
    ]


def _group_lines(groups: Iterable[GroupReport]) -> list[str]:
    return [f"the group {each.group}: {each.summary or each.reason}" for each in groups]

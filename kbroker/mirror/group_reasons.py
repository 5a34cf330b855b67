"""The message for each `offsets.Verdict` on a group, which states the cause and the fix. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kbroker.client.commands import ClusterCommands
from kbroker.mirror.group_facts import Case, Choice, GroupFacts, Scope, missed_count
from kbroker.mirror.reports import loss_of_deletion, some_names
from kbroker.mirror.selection import EXCLUDE_GROUP, KEEP_GROUP, REWIND_GROUP, option_for
from kbroker.model import PartitionKey
from kbroker.text.sizes import counted

# If --rewind-group has the same effect as reset commands, a message lists the commands for at most this many partitions.
# For more, it suggests the option.
RESETS_MAX = 2


class Finding(NamedTuple):
    """The partitions in which a group has the same verdict."""

    group: str
    facts: GroupFacts
    scope: Scope
    cases: Sequence[Case]

    @property
    def tp(self) -> PartitionKey:
        """The first partition, which the message uses as its example."""
        return self.cases[0].tp

    @property
    def partition(self) -> str:
        """The first partition's name, as TOPIC-INDEX."""
        return f"{self.tp[0]}-{self.tp[1]}"

    @property
    def topics(self) -> list[str]:
        """The distinct topics of the partitions in `cases`."""
        return sorted({each.tp[0] for each in self.cases})


def undecided(found: Finding) -> str:
    """Describe a group that the user must rewind or keep, because a topic is being promoted for a second time.

    `Report` adds the advice on how to choose.
    """
    group, facts, scope, cases = found
    differing = [each for each in cases if facts.target_offset(each.tp) != facts.source_offset(each.tp)]
    where = _where(found._replace(cases=differing or cases))
    if facts.is_excluded:
        return (
            f"it has offsets in {some_names(found.topics)}. Keep the group's offsets, or remove its "
            f"{EXCLUDE_GROUP} and rewind it"
        )
    if facts.at_source.offsets or any(each.at_source is not None for each in facts.outside.values()):
        return f"{where}. Rewind the group or keep its offsets"
    return (
        f"{where}. Keep the group's offsets, or rewind it after running "
        f"`{reset_to_beginning(scope.commands, group, found.topics)}`"
    )


def no_way_back(found: Finding) -> str:
    """Explain that a group cannot be rewound, because it has no offsets in the source cluster."""
    return (
        f"the source has no offsets for this group, so {REWIND_GROUP} cannot rewind it. First run "
        f"{_resets(found)}, or "
        f"reset the group to offsets of your choice and promote with {option_for(KEEP_GROUP, found.group)}"
    )


def ran_in_both(found: Finding) -> str:
    """Offer to rewind or keep a group that has run in both clusters."""
    return (
        f"{_where(found)}, where it has moved since the promotion. "
        f"With {option_for(REWIND_GROUP, found.group)} it reads "
        f"up to {_repeated(found)} twice. With {option_for(KEEP_GROUP, found.group)} it skips those "
        "records, even if the output that it produced from them has been deleted"
    )


def ran_in_both_summary(found: Finding) -> str:
    """Return the short form of the `ran_in_both` message, without the advice."""
    return f"{_where(found)}. It ran on both. A rewind repeats up to {_repeated(found)}"


def ran_in_added(found: Finding) -> str:
    """Offer to rewind or keep a group that has advanced in a partition which only the target has."""
    return (
        f"it has advanced in {found.partition}, which exists only at the target, and its offsets at the "
        "source have also changed since the promotion. If you have deleted the group's output at the "
        "target, promote with "
        f"{option_for(REWIND_GROUP, found.group)}. Otherwise, promote with "
        f"{option_for(KEEP_GROUP, found.group)}"
    )


def misses_deleted(found: Finding) -> str:
    """Describe a group that needs records which exist only in the source cluster."""
    (group, facts, scope, _), tp = found, found.tp
    extent = scope.extents.get(tp) or facts.outside[tp].extent
    assert extent is not None
    count = missed_count(facts.source_offset(tp) or 0, extent)
    return (
        f"{found.partition} begins at offset {extent.copy_start} at the target, so the group would miss "
        f"{counted(count, 'offset')} that it has yet to read at the source. To skip those records, promote with "
        f"{option_for(KEEP_GROUP, group)}. Alternatively, if {tp[0]} is not in production at the target, "
        "delete the "
        f"topic there to copy it again, {loss_of_deletion(scope.own_records.get(tp[0]))}"
    )


def out_of_reach(found: Finding) -> str:
    """Explain that a rewind would have to change an offset in a partition that is unselected or only at the target."""
    facts, state = found.facts, "has no offset"
    if (offset := facts.target_offset(found.tp)) is not None:
        is_beyond = facts.outside[found.tp].progress != offset
        state = f"has advanced to {offset}{' (with some later records already processed)' * is_beyond}"
    # Do not suggest a reset for a share group that the target lacks, because it would create a consumer group.
    is_missing = facts.is_share and not facts.at_target
    hint = (
        f"Select {found.tp[0]} too" if is_missing else f"First run {_resets(found)}{_cost_of_bounds(found)}"
    )
    return (
        f"in {found.partition} it {state}, and {REWIND_GROUP} applies only to the source's partitions of the "
        f"selected topics. {hint}"
    )


def ahead_in_copy(found: Finding) -> str:
    """Describe a group whose consumer has committed in a mirrored topic that is still read-only."""
    group, facts, scope, _ = found
    if any(tp not in facts.target or tp[0] in scope.promoted for tp in facts.at_target):
        command = scope.commands.line("group delete-offsets", group, options=_topic_options(found.topics))
        hint = f"Delete only its offsets in {some_names(found.topics)} at the target, with `{command}`"
    else:
        hint = f"Delete the group at the target, with `{scope.commands.line('group delete', group)}`"
    unused = (
        ""
        if facts.choice is Choice.NONE
        else f", and its offsets can be {facts.choice.value} only in topics that are already promoted"
    )
    return f"{_where(found)}{unused}. {hint}, so that it gets the source's offsets"


def ahead_unexplained(found: Finding) -> str:
    """Describe a group that is ahead of the source in a promoted topic, without evidence that a consumer ran."""
    group, facts, scope, cases = found
    surplus = [_as_option(each.tp) for each in cases if each.tp not in facts.source]
    if surplus:
        hint = f"run `{scope.commands.line('group delete-offsets', group, options=_topic_options(surplus))}`"
    else:
        hint = _rewind(found)
    return (
        f"{_where(found)}, and that topic is promoted. If the group has advanced at the target and you are "
        f"keeping all the output that it wrote there, promote with {option_for(KEEP_GROUP, group)}. "
        f"Otherwise, {hint}"
    )


def has_members(found: Finding) -> str:
    """Explain that a group's offsets cannot be set, because it has members at the target."""
    return "it has members at the target, so its offsets there cannot be set. Stop its consumers"


def misses_uncopied(found: Finding) -> str:
    """Describe a group whose source offset is below the copy's log start offset, as can happen with --since."""
    extent = found.scope.extents[found.tp]
    skipped = extent.copy_start - max(found.facts.source[found.tp].offset, extent.source_start)
    return (
        f"the copy of {found.partition} begins at offset {extent.copy_start}, so the group skips {skipped:,} "
        "of the source's offsets. Let the group read them at the source first"
    )


def lags_for_good(found: Finding) -> str:
    """Describe a group that is behind the source in a promoted topic, where mirrors no longer update offsets."""
    return f"{_where(found)}, and that topic is promoted. To reset the group to the source's offsets, {_rewind(found)}"


def ran_in_unselected(found: Finding) -> str:
    """Warn that a group has run in both clusters in unselected topics.

    It is only a warning, because the group may belong to another team.
    """
    return (
        f"the group {found.group} has run in both clusters, in {some_names(found.topics)}, which this "
        "command does not select. If you have deleted the group's output at the target, and the group has "
        "not written it again, promote again with "
        f"{option_for(REWIND_GROUP, found.group)}"
    )


def not_rewound(found: Finding) -> str:
    """Warn that a group is not rewound in topics that are missing or hidden at the target."""
    return (
        f"the group {found.group} is not rewound in {some_names(found.topics)}, because those topics do not exist "
        "on the target or are hidden from this user"
    )


def reset_to_beginning(commands: ClusterCommands, group: str, topics: Iterable[str]) -> str:
    """Return the command that resets a group to the beginning of `topics`, for when its source offsets are unknown."""
    return _reset(commands, group, topics, to="beginning")


def _repeated(found: Finding) -> str:
    _, facts, scope, cases = found
    count = sum(
        (scope.extents[at].copy_end if at in facts.finished_beyond else facts.target[at].offset)
        - (facts.source_offset(at) or 0)
        for at in (each.tp for each in cases)
    )
    return counted(count, "record")


def _cost_of_bounds(found: Finding) -> str:
    """Return a warning that the proposed offsets are lower bounds, or "" if no record could be processed twice."""
    by_topic: dict[str, int] = {}
    for each in found.cases:
        assert each.wanted is not None
        outside, topic = found.facts.outside[each.tp], each.tp[0]
        read = max(0, (outside.at_source or 0) - each.wanted.offset)
        by_topic[topic] = min(outside.uncertain_records, by_topic.get(topic, 0) + read)
    if not (count := sum(by_topic.values())):
        return ""
    return (
        ". These offsets are lower bounds, since a promotion does not store each partition's end offset. "
        f"The group may process up to {counted(count, 'record')} twice. If you know the exact offsets, reset the "
        f"group to them, and promote with {option_for(KEEP_GROUP, found.group)}"
    )


def _rewind(found: Finding) -> str:
    if len(found.cases) > RESETS_MAX or (found.facts.is_share and not found.facts.at_target):
        return f"promote with {option_for(REWIND_GROUP, found.group)}"
    return f"run {_resets(found)}"


def _resets(found: Finding) -> str:
    by_offset: dict[int, list[str]] = {}
    for each in found.cases:
        assert each.wanted is not None
        by_offset.setdefault(each.wanted.offset, []).append(_as_option(each.tp))
    return " and ".join(
        f"`{_reset(found.scope.commands, found.group, partitions, to=str(offset))}`"
        for offset, partitions in by_offset.items()
    )


def _reset(commands: ClusterCommands, group: str, topics: Iterable[str], *, to: str) -> str:
    return commands.line(
        "group reset-offsets", group, options=[*_topic_options(topics), "--to", to, "--execute"]
    )


def _topic_options(values: Iterable[str]) -> list[str]:
    return [word for each in values for word in ("--topic", each)]


def _as_option(tp: PartitionKey) -> str:
    return f"{tp[0]}:{tp[1]}"


def _where(found: Finding) -> str:
    facts, tp = found.facts, found.tp
    ours, theirs = (
        "without an offset" if each is None else f"at {each}"
        for each in (facts.target_offset(tp), facts.source_offset(tp))
    )
    ours += " (with some later records already processed)" * (tp in facts.finished_beyond)
    return f"in {found.partition} it is {ours} on the target and {theirs} on the source"

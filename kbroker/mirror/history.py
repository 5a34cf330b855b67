"""`History` lists the target's earlier promotions, and the groups whose output may have been deleted since.

A topic that is promoted for a second time was deleted in between. The groups that wrote to it have committed their input
offsets, so they will not write that output again. Each remaining promoted topic has a config, its *promotion record*, that
still lists the deleted topic's name. Only the target cluster is queried.

| the name of the topic being promoted          | groups with offsets in the remaining promoted topics    |
|-----------------------------------------------|---------------------------------------------------------|
| is in a promotion record, at a cut-over       | must be rewound or kept by the user (see `offsets`)     |
| is in a promotion record, with `copy`         | are listed in a warning that suggests --rewind-group    |
| is in a promotion record, with --force        | are listed in warnings, each with a reset command       |
| is in no record, but one is old or incomplete | are listed, if they have offsets in that record's topic |
| is in no record                               | are not read                                            |

A copy in the closing state is not checked again, because its own interrupted promotion may have recorded its name.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from kbroker.client.admin import groups
from kbroker.client.admin.hidden_topics import can_hide_topics
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import TopicState, is_mirror_group, state_of
from kbroker.mirror import promotion_record
from kbroker.mirror.group_reasons import reset_to_beginning
from kbroker.mirror.promotion_record import Record
from kbroker.mirror.reports import some_names
from kbroker.mirror.selection import REWIND_GROUP, Selection, option_for
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topics import Topic
from kbroker.model import PartitionKey
from kbroker.text.sizes import counted


class Way(Enum):
    """The commands that promote topics."""

    CUT_OVER = auto()
    COPY = auto()
    FORCE = auto()


class History(NamedTuple):
    """The target cluster's topics, earlier promotions and groups with possibly deleted output, read before a promotion."""

    topics: Mapping[str, Topic]  # all topics of the target, including unselected ones
    records: Mapping[str, Record]  # what each promoted topic stores about its promotion
    opening: Sequence[str]
    # The topics that this command promotes (`opening`) and that were promoted before.
    reopened: Sequence[str]
    # Each group's offsets in the promoted topics that need a check for deleted output.
    groups: Mapping[str, Mapping[PartitionKey, int]]
    errors: Sequence[SideError]  # errors that may have left `groups` incomplete

    def obstacles(self) -> list[str]:
        """Return the errors that block a second cut-over because some groups could not be checked.

        Errors that a retry cannot fix, such as a missing ACL, cause only a warning.
        """
        return [
            f"not all groups could be checked: {each}"
            for each in self.errors
            if self.reopened and not each.is_refusal
        ]


async def read(target: Side, names: Collection[str]) -> History:
    """Return the history for a command that promotes the topics in `names`."""
    topics = await target.topics_where(lambda _: True)
    records = records_of(topics)
    closed = (TopicState.CLOSING, TopicState.PROMOTED)
    opening = sorted(
        name for name in names if name not in topics or state_of(topics[name].configs) not in closed
    )
    reopened = promotion_record.promoted_before(records.values(), opening)
    surviving = {name for name, each in records.items() if reopened or (opening and not each.has_all_names)}
    found, errors = await _groups_in(target, surviving) if surviving else ({}, [])
    return History(topics, records, opening, reopened, found, errors)


def records_of(topics: Mapping[str, Topic]) -> dict[str, Record]:
    """Return the promotion details that each promoted topic in `topics` stores in its configs."""
    return {
        name: promotion_record.record_in(each.configs) for name, each in topics.items() if each.is_promoted
    }


async def warnings(target: Side, history: History, selection: Selection, way: Way) -> list[str]:
    """Return the non-blocking warnings about groups whose output may have been deleted with a promoted topic."""
    found = [f"not all groups could be checked for deleted output: {each}" for each in history.errors[:1]]
    lacks_configs = any(
        each.problem and not (each.configs or each.inherited) for each in history.topics.values()
    )
    if history.opening and (lacks_configs or await target.call(can_hide_topics)):
        found.append(
            "this login might not be able to see all of the target's topics. "
            "If you promote a topic for a second time, "
            "rewind the groups of the applications that produced to it. This command may not detect those groups"
        )
    names = sorted(each for each in history.groups if not (selection.rewinds(each) or selection.keeps(each)))
    if names and not history.reopened:
        found.append(
            f"there is no record of whether {some_names(history.opening)} had an earlier promotion here. If "
            "there was one, rewind any of these groups that wrote to those topics"
            f"{f', with {REWIND_GROUP}' * (way is Way.CUT_OVER)}: {some_names(names)}"
        )
    elif names and way is not Way.CUT_OVER:
        cause = (
            f"this is a second promotion of {some_names(history.reopened)}, so the results that groups wrote "
            "there have been deleted"
        )
        if way is Way.COPY:
            options = " ".join(option_for(REWIND_GROUP, name) for name in names)
            found.append(f"{cause}. For each of these groups that wrote there, promote again with {options}")
        else:
            found.append(
                f"{cause}. Stop each group that wrote there, and reset it to its offsets at the earlier "
                "promotion, or to a time before the first record that it read at the target. Use the "
                "commands below only if you know neither those offsets nor that time"
            )
            found += [_full_reset(target, name, history.groups[name]) for name in names]
    return found


def _full_reset(target: Side, group: str, offsets: Mapping[PartitionKey, int]) -> str:
    command = reset_to_beginning(target.cluster.commands, group, sorted({topic for topic, _ in offsets}))
    return (
        f"the group {group} will reread up to {counted(sum(offsets.values()), 'record')} and duplicate any "
        f"of its output that still exists if you run `{command}`"
    )


async def _groups_in(
    target: Side, topics: Collection[str]
) -> tuple[dict[str, dict[PartitionKey, int]], list[SideError]]:
    """Return all groups' offsets in these topics, and the errors of the brokers and groups that could not be read."""
    listed = [each.group_id for each in await target.call(groups.list_groups)]
    found, errors = {}, [SideError(target.name, each) for each in target.cluster.silent.values()]

    async def read_group(group: str) -> None:
        try:
            committed = await target.call(groups.committed, group)
        except SideError as error:
            errors.append(error)
            return
        if offsets := {tp: each.offset for tp, each in committed.items() if tp[0] in topics}:
            found[group] = offsets

    await in_portions(read_group, [each for each in listed if not is_mirror_group(each)])
    return found, errors

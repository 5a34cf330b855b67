"""Finds the topics that hold a migrated group's state but are not selected, such as Kafka Streams changelogs.

Such a topic is not added to the selection, since the group may still need it at the source for its other topics. A
cut-over is refused until the user decides. Other commands only warn, because they can be repeated or are emergencies.
"""

from __future__ import annotations

from collections.abc import Collection

from kbroker.config.topic_state import TopicState, state_of
from kbroker.mirror.reports import FAILING, GroupReport
from kbroker.mirror.selection import EXCLUDE_GROUP, Selection, option_for
from kbroker.mirror.side import Side
from kbroker.observe import logs

logger = logs.get_logger("mirror")

_OF_STREAMS = ("-changelog", "-repartition")


class LeftBehind:
    """Reports each unselected topic that holds a group's state. `warn` reports a topic only once.

    If `source` is None, only the mirrored topics in the target cluster are checked.
    """

    def __init__(self, source: Side | None, target: Side, selection: Selection) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._examined: set[str] = set()

    async def warn(self, reports: Collection[GroupReport]) -> None:
        """Log a warning for each state topic of these groups that is neither selected nor promoted."""
        found = self._unselected(reports, skipped=self._examined)
        left = await self._unpromoted(found)
        self._examined |= found.keys()
        for name, (group, cost) in left:
            cure = f"select the topic too, for example with --topic {name}"
            logger.warning("a topic of a group is left behind", group=group, topic=name, cost=cost, cure=cure)

    async def obstacles(self, reports: Collection[GroupReport]) -> list[str]:
        """Return a refusal for each state topic of these groups that is neither selected, promoted nor excluded."""
        return [
            f"the group {group} has state in the topic {name}, which is not selected, so {cost}. Add "
            f"--topic {name} to migrate the topic too, or {option_for(EXCLUDE_GROUP, group)} to migrate the "
            f"group later. To migrate the group without this state, add --exclude {name}"
            for name, (group, cost) in await self._unpromoted(self._unselected(reports))
            if not self._selection.excludes(name)
        ]

    def _unselected(
        self, reports: Collection[GroupReport], skipped: Collection[str] = ()
    ) -> dict[str, tuple[str, str]]:
        names = (self._source or self._target).topic_ids.keys() - skipped
        groups = {each.group for each in reports if each.state != FAILING}
        return topics_of(groups, {name for name in names if not self._selection.has(name)})

    async def _unpromoted(self, found: dict[str, tuple[str, str]]) -> list[tuple[str, tuple[str, str]]]:
        copies = await self._target.topics_where(found.__contains__) if found else {}

        def is_left(name: str) -> bool:
            state = state_of(copies[name].configs if name in copies else {})
            return state.is_mirrored or (self._source is not None and state is not TopicState.PROMOTED)

        return sorted((name, each) for name, each in found.items() if is_left(name))


def topics_of(groups: Collection[str], topics: Collection[str]) -> dict[str, tuple[str, str]]:
    """Return the topics that hold state for one of `groups`, each with its group and the consequence of losing it."""
    found = {}
    for name in topics:
        owner = name if name.endswith(_OF_STREAMS) else ""
        while owner := owner.rpartition("-")[0]:
            if owner in groups:
                found[name] = (
                    owner,
                    "the Kafka Streams application will lose the state or records stored in this topic",
                )
                break
    if any(name.startswith("_") and not name.startswith("__") for name in topics):
        # Imported lazily, because it loads the record readers.
        from kbroker.client.resending.receipts import topic_of

        cost = "`kbroker group resend` will offer to resend jobs that it has already sent"
        found |= {topic_of(each): (each, cost) for each in groups if topic_of(each) in topics}
    return found

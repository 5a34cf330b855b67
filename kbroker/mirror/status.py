"""The state of a move, read from both clusters. Needs no running mirror, and changes nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.client import admin
from kbroker.client.admin import Place
from kbroker.mirror.group_sync import FAILING, GroupReport, GroupSync
from kbroker.mirror.topic_sync import Survey, TopicSync
from kbroker.mirror.topics import NEW, Action
from kbroker.model import uuid_text
from kbroker.sizes import counted


class TopicReport(NamedTuple):
    """A topic as users see it."""

    topic: str
    state: str
    lag: int | None  # offsets that the copy lacks; None: unknown
    reason: str


class Report(NamedTuple):
    """The topics and groups of a move."""

    topics: list[TopicReport]
    groups: list[GroupReport]

    def problems(self) -> list[str]:
        """Return a line for each topic that is not copied, and for each group whose offsets cannot be."""
        lines = [
            f"the topic {each.topic} ({each.state}): {each.reason}" for each in self.topics if each.reason
        ]
        return lines + [
            f"the group {each.group}: {each.reason}" for each in self.groups if each.state == FAILING
        ]


async def status(topics: TopicSync, groups: GroupSync) -> Report:
    """Compare the selected topics, and the groups that read the following ones."""
    survey = await topics.survey()
    places = [place for each in survey.originals.values() if not each.problem for place in each.places]
    followed = [place for _, copy in survey.followed for place in copy.places]
    starts = await topics.source.call(admin.known_offsets, places, admin.EARLIEST)
    ends = await topics.source.call(admin.known_offsets, starts, admin.LATEST)
    copied = await topics.target.call(admin.known_offsets, followed, admin.LATEST)
    unknown = set(followed) - copied.keys()
    reached = {place: max(starts[place], copied.get(place, 0)) for place in ends if place not in unknown}
    return Report(
        [_report(survey, name, reached, ends) for name in survey.verdicts],
        await groups.compare({place: ends[place] for place in followed if place in ends}),
    )


def _report(
    survey: Survey, name: str, reached: Mapping[Place, int], ends: Mapping[Place, int]
) -> TopicReport:
    action, state, reason = survey.verdicts[name]
    original, lag = survey.originals.get(name), None
    if original is None or reason:
        return TopicReport(name, state, None, reason)
    if not all(place in reached for place in original.places):
        reason = original.problem or "a partition has no leader that answers"
    elif action is Action.FOLLOW or state == NEW:
        lag = sum(max(0, ends[place] - reached[place]) for place in original.places)
    elif (mark := survey.copies[name].mark).detail.isdecimal() and mark.topic_id == uuid_text(original.id):
        lag = max(0, sum(ends[place] for place in original.places) - int(mark.detail))
        reason = (
            f"the source has {counted(lag, 'offset')} beyond the promotion: does a producer still write there?"
            if lag
            else ""
        )
    return TopicReport(name, state, lag, reason)

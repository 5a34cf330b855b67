"""`Revocation`: takes partitions from the members of a group, and keeps them from all members until it ends.

Each protocol has a withholding of its own. If the group changes its protocol, the revocation starts again in the new
group.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kbroker.groups.classic.group import ClassicGroup, GroupState
from kbroker.groups.classic.withholding import ClassicWithholding
from kbroker.groups.consumer.group import ConsumerGroup
from kbroker.groups.consumer.withholding import ConsumerWithholding
from kbroker.groups.events import Withhold
from kbroker.groups.group import Group
from kbroker.groups.running_reset.checks import UNDECODABLE, why_intolerant, why_unsupported
from kbroker.groups.running_reset.members import holdings
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import RESET_RESPONSE_SECONDS

if TYPE_CHECKING:
    from kbroker.groups.group_shard import HostedGroup

_TIMEOUT_MS = RESET_RESPONSE_SECONDS * 1000


class CannotWithhold(Exception):
    """The partitions cannot be kept from the group's members. The message says why."""


class Revocation:
    """The withholding of one reset's partitions."""

    def __init__(
        self, hosted: HostedGroup, partitions: frozenset[PartitionKey], topic_ids: Mapping[str, bytes]
    ) -> None:
        self._hosted = hosted
        self._partitions = partitions
        self._topic_ids = topic_ids
        # The group that withholds the partitions, and its withholding if it is classic.
        self._group: Group | None = None
        self._classic: ClassicWithholding | None = None

    def advance(self) -> bool:
        """Take the next step after an event of the group, and return whether the members have released the partitions.

        Raises CannotWithhold.
        """
        group = self._hosted.group
        if not group.members:
            return True
        if group is not self._group:
            self._begin(group)
        if isinstance(group, ConsumerGroup):
            return group.has_released
        withholding = self._classic
        assert isinstance(group, ClassicGroup)
        assert withholding is not None
        if withholding.has_failed:
            raise CannotWithhold(UNDECODABLE)
        # Members that joined after the start may have brought another assignor.
        if group.protocol_name is not None and (reason := why_intolerant(group.protocol_name)):
            raise CannotWithhold(reason)
        if group.is_synced:
            withholding.note_announcement()
            self._hosted.handle(Withhold(withholding))
        subscriptions = ((each.member_id, each.metadata(group.protocol_name)) for each in group.each_member())
        return group.state is GroupState.COMPLETING and withholding.is_confirmed_by(subscriptions)

    @property
    def has_unsaved_changes(self) -> bool:
        """Whether changes of the group must reach the log before the new offsets do.

        This is never true for a classic group. It stores no change before its next assignment, which follows the offsets.
        """
        return not isinstance(self._hosted.group, ClassicGroup) and self._hosted.is_behind

    def end(self) -> None:
        """Let the group hand the partitions out again."""
        group, self._group = self._group, None
        if group is self._hosted.group and not self._hosted.gone:
            self._hosted.handle(Withhold(None))

    def _begin(self, group: Group) -> None:
        if reason := why_unsupported(group, holdings(group, self._hosted.shard.context.env.topics)):
            raise CannotWithhold(reason)
        self._group = group
        if isinstance(group, ClassicGroup):
            member_ids = (each.member_id for each in group.each_member())
            self._classic = ClassicWithholding(self._partitions, _TIMEOUT_MS, group.generation, member_ids)
            return self._hosted.handle(Withhold(self._classic))
        by_id: dict[bytes, set[int]] = {}
        for topic, at in self._partitions:
            by_id.setdefault(self._topic_ids[topic], set()).add(at)
        partitions = {topic_id: frozenset(some) for topic_id, some in by_id.items()}
        self._hosted.handle(Withhold(ConsumerWithholding(partitions, _TIMEOUT_MS)))

"""`OffsetWriter` writes a group's offsets at the target so that every mirror can later tell them from consumers' commits.

An offset and its entry in `written_offsets` belong to two different groups, so no request can write both. Any number of
mirrors may stall or be killed between the two requests. Each write is therefore `conditional` on what its mirror has
read, and a mirror whose write is rejected reads again.

Stages
------
1. Announce: add the new offsets to the entries, keeping all offsets that other mirrors have announced.
2. Write the group's offsets.
3. Confirm: remove the announced offsets that can no longer be written, because a consumer may later commit the same
   values. If another mirror has changed an entry in the meantime, add the written offset to that entry instead.

Invariants
----------
- An offset that a mirror has written is in its entry for as long as the target has it.
- No write replaces an offset that its mirror has not read, or reaches a promoted topic.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.client.admin import groups
from kbroker.client.admin.groups import Committed
from kbroker.errors import ErrorCode
from kbroker.mirror import conditional, notes, written_offsets
from kbroker.mirror.conditional import Changes, Outdated, Reading
from kbroker.mirror.group_facts import Offset
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.written_offsets import PREFIX, Written
from kbroker.model import PartitionKey
from kbroker.observe import logs

logger = logs.get_logger("mirror")

# The number of attempts to confirm a write while other mirrors conflict. If all fail, the next round records the offsets.
CONFIRMATIONS_MAX = 5


class AtTarget(NamedTuple):
    """A group's offsets in the target cluster, as a mirror has read them."""

    name: str
    is_share: bool
    offsets: Reading
    # The stored `Written` entries, which tell mirror-written offsets from consumers' commits, not yet decoded.
    entries: Reading


class OffsetWriter:
    """Writes group offsets for one mirror. The methods raise Outdated after a conflicting write, or SideError."""

    def __init__(self, target: Side) -> None:
        self._target = target
        self._denied: set[str] = set()  # groups for which this user may not store `Written` entries

    async def announce(self, group: AtTarget, entries: Mapping[PartitionKey, Written]) -> AtTarget:
        """Record the offsets that are about to be written, and return `group` with the updated entries."""
        stored = {tp: written_offsets.as_offset(each) for tp, each in entries.items()}
        await self._save(group.name, group.entries, stored)
        added = {tp: Committed(*each, -1) for tp, each in stored.items()}
        return group._replace(entries={**group.entries, **added})

    async def write(self, group: AtTarget, changes: Changes) -> None:
        """Commit `changes` for the group itself, if its offsets are unchanged since they were read."""
        await conditional.replace(self._target, group.name, group.offsets, changes, is_share=group.is_share)

    async def confirm(self, group: AtTarget, changes: Changes) -> None:
        """Record in the group's `written_offsets` entries that `changes` have been written."""
        read, entries = group.entries, written_offsets.decoded(group.entries)
        wanted: dict[PartitionKey, Offset | None] = {
            tp: None if each is None else written_offsets.as_offset(entries[tp].confirmed())
            for tp, each in changes.items()
            if tp in entries
        }
        for _ in range(CONFIRMATIONS_MAX):
            try:
                return await self._save(group.name, read, wanted)
            except Outdated:
                read = await self._target.call(groups.committed, PREFIX + group.name)
            present = await self._target.call(groups.committed, group.name)
            others = written_offsets.decoded(read)
            wanted = {
                tp: written_offsets.as_offset(others.get(tp, entries[tp]).beside(each.offset))
                for tp, each in changes.items()
                if each is not None
                and tp in present
                and present[tp].offset == each.offset
                and not (tp in others and others[tp].replaced == each.offset)
            }

    async def _save(self, group: str, read: Reading, entries: Changes) -> None:
        """Store a group's `written_offsets` entries.

        If the user is not authorized, warn once and continue, because the offsets can be copied without the entries. The
        group's offsets then only move forward, and do not follow a reset in the source cluster.
        """
        if group in self._denied:
            return
        try:
            await conditional.replace(self._target, PREFIX + group, read, entries)
        except SideError as error:
            if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED or None in entries.values():
                raise
            self._denied.add(group)
            cure = f"allow READ and DELETE on the target's groups with the prefix {notes.GROUP}, and restart"
            logger.warning("group cannot follow resets at the source", group=group, cure=cure)

"""The offsets that mirrors have written for a group, stored at the target as the offsets of a second group.

A committed offset does not say who has committed it, and its metadata belongs to the application. So the mirror keeps
its own record under `kbroker-mirror.GROUP`. That record outlasts a restart, is shared by two mirrors, and is deleted
with its topic.

Invariant: an entry is stored before the offset that it describes, and also names the offset that is replaced. So a
mirror that is killed between the two commits still recognises either.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

import msgspec

from kbroker.client import groups
from kbroker.client.admin import Place
from kbroker.mirror import notes
from kbroker.mirror.side import Side, SideError, in_portions
from kbroker.observe import logs

logger = logs.get_logger("mirror")

PREFIX = f"{notes.GROUP}."


class Written(msgspec.Struct, frozen=True):
    """One partition's entry, stored as JSON."""

    offset: int
    replaced: int  # the mirror's former offset, which the target may still have; else `offset`
    changed_ms: int  # when the source was first seen with this offset
    read_ms: int  # when it was last seen with it
    is_capped: bool  # the source's offset was beyond the copy's end


def is_reserved(group: str) -> bool:
    """Tell whether a group holds the state of a mirror."""
    return group == notes.GROUP or group.startswith(PREFIX)


async def load(target: Side, group: str) -> dict[Place, Written]:
    """Return the entries of a group."""
    entries = {}
    for place, each in (await target.call(groups.committed, PREFIX + group)).items():
        with suppress(msgspec.DecodeError):  # a tool has reset the offset
            entries[place] = msgspec.json.decode(each.metadata, type=Written)
    return entries


async def save(target: Side, group: str, entries: Mapping[Place, Written]) -> None:
    """Store these entries of a group."""
    await notes.commit(
        target, PREFIX + group, {place: (each.offset, each) for place, each in entries.items()}
    )


async def delete(target: Side, group: str, places: Collection[Place]) -> None:
    """Delete a group's entries for these partitions."""
    await notes.delete_offsets(target, PREFIX + group, places)


async def delete_all(target: Side, topics: Collection[str]) -> None:
    """Delete the notes and all groups' entries for promoted topics, since they would look like a growing lag.

    A failure is only logged: they also expire.
    """

    async def delete_of(group: str) -> None:
        found = await target.call(groups.committed, group)
        gone = [place for place in found if place[0] in topics]
        await notes.delete_offsets(target, group, gone)
        # An entry that a mirror writes meanwhile is written again in its next round. A lost note could stop a copy.
        if len(gone) == len(found) and group != notes.GROUP:
            with suppress(SideError):  # another mirror was quicker, and an empty group expires anyway
                await target.call(groups.delete_group, group)

    try:
        listed = await target.call(groups.list_groups)
        await in_portions(delete_of, [each.group_id for each in listed if is_reserved(each.group_id)])
    except SideError as error:
        logger.warning("the mirror's groups stay until they expire", prefix=notes.GROUP, error=str(error))

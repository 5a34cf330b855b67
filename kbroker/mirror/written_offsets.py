"""The offsets that mirrors have written for a group, stored at the target as the offsets of a second group.

A committed offset does not say who has committed it, and its metadata belongs to the application. So the mirror keeps
its own record under `kbroker-mirror.GROUP`. That record outlasts a restart, is shared by two mirrors, and is deleted
with its topic.

An entry is stored before the offset that it describes is written. So the entry also lists the offset that is being
replaced, and the offsets that other mirrors are about to write. `offset_writer` explains the order of the writes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from kbroker.client.admin import groups
from kbroker.client.admin.groups import Committed
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import is_mirror_group
from kbroker.mirror import notes
from kbroker.mirror.group_facts import Offset
from kbroker.mirror.side import Side, SideError
from kbroker.model import PartitionKey
from kbroker.observe import logs

logger = logs.get_logger("mirror")

PREFIX = f"{notes.GROUP}."
# The maximum length of `Written.others`, which lists offsets that mirrors are about to commit. If a stalled mirror
# commits an offset that has been dropped from this list, the group is reported as `ahead`.
ANNOUNCED_MAX = 8


class Written(msgspec.Struct, frozen=True, omit_defaults=True):
    """The offset that a mirror has committed, or is about to commit, for a group in one partition. Stored as JSON.

    Entries that were stored before version 0.19 have only the fields without a default.
    """

    offset: int
    # The previous mirror-written offset, which the target may still have. It equals `offset` if there is none.
    replaced: int
    # When a mirror first read this offset in the source cluster.
    changed_ms: int
    # When a mirror last read this offset in the source cluster.
    read_ms: int
    # Whether `offset` was capped at the copy's end offset, because the group's source offset was beyond it.
    is_capped: bool
    # True in every new entry. Without it, a mirror of version 0.24 that runs at the same time would keep `offset` listed
    # after it can no longer be committed.
    is_conditional: bool = False
    # Offsets from earlier entries, which other mirrors may have committed or may still commit conditionally.
    others: tuple[int, ...] = ()
    # Further offsets like `others`, which only entries that were stored before version 0.25 have.
    unconditional: tuple[int, ...] = ()

    def after(self, former: Written | None, present: int | None) -> Written:
        """Return this entry, extended with the offsets that the writer of the overwritten `former` entry may still commit.

        `present` is the group's current offset in the target cluster. If it equals `former.offset`, that commit has
        already arrived, so the offset is not carried over.
        """
        if former is None:
            return self
        others = former.unconditional + former.others
        if present != former.offset:
            others += (former.replaced, former.offset)
        kept = dict.fromkeys(each for each in others if each not in (present, self.offset))
        return replace(self, others=tuple(kept)[-ANNOUNCED_MAX:])

    def confirmed(self) -> Written:
        """Return the entry to store after `offset` is written.

        The offsets in `others` are dropped, since their conditional commits will now fail.
        """
        return replace(self, replaced=self.offset, others=())

    def beside(self, present: int) -> Written:
        """Return this entry, which another mirror stored, updated with the offset `present` that this mirror wrote."""
        return replace(self, replaced=present)


def as_offset(entry: Written) -> Offset:
    """Encode an entry as the offset and metadata that are committed for the reserved group."""
    return Offset(entry.offset, msgspec.json.encode(entry).decode())


def decoded(stored: Mapping[PartitionKey, Committed]) -> dict[PartitionKey, Written]:
    """Decode the `Written` entries from a reserved group's committed offsets."""
    entries = {}
    for tp, each in stored.items():
        with suppress(msgspec.DecodeError):  # an offset reset has overwritten the metadata
            entries[tp] = msgspec.json.decode(each.metadata, type=Written)
    return entries


async def load(target: Side, group: str) -> dict[PartitionKey, Written]:
    """Return the `Written` entries of a group by partition, which list the offsets that mirrors have committed for it."""
    return decoded(await target.call(groups.committed, PREFIX + group))


async def delete_all(target: Side, topics: Collection[str]) -> None:
    """Delete the offsets of the mirror's reserved groups in these promoted topics, which would look like a growing lag.

    An emptied reserved group is deleted only if no mirrored topic remains, because a mirror could be storing an entry for
    such a topic. Otherwise, the group is left to expire. A failure is only logged, because the offsets expire too.
    """

    async def delete_of(group: str) -> None:
        found = await target.call(groups.committed, group)
        gone = [tp for tp in found if tp[0] in topics]
        await notes.delete_offsets(target, group, gone)
        if len(gone) == len(found) and group != notes.GROUP and not has_copies:
            with suppress(SideError):  # another command may have deleted the group first
                await target.call(groups.delete_group, group)

    try:
        reserved = [
            each.group_id for each in await target.call(groups.list_groups) if is_mirror_group(each.group_id)
        ]
        has_copies = bool(set(reserved) - {notes.GROUP}) and await _has_copies_but(target, topics)
        await in_portions(delete_of, reserved)
    except SideError as error:
        logger.warning("the mirror's groups stay until they expire", prefix=notes.GROUP, error=str(error))


async def _has_copies_but(target: Side, topics: Collection[str]) -> bool:
    others = await target.topics_where(lambda name: name not in topics)
    return any(each.is_copy for each in others.values())

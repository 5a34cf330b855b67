"""Stores each mirrored partition's copy progress in the target cluster, as a reserved group's offset metadata."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from uuid import UUID

import msgspec

from kbroker.client.admin import groups
from kbroker.config.topic_state import MIRROR_OWN_GROUP
from kbroker.errors import ErrorCode, KafkaError
from kbroker.mirror.reports import Freshness
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.topics import Topic
from kbroker.model import PartitionKey

GROUP = MIRROR_OWN_GROUP
# The maximum number of offsets in one commit, because a commit becomes one batch of at most 1 MB.
NOTES_PER_REQUEST = 1000


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The copy progress of one partition, stored as JSON. Versions before 0.14 wrote only the fields without a default."""

    copy_id: UUID
    # The copy's end offset when the note was written.
    end: int
    # When the copy was last caught up with its source, or was empty.
    caught_up_ms: int
    # The source's leader epoch of the newest batch.
    epoch: int
    # When the last successful fetch was sent to the source.
    fetched_ms: int = 0
    # Records below this offset must be checked against the source again (see `rereading`).
    doubt_end: int = 0
    address: str = ""  # the source's bootstrap address
    problem: str = ""  # why the topic is not being copied (set only in partition 0)


async def load(target: Side, copies: Iterable[Topic], index: int | None = None) -> dict[PartitionKey, Note]:
    """Return the stored copy progress of all partitions of `copies`, or only of partition `index`.

    Progress that belongs to an earlier topic with the same name is ignored.
    """
    ids = {tp: each.id for each in copies for tp in (each.tps if index is None else [(each.name, index)])}
    found = {}
    for tp, each in (await target.call(groups.committed, GROUP, ids) if ids else {}).items():
        with suppress(msgspec.DecodeError):  # an offset reset has overwritten the metadata
            found[tp] = msgspec.json.decode(each.metadata, type=Note)
    return {tp: note for tp, note in found.items() if note.copy_id == ids[tp]}


async def load_if_allowed(target: Side, copies: Iterable[Topic]) -> dict[PartitionKey, Note]:
    """Return the stored copy progress of `copies`, or an empty dict if the user is not authorized to read it."""
    try:
        return await load(target, copies)
    except SideError as error:
        if not error.is_refusal:
            raise
        return {}


def freshness(copy: Topic, notes: Mapping[PartitionKey, Note]) -> Freshness:
    """Return when the copy's slowest partition was last caught up, and when any partition was last fetched."""
    found = [notes[tp] for tp in copy.tps if tp in notes]
    return Freshness(
        min(each.caught_up_ms for each in found) if len(found) == copy.partitions else 0,
        max((each.fetched_ms for each in found), default=0),
    )


async def save(target: Side, notes: Mapping[PartitionKey, Note]) -> None:
    tps = list(notes)
    for at in range(0, len(tps), NOTES_PER_REQUEST):
        some = tps[at : at + NOTES_PER_REQUEST]
        texts = {each: msgspec.json.encode(notes[each]).decode() for each in some}
        await target.call(groups.commit, GROUP, {each: notes[each].end for each in some}, metadata=texts)


async def save_problems(
    target: Side, copies: Mapping[str, Topic], problems: Mapping[str, str], address: str
) -> None:
    """Store why these topics are not being copied, so that commands without access to the source cluster can report it.

    `address` is the source cluster's bootstrap address. The problem is cleared when the copy progress is stored after the
    next successful fetch.
    """
    stored, changed = await load(target, [copies[name] for name in problems], 0), {}
    for name, problem in problems.items():
        note = stored.get((name, 0), Note(copies[name].id, 0, 0, -1))
        # Do not change a `Note` with a different source address, because the topic may be mirrored from another cluster.
        if note.problem != problem and note.address in ("", address):
            changed[name, 0] = msgspec.structs.replace(note, problem=problem)
    await save(target, changed)


async def delete(target: Side, copies: Iterable[Topic]) -> None:
    """Delete the stored copy progress of these topics, but not that of a newer topic with the same name.

    If the user is not authorized, the progress is left to expire.
    """
    try:
        await delete_offsets(target, GROUP, await load(target, copies))
    except SideError as error:
        if not error.is_refusal:
            raise


async def delete_offsets(target: Side, group: str, tps: Collection[PartitionKey]) -> None:
    """Delete a group's offsets in these partitions. Missing offsets and a missing group are ignored."""
    listed, errors = list(tps), list[KafkaError | None]()
    try:
        for at in range(0, len(listed), NOTES_PER_REQUEST):
            errors += (
                await target.call(groups.delete_offsets, group, listed[at : at + NOTES_PER_REQUEST])
            ).values()
    except SideError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
    for each in filter(None, errors):
        raise SideError(target.name, each)

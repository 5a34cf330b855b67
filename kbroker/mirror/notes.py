"""The facts about a partition's copy that its log does not hold. They are the metadata of a reserved group's offsets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from uuid import UUID

import msgspec

from kbroker.client import groups
from kbroker.client.admin import Place
from kbroker.mirror.side import Side, SideError

GROUP = "kbroker-mirror"
# Offsets in one commit, which becomes one batch of at most 1 MB.
NOTES_PER_REQUEST = 1000


class Note(msgspec.Struct, frozen=True):
    """One partition's note, stored as JSON."""

    copy_id: UUID
    end: int  # of the copy when the note was made
    caught_up_ms: int  # when the copy last had all of its source, or was empty
    epoch: int  # the source's leader epoch of the newest batch


async def load(target: Side, place: Place, copy_id: UUID) -> Note | None:
    """Return a partition's note; None if it has expired, or is of an earlier copy."""
    found = await target.call(groups.committed, GROUP, [place])
    try:
        note = msgspec.json.decode(found[place].metadata, type=Note)
    except (KeyError, msgspec.DecodeError):
        return None
    return note if note.copy_id == copy_id else None


async def save(target: Side, notes: Mapping[Place, Note]) -> None:
    """Store these notes."""
    places = list(notes)
    for at in range(0, len(places), NOTES_PER_REQUEST):
        texts = {
            each: msgspec.json.encode(notes[each]).decode() for each in places[at : at + NOTES_PER_REQUEST]
        }
        await target.call(groups.commit, GROUP, {each: notes[each].end for each in texts}, metadata=texts)


async def delete(target: Side, places: Sequence[Place]) -> None:
    """Delete the notes of promoted topics, which would look like a growing lag. Without that right they expire."""
    with suppress(SideError):
        for at in range(0, len(places), NOTES_PER_REQUEST):
            await target.call(groups.delete_offsets, GROUP, places[at : at + NOTES_PER_REQUEST])

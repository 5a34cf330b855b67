"""Record the changes that a handler makes outside the metadata log, for the list of changes and the audit log."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from kbroker.cluster.changes.entries import Entry, Value
from kbroker.config.topic_state import is_mirror_group, state_of
from kbroker.cooperative import Work, slices
from kbroker.protocol.messages.changes import Action, Kind, Subject
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import client_of
from kbroker.server.services import Services

# A topic and a partition, with a group's old and new offset there. A negative offset means that there is none.
OffsetMove = tuple[str, int, int, int]


def note(services: Services, call: Call, entry: Entry) -> None:
    """Record a change that the request has made."""
    call.keep_for_audit([entry])
    if services.cluster.state.parts.changes.is_recording:
        if entry.action == Action.RESET_OFFSETS:
            entry = replace(entry, connection=call.connection_number(services.notes.new_connection_number))
        services.notes.add(client_of(call), entry)


def note_values(
    services: Services, call: Call, subject: Subject, name: str, action: Action, values: Iterable[Value]
) -> None:
    """Record those of `values` that have changed, if there are any."""
    if changed := [each for each in values if each[3] != each[4]]:
        note(services, call, Entry(subject, name, action, changed))


def offset_values(moves: Iterable[OffsetMove], kind: Kind = Kind.OFFSET) -> list[Value]:
    """Return the values of an entry about a group's offsets."""
    return [
        (kind, topic, at, old if old >= 0 else None, new if new >= 0 else None)
        for topic, at, old, new in moves
    ]


def note_reset(services: Services, call: Call, group: str, moves: Iterable[OffsetMove]) -> None:
    """Record that a client has set the committed offsets of a group."""
    note_values(services, call, Subject.GROUP, group, Action.RESET_OFFSETS, offset_values(moves))


def note_deleted_offsets(services: Services, call: Call, group: str, values: list[Value]) -> None:
    """Record that a client has deleted offsets of a group, unless the group is one in which a mirror keeps its state."""
    if not is_mirror_group(group):
        note_values(services, call, Subject.GROUP, group, Action.DELETE_OFFSETS, values)


def note_deleted_group(services: Services, call: Call, group: str, values: list[Value]) -> None:
    """Record that a client has deleted a group that had these offsets."""
    note(services, call, Entry(Subject.GROUP, group, Action.DELETE, values))


def noting_commit(
    services: Services, call: Call, group: str, moves: list[OffsetMove], *, had_members: bool
) -> Work[None]:
    """Record a commit that counts as a reset.

    A group that never had members gets such commits only from kbroker's own tools, of which a mirror is not recorded.
    """
    if not had_members and is_mirror_group(group):
        return
    state = services.cluster.state
    values: list[Value] = []
    for some in slices(moves):
        topics = () if had_members else {each[0] for each in some}
        copies = {name for name in topics if state_of(state.topic_config(name)).is_mirrored}
        values += offset_values(each for each in some if each[0] not in copies)
        yield len(some)
    note_values(services, call, Subject.GROUP, group, Action.RESET_OFFSETS, values)

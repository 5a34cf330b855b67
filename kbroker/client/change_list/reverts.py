"""Decides what reverts each entry of the change list: its old values, or a restore from the trash.

An entry tells only what was true at its time. So `reverts_of` also reads the trash, which may no longer have a deletion,
and the rest of the list, because a command would overwrite any later change of the same value.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from copy import copy
from typing import NamedTuple
from uuid import UUID

from kbroker.client.change_list.entries import describe_changes, request_for
from kbroker.client.change_list.revert_commands import Revert, can_be_passed, old_values
from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.preview import deletions
from kbroker.client.preview.consequences import try_lookup
from kbroker.client.trash.deletions import restore_command
from kbroker.client.trash.entries import Entry, restorable
from kbroker.client.trash.offsets import DeletedGroup, deleted_groups
from kbroker.protocol.messages.changes import Action, ChangeEntry, Kind, Subject
from kbroker.security.acl_messages import acl_of

# The topic configs whose change can delete records.
_OF_RETENTION = ("retention.ms", "retention.bytes", "cleanup.policy")
# The trash and the change list each take their own time of a group's deletion.
_SAME_DELETION_MS = 60_000


class Kept(NamedTuple):
    """The deleted records and groups in the trash. None means that the brokers did not say."""

    records: dict[str, Entry] | None  # by the name of the existing topic
    groups: list[DeletedGroup] | None


async def reverts_of(
    cluster: Cluster,
    entries: Sequence[ChangeEntry],
    commands: ClusterCommands,
    *,
    topic: str | None = None,
    together: bool = False,
) -> list[Revert]:
    """Return the revert of each entry. With `together`, the entries are reverted in one go, newest first.

    `topic` is the topic by which the entries were selected. A group's offsets in other topics are then not reverted.
    """
    kept = await _kept(cluster, entries)
    narrowed = [_narrowed(each, topic) for each in entries]
    entries = [entry for entry, _ in narrowed]
    reverts = [revert_of(each, kept, commands) for each in entries]
    for revert, (_, notes) in zip(reverts, narrowed, strict=True):
        if revert.commands:
            revert.notes += notes
    if any(each.commands for each in reverts):
        undone = {
            each.number for each, revert in zip(entries, reverts, strict=True) if together and revert.commands
        }
        everything = (await describe_changes(cluster, request_for())).entries
        _note_later_changes(entries, reverts, [each for each in everything if each.number not in undone])
    return reverts


def _narrowed(entry: ChangeEntry, topic: str | None) -> tuple[ChangeEntry, list[str]]:
    """Return an entry without its offsets in other topics, and a note about them. A deleted group comes back whole."""
    others = ", ".join(sorted(set(_topics_in(entry)) - {topic}))
    if topic is None or not others:
        return entry, []
    if entry.action == Action.DELETE:
        return entry, [f"this brings back the whole group, including its offsets in {others}"]
    narrow = copy(entry)
    narrow.values = [each for each in entry.values if each.name == topic]
    return narrow, [
        f"this reverts only the offsets in {topic}. To revert those in {others} too, select the change without a topic"
    ]


async def _kept(cluster: Cluster, entries: Sequence[ChangeEntry]) -> Kept:
    records: list[Entry] | None = []
    groups: list[DeletedGroup] | None = []
    if any(map(_may_delete_records, entries)):
        records = await try_lookup(cluster, restorable(cluster), deletions.LOOKUP_SECONDS)
    if any(_is(each, Subject.GROUP, Action.DELETE) for each in entries):
        groups = await try_lookup(cluster, deleted_groups(cluster), deletions.LOOKUP_SECONDS)
    return Kept(
        None if records is None else {each.name: each for each in records if not each.is_deleted}, groups
    )


def _is(entry: ChangeEntry, subject: Subject, *actions: Action) -> bool:
    return entry.resource_type == subject and entry.action in actions


def _may_delete_records(entry: ChangeEntry) -> bool:
    return _is(entry, Subject.TOPIC, Action.DELETE_RECORDS) or (
        _is(entry, Subject.TOPIC, Action.ALTER) and any(each.name in _OF_RETENTION for each in entry.values)
    )


def revert_of(entry: ChangeEntry, kept: Kept, commands: ClusterCommands) -> Revert:
    """Return what reverts one entry, without regard to later changes."""
    name = entry.resource_name
    if _is(entry, Subject.TOPIC, Action.DELETE):
        if entry.is_in_trash:
            return Revert([restore_command(commands, name, topic_id=UUID(bytes=entry.topic_id))])
        return Revert(notes=["the trash does not have this topic. Restore it from a backup, if you have one"])
    if _is(entry, Subject.TOPIC, Action.DELETE_RECORDS):
        return _deleted_records(entry, kept, commands)
    if _is(entry, Subject.USER, Action.ALTER, Action.DELETE):
        return Revert(notes=["passwords are not recorded, so the user needs a new one"])
    if _is(entry, Subject.GROUP, Action.DELETE) and (group := _deleted_group(entry, kept.groups or ())):
        return Revert([restore_command(commands, name, topic_id=group.id, options=["--group"])])
    revert = old_values(entry, commands)
    if _may_delete_records(entry) and (found := (kept.records or {}).get(name)):
        line = restore_command(commands, name, topic_id=found.id)
        revert.notes.append(
            f"the trash has records that this topic deleted early. To get a copy of them, run: {line}"
        )
    return revert


def _deleted_records(entry: ChangeEntry, kept: Kept, commands: ClusterCommands) -> Revert:
    listing = commands.line("trash list")
    if kept.records is None:
        return Revert(
            notes=[f"the brokers did not say whether the trash has these records. Check with: {listing}"]
        )
    found = kept.records.get(entry.resource_name)
    firsts = dict(enumerate(each.first for each in found.parts)) if found else {}
    cuts = [(firsts.get(each.partition), int(each.old or 0), int(each.new or 0)) for each in entry.values]
    if found is None or not any(first is not None and first < end for first, _, end in cuts):
        return Revert(
            notes=["the trash does not have these records. Restore them from a backup, if you have one"]
        )
    is_complete = all(first is not None and first <= start for first, start, _ in cuts)
    return Revert(
        [restore_command(commands, found.name, topic_id=found.id)],
        [f"{'the' if is_complete else 'only some of the'} records come back, in a copy of the topic"],
    )


def _deleted_group(entry: ChangeEntry, groups: Sequence[DeletedGroup]) -> DeletedGroup | None:
    """Return the trash's entry of this very deletion, which has the same offsets and almost the same time."""
    offsets = {(each.name, each.partition, each.old) for each in entry.values if each.kind == Kind.OFFSET}
    same = [
        group
        for group in groups
        if group.name == entry.resource_name
        and abs(group.deleted_ms - entry.time_ms) < _SAME_DELETION_MS
        and offsets
        <= {(of.name, row.partition, str(row.offset)) for of in group.topics for row in of.partitions}
    ]
    return same[0] if same and offsets and can_be_passed(entry) else None


def _note_later_changes(
    entries: Sequence[ChangeEntry], reverts: Sequence[Revert], others: Sequence[ChangeEntry]
) -> None:
    """Add a note to each revert that would overwrite one of `others`, or whose topic has been deleted or replaced."""
    last_of_value: dict[Hashable, int] = {}
    last_of_topic: dict[str, ChangeEntry] = {}
    for other in reversed(others):
        last_of_value |= dict.fromkeys(_values_in(other), other.number)
        if _is(other, Subject.TOPIC, Action.CREATE, Action.DELETE, Action.RESTORE):
            last_of_topic[other.resource_name] = other
    for entry, revert in zip(entries, reverts, strict=True):
        if not revert.commands:
            continue
        topics = [last_of_topic[name] for name in _topics_in(entry) if name in last_of_topic]
        if later := [each for each in topics if each.number > entry.number]:
            verb = {Action.CREATE: "created", Action.DELETE: "deleted"}.get(
                Action(later[0].action), "restored"
            )
            revert.notes.append(
                f"the topic {later[0].resource_name} was {verb} later, by change {later[0].number}"
            )
        elif (
            last := max((last_of_value.get(each, 0) for each in _values_in(entry)), default=0)
        ) > entry.number:
            revert.notes.append(f"change {last} has changed this again, and the revert would overwrite that")


def _values_in(entry: ChangeEntry) -> Iterator[Hashable]:
    """Yield a key for each value that the entry has set."""
    yield from map(acl_of, entry.acls)
    for each in entry.values:
        if each.kind != Kind.LOG_START:  # a copy of deleted records overwrites nothing
            yield entry.resource_type, entry.resource_name, each.kind, each.name, each.partition


def _topics_in(entry: ChangeEntry) -> list[str]:
    if entry.resource_type == Subject.TOPIC:
        return [entry.resource_name]
    return [each.name for each in entry.values if each.kind in (Kind.OFFSET, Kind.SHARE_OFFSET)]

"""Chooses the entry that a restore means, and recognizes a topic into which that entry has already been restored."""

from __future__ import annotations

from contextlib import aclosing, suppress
from uuid import UUID

from kbroker.cli.common import Failure
from kbroker.cli.restore import target as targets
from kbroker.client.admin.backups import backup_url
from kbroker.client.cluster import Cluster
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.trash.deletions import outlooks, restore_command
from kbroker.client.trash.entries import Entry, Part
from kbroker.client.trash.reading import Piece, SourceFailed, TrashReader
from kbroker.cluster.names import restored_name
from kbroker.config.topic_state import REPLACED, RESTORE_SOURCE, trashed_id
from kbroker.model import uuid_text
from kbroker.protocol.records import split_batches
from kbroker.text.sizes import counted
from kbroker.text.times import time_text

# The most partitions whose records are compared. Retention or compaction may have removed the batch from some of them.
SPOT_CHECKS_MAX = 8


def default_name(entry: Entry) -> str:
    """Return the name under which an entry is restored without --as."""
    return entry.name if entry.is_deleted else restored_name(entry.name)


def was_replaced(entry: Entry) -> bool:
    """Return whether a restore has deleted this topic, because the topic was empty or after it saved the records."""
    return entry.is_deleted and (entry.configs or {}).get(RESTORE_SOURCE) == REPLACED


async def chosen(
    cluster: Cluster, topic: str, entries: list[Entry], entry_id: UUID | None, target: str | None
) -> Entry:
    """Return the entry to restore. Raises Failure unless exactly one entry is meant.

    Without `entry_id`, an unfinished restore into the target comes first. Empty and replaced topics come last.
    """
    entries = [each for each in entries if each.is_deleted or each.is_restorable]
    meant = [each for each in entries if entry_id in (None, each.id)]
    if len(meant) > 1:
        names = dict.fromkeys(target or default_name(each) for each in meant)
        found = [await targets.find_if_visible(cluster, name) for name in names]
        resumed = {trashed_id(each.mark) for each in found if each is not None}
        own = [each for each in meant if not was_replaced(each)] or meant
        meant = (
            [each for each in meant if each.id in resumed]
            or [each for each in own if each.offsets or each.incomplete]
            or own[:1]
        )
    # A newer topic whose copies are gone stays, so that an older topic is never silently restored in its place.
    while meant and not meant[-1].is_restorable:
        meant.pop()
    if not meant:
        raise await _nothing_kept(cluster, topic, entry_id)
    if len(meant) == 1:
        return meant[0]
    lines = [f"the trash has several entries of {topic}. Choose one (the newest is listed first):"]
    for each in meant:
        what = f"the topic with {counted(each.offsets, 'offset')}" if each.is_deleted else "records"
        what = what if each.is_restorable else "a topic without any copy"
        lines.append(f"  {what}, deleted at {time_text(each.deleted_ms)}:")
        options = ("--as", target) if target else ()
        lines.append(f"    {restore_command(cluster.commands, topic, topic_id=each.id, options=options)}")
    raise Failure("\n".join(lines))


async def _nothing_kept(cluster: Cluster, topic: str, entry_id: UUID | None) -> Failure:
    which = "" if entry_id is None else f" with the id {uuid_text(entry_id)}"
    if (existing := (await outlooks(cluster, [topic])).get(topic)) and existing.why_final:
        why = f", because {existing.why_final}."
    else:
        why = (
            ". The entry may have expired or been purged, or the disks were too full to keep it. The trash never keeps "
            "tiered topics, internal topics, unfinished restores, mirror topics that were not promoted, or the records "
            "that compaction and ordinary retention remove."
        )
    advice = f" Check the name with `{cluster.commands.line('trash list')}`"
    if url := await backup_url(cluster):
        command = cluster.commands.line("backup restore", url, options=("--topic", topic, "--offsets"))
        advice += f". To restore a deleted topic from the backup, run `{command}`"
    return Failure(f"the trash has nothing of {topic}{which}{why}{advice}")


async def is_restored(cluster: Cluster, entry: Entry, there: TopicWriter | None) -> bool:
    """Return whether the existing topic `there` is the result of an earlier, finished restore of `entry`.

    Every partition must have reached the end of its deleted offsets. As a spot check, the last deleted batch of one
    partition must match. A copy of an existing topic may be from an earlier day, so its first batch must match too.
    """
    if there is None or there.mark or there.id == entry.id or there.partitions < len(entry.parts):
        return False
    ends = [each.end if entry.is_deleted else each.log_start for each in entry.parts]
    if any(found < end for found, end in zip(await targets.ends_of(cluster, there), ends, strict=False)):
        return False
    reader = TrashReader(cluster, entry.id)

    async def matches(at: int, part: Part, offset: int) -> bool:
        with suppress(SourceFailed):
            async with aclosing(reader.pieces(at, part, offset)) as pieces:
                piece = await anext(pieces, None)
            if isinstance(piece, Piece) and piece.records:
                return await targets.has_batch(cluster, there, at, split_batches(piece.records)[0])
        return False

    filled = [(at, part) for at, part in enumerate(entry.parts) if part.first < ends[at]]
    for at, part in filled[:SPOT_CHECKS_MAX]:
        if await matches(at, part, ends[at] - 1) and (
            entry.is_deleted or await matches(at, part, part.first)
        ):
            return True
    return False

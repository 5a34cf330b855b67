"""The steps of `kbroker trash purge`, and its output."""

from __future__ import annotations

from uuid import UUID

from kbroker.cli.common import Failure, Session
from kbroker.client.errors import naming_denial
from kbroker.client.monitoring.health import some
from kbroker.client.trash import purging
from kbroker.client.trash.entries import Entry, trash_of
from kbroker.model import uuid_text


async def run(session: Session, names: list[str], entry_id: UUID | None) -> None:
    """Purge all entries of these names, or only the entry `entry_id`, and print what remains.

    Entries without a known copy are purged too, because a broker that is not running may have one.
    """
    async with session.cluster() as cluster:
        by_name = (await trash_of(cluster, names)).entries
        found = [each for name in names for each in by_name[name] if entry_id in (None, each.id)]
        if unknown := sorted(set(names) - {each.name for each in found}):
            which = "" if entry_id is None else f" with the id {uuid_text(entry_id)}"
            raise Failure(
                f"the trash has nothing of {some(unknown)}{which}, or you are not authorized to describe that "
                f"topic. Nothing was purged. List the trash with `{session.commands.line('trash list')}`"
            )
        for entry in found:
            _require_starts(entry)
        session.confirm(f"permanently remove {some(list(map(_in_words, found)))} from the trash?")
        errors = await purging.purge(cluster, {each.id: _starts(each) for each in found})
        purged = [each for each in found if errors[each.id] is None]
        if purged:
            remains = await purging.remains(
                cluster,
                has_records=any(any(_starts(each)) for each in purged),
                absent=sorted({node for each in purged for node in each.absent}),
            )
            entries = [
                {
                    "topic": each.name,
                    "kind": "topic" if each.is_deleted else "records",
                    "id": uuid_text(each.id),
                }
                for each in purged
            ]
            lines = [f"purged {_in_words(each)}" for each in purged]
            session.done(lines + remains, {"purged": entries, "remains": remains})
    for entry in found:
        if (error := errors[entry.id]) is not None:
            raise naming_denial(error, entry.name)


def _starts(entry: Entry) -> list[int]:
    return [] if entry.is_deleted else [each.log_start for each in entry.parts]


def _require_starts(entry: Entry) -> None:
    """Raise Failure unless an existing topic's log start offsets are known. A lower offset would purge too little."""
    for at, part in enumerate(() if entry.is_deleted else entry.parts):
        if not part.has_end:
            raise Failure(
                f"no in-sync replica of {entry.name}-{at} is running, so its deleted records cannot be purged. "
                "Nothing was purged. Start the partition's brokers, and run the command again"
            )


def _in_words(entry: Entry) -> str:
    if entry.is_deleted:
        return f"the deleted topic {entry.name} ({uuid_text(entry.id)})"
    return f"the deleted records of {entry.name}"

"""The steps of `kbroker trash restore --group` and `purge --group` for deleted groups.

A restore commits the saved offsets as any client would, so the group's ACLs apply. It commits an offset only to the very
topic that it was committed to, because the same offset means another record in a new topic of the same name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, NamedTuple
from uuid import UUID

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure, Session
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import groups, share_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.monitoring.health import some
from kbroker.client.progress.resets import obstacle_to_reset
from kbroker.client.tasks import in_portions
from kbroker.client.trash.offsets import DeletedGroup, deleted_groups, purge_groups
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey, uuid_text
from kbroker.protocol.messages.trash_offsets import SavedPartitionOffset
from kbroker.protocol.wire import ZERO_UUID
from kbroker.text.sizes import counted
from kbroker.text.times import time_text

LISTED_MAX = 10  # the partitions that a message lists for one group. The JSON result has them all.


class _Plan(NamedTuple):
    """A deleted group's offsets, divided by whether their topic still exists."""

    valid: dict[PartitionKey, SavedPartitionOffset]
    recreated: dict[PartitionKey, int]
    deleted: dict[PartitionKey, int]


async def _entries(cluster: Cluster, names: list[str]) -> dict[str, list[DeletedGroup]]:
    found = defaultdict(list)
    for each in await deleted_groups(cluster, names):
        found[each.name].append(each)
    return found


def _nothing_kept(session: Session, names: Iterable[str], entry_id: UUID | None) -> Failure:
    which = "" if entry_id is None else f" with the id {uuid_text(entry_id)}"
    return Failure(
        f"the trash has no deleted group {printable(some(sorted(names)))}{which}, or you are not authorized to "
        f"describe that group. List the trash with `{session.commands.line('trash list')}`"
    )


async def restore(
    session: Session, names: list[str], entry_id: UUID | None, *, replace: bool, allow_partial: bool
) -> None:
    """Restore deleted groups, and print the results. A group that fails does not keep the others from being restored."""
    async with session.cluster() as cluster:
        entries = await _entries(cluster, names)
        used = {topic.name for found in entries.values() for each in found for topic in each.topics}
        topics = (await cluster.metadata(sorted(used))).topics
        ids = {each.name: each.topic_id for each in topics if not each.error_code}

        async def attempt(name: str) -> tuple[list[str], dict[str, Any]] | Failure:
            try:
                entry = _chosen(session, name, entries[name], entry_id)
                plan = _plan(entry, ids)
                missing = _missing(session, entry, plan)
                if missing and not (allow_partial and plan.valid):
                    cure = ["To restore its other offsets, pass --allow-partial."] if plan.valid else []
                    lines = [
                        f"not all offsets of group {name} can be restored. Nothing was changed.",
                        *missing,
                        *cure,
                    ]
                    raise Failure("\n".join(map(printable, lines)))
                replaced = await _commit(cluster, name, plan, replace=replace)
            except KafkaError as error:
                return Failure(printable(f"group {name} is not restored: {say(error)}"))
            except Failure as failure:
                return failure
            return _lines(name, plan, missing, replaced), _document(entry, plan, replaced)

        results = await in_portions(attempt, names)
    restored = [each for each in results if not isinstance(each, Failure)]
    if restored:
        session.done(
            [line for lines, _ in restored for line in lines], {"groups": [each for _, each in restored]}
        )
    if failures := [each for each in results if isinstance(each, Failure)]:
        for failure in failures[:-1]:
            click.echo(failure.format_message(), err=True)
        raise failures[-1]


def _chosen(session: Session, name: str, entries: list[DeletedGroup], entry_id: UUID | None) -> DeletedGroup:
    found = [each for each in entries if entry_id in (None, each.id)]
    if not found:
        raise _nothing_kept(session, [name], entry_id)
    # A deletion that was retried leaves several entries with the same offsets.
    if any(each.topics != found[0].topics for each in found):
        lines = [f"the group {name} was deleted {len(found)} times. Choose one of its entries, newest first:"]
        for each in found[:LISTED_MAX]:
            command = session.commands.line(
                "trash restore", name, options=("--group", "--id", uuid_text(each.id))
            )
            lines += [f"  Deleted at {time_text(each.deleted_ms)}:", f"    {command}"]
        raise Failure("\n".join(map(printable, lines)))
    return found[0]


def _plan(entry: DeletedGroup, ids: dict[str | None, bytes]) -> _Plan:
    plan = _Plan({}, {}, {})
    for topic in entry.topics:
        for row in topic.partitions:
            if topic.name in ids and topic.topic_id in (ZERO_UUID, ids[topic.name]):
                plan.valid[topic.name, row.partition] = row
            elif row.offset >= 0:
                (plan.recreated if topic.name in ids else plan.deleted)[topic.name, row.partition] = (
                    row.offset
                )
    return plan


def _missing(session: Session, entry: DeletedGroup, plan: _Plan) -> list[str]:
    """Return the lines that name the offsets which cannot be restored."""
    lines = (
        ["  It had offsets in topics that you are not authorized to describe."] if entry.hides_topics else []
    )
    if plan.deleted:
        lines.append(f"  These offsets belong to topics that no longer exist: {_listed(plan.deleted)}.")
    if plan.recreated:
        (topic, partition), offset = min(plan.recreated.items())
        options = ("--topic", f"{topic}:{partition}", "--to", str(offset), "--execute")
        lines += [
            f"  These offsets belong to topics that were deleted and created again: {_listed(plan.recreated)}.",
            "  If such a topic was restored with its old offsets, you can set each of them like this:",
            f"    {session.commands.line('group reset-offsets', entry.name, options=options)}",
        ]
    return lines


def _listed(offsets: dict[PartitionKey, int]) -> str:
    texts = [f"{offset} in {topic}-{at}" for (topic, at), offset in sorted(offsets.items())[:LISTED_MAX]]
    return ", ".join(texts) + (
        f" and {len(offsets) - LISTED_MAX:,} more" if len(offsets) > LISTED_MAX else ""
    )


async def _commit(cluster: Cluster, name: str, plan: _Plan, *, replace: bool) -> dict[PartitionKey, int]:
    """Commit the valid offsets. Return the different offsets that the group had."""
    wanted = {tp: row.offset for tp, row in plan.valid.items() if row.offset >= 0}
    current = {tp: each.offset for tp, each in (await groups.committed(cluster, name, wanted)).items()}
    if current == wanted:
        return {}
    if await share_offsets.is_share_group(cluster, name):
        raise Failure(
            printable(f"a share group has taken the name {name}. Delete it, and run the command again")
        )
    if obstacle := await obstacle_to_reset(cluster, name):
        raise Failure(printable(obstacle))
    different = {tp: offset for tp, offset in current.items() if offset != wanted[tp]}
    if different and not replace:
        raise Failure(
            printable(
                f"the group {name} exists again, and has other offsets: {_listed(different)}. Nothing was changed. To "
                f"overwrite them with {_listed({tp: wanted[tp] for tp in different})}, pass --replace"
            )
        )
    await groups.commit(cluster, name, wanted, metadata={tp: plan.valid[tp].metadata for tp in wanted})
    return different


def _undecided(plan: _Plan) -> dict[PartitionKey, int]:
    return {tp: row.undecided_offset for tp, row in plan.valid.items() if row.undecided_offset >= 0}


def _lines(name: str, plan: _Plan, missing: list[str], replaced: dict[PartitionKey, int]) -> list[str]:
    count = sum(row.offset >= 0 for row in plan.valid.values())
    lines = [f"restored group {name} with {counted(count, 'offset')}"]
    if missing:
        lines += [f"group {name} is incomplete:", *missing]
    if replaced:
        lines.append(f"replaced these offsets of {name}: {_listed(replaced)}")
    if undecided := _undecided(plan):
        lines.append(
            f"group {name} has its offsets from before a transaction that was open, and that had sent "
            f"{_listed(undecided)}"
        )
    return lines


def _document(entry: DeletedGroup, plan: _Plan, replaced: dict[PartitionKey, int]) -> dict[str, Any]:
    def listed(offsets: dict[PartitionKey, int]) -> list[dict[str, Any]]:
        return [
            {"topic": topic, "partition": at, "offset": offset}
            for (topic, at), offset in sorted(offsets.items())
        ]

    return {
        "group": entry.name,
        "offsets": listed({tp: row.offset for tp, row in plan.valid.items() if row.offset >= 0}),
        "replaced": listed(replaced),
        "undecided": listed(_undecided(plan)),
        "missing": listed(plan.recreated | plan.deleted),
        "hidden_topics": entry.hides_topics,
    }


async def purge(session: Session, names: list[str], entry_id: UUID | None) -> None:
    """Purge all entries of these groups, or only the entry `entry_id`, which must be the oldest of its group."""
    async with session.cluster() as cluster:
        entries = await _entries(cluster, names)
        if unknown := [
            name for name in names if all(entry_id not in (None, each.id) for each in entries[name])
        ]:
            raise _nothing_kept(session, unknown, entry_id)
        if entry_id is not None and entries[names[0]][-1].deleted_ms < entry_id.int:
            raise Failure("a group's entries can be purged only oldest first. Omit --id to purge them all")
        session.confirm(printable(f"permanently remove the deleted group {some(names)} from the trash?"))
        errors = await purge_groups(cluster, dict.fromkeys(names, 0 if entry_id is None else entry_id.int))
    if purged := [name for name in names if name not in errors]:
        document = {"purged": [{"topic": name, "kind": "group"} for name in purged]}
        session.done([f"purged the deleted group {name}" for name in purged], document)
    if errors:
        raise Failure(printable("; ".join(f"{name}: {say(error)}" for name, error in errors.items())))

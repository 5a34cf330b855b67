"""Saves the records of a topic that `kbroker trash restore --replace` deletes, in an *interim topic*.

The replaced topic is locked, copied and then deleted. The interim topic stays locked until that deletion, which makes
every interruption safe:

- While the replaced topic exists, it has all the records. A locked interim topic is deleted, and the copy starts again.
- Afterwards, the trash lists the replaced topic, and the interim topic's name follows from that topic's id. A later run
  therefore finds the interim topic, unlocks it, and names its records.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple
from uuid import UUID

from kbroker.cli.common import Failure
from kbroker.cli.restore import rights
from kbroker.cli.restore import target as targets
from kbroker.cli.restore.goal import Goal, notice
from kbroker.cli.trash import copying
from kbroker.cli.trash.copying import Missing
from kbroker.cli.trash.exposure import require_same_protection
from kbroker.client.admin.topic_changes import delete_topic_by_id
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.trash.entries import Entry, trash_of
from kbroker.cluster.names import TOPIC_NAME_LENGTH_MAX
from kbroker.config.topic_state import trash_mark, trashed_id
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.errors import KafkaError
from kbroker.security.acls import Operation

_NEEDED = (Operation.CREATE, Operation.ALTER_CONFIGS, Operation.READ, Operation.DELETE)


class Moved(NamedTuple):
    """An interim topic."""

    name: str
    offsets: int
    command: str  # sends the records to the restored topic


class Interims:
    """The interim topics of one restore. `partitions` is the partition count of the restored topic."""

    def __init__(self, cluster: Cluster, goal: Goal, partitions: int) -> None:
        self._cluster = cluster
        self._goal = goal
        self._partitions = partitions
        self._replaced: list[Entry] = []
        self.missing: list[Missing] = []

    def add(self, replaced: Entry) -> None:
        """Remember a topic that an earlier run has replaced."""
        self._replaced.append(replaced)

    async def check(self, there: TopicWriter) -> str:
        """Return the name of the interim topic for `there`. Raises Failure if it cannot be used. Changes nothing."""
        cluster = self._cluster
        for name in _names(there.name, there.id):
            found = await targets.find_if_visible(cluster, name)
            if found is None or trashed_id(found.mark) == there.id:
                await rights.require(cluster, replace(self._goal, target=name), _NEEDED, source=there.name)
                await require_same_protection(cluster, there.name, name)
                return name
        raise Failure(
            f"{name} exists, and is needed for the records of {there.name}. Delete it, or use --as NAME"
        )

    async def save(self, there: TopicWriter, ends: list[int]) -> None:
        """Copy the records of the locked topic `there`, whose partitions end at `ends`. Raises Failure if any is lost."""
        cluster, name = self._cluster, await self.check(there)
        goal = replace(self._goal, target=name)
        entry = _remaining((await trash_of(cluster, [there.name])).entries[there.name], there, ends)
        if not entry.offsets:
            return
        if (unfinished := await targets.find(cluster, name)) is not None:
            await delete_topic_by_id(cluster, unfinished.id.bytes)
        notice(f"moving the records of the existing topic {there.name} to {name}")
        target = await targets.create_new(cluster, copying.blueprint_of(entry, name, trash_mark(there.id)))
        try:
            await targets.alter(cluster, name, {RETENTION_SUSPENDED: "true"})
            copied = await copying.copy(cluster, entry, target, goal)
            if copied.ends != ends or any(each.kind == "records" for each in copied.missing):
                raise _unsaved(there)
        except BaseException:
            with suppress(KafkaError, ClientError):  # the next run deletes it otherwise
                await delete_topic_by_id(cluster, target.id.bytes)
            raise
        self.missing += [each._replace(text=f"{name}, {each.text}") for each in copied.missing]
        self._replaced.append(entry)

    async def unlock(self) -> list[Moved]:
        """Open the interim topics to clients, and return them. Call this once the replaced topics are deleted."""
        moved = []
        for entry in self._replaced:
            for name in reversed(_names(entry.name, entry.id)):
                found = await targets.find_if_visible(self._cluster, name)
                if found is not None and (not found.mark or trashed_id(found.mark) == entry.id):
                    if found.mark:
                        await found.open_to_clients(self._cluster)
                    moved.append(Moved(name, entry.offsets, self._resend_command(name, found.partitions)))
                    break
        return moved

    def _resend_command(self, name: str, partitions: int) -> str:
        commands = self._goal.commands
        consume = commands.line("consume", name, options=("--stop-at-end", "-o", "json"))
        # With another partition count, a key belongs in another partition.
        options = ("-i", "json", *["--repartition"] * (partitions != self._partitions))
        return f"{consume} | {commands.line('produce', self._goal.target, options=options)}"


def _names(topic: str, topic_id: UUID) -> list[str]:
    """Return the usual name of a topic's interim topic, and the name to use if that one is taken."""
    suffixes = ("-interim", f"-interim-{topic_id.hex[:8]}")
    return [topic[: TOPIC_NAME_LENGTH_MAX - len(each)] + each for each in suffixes]


def _remaining(entries: list[Entry], there: TopicWriter, ends: list[int]) -> Entry:
    """Describe the locked topic `there` as it will be once it is deleted, without the records that it deleted early."""
    entry = next((each for each in entries if each.id == there.id), None)
    if entry is None or [each.end for each in entry.parts] != ends:
        raise _unsaved(there)
    return entry.without_early_records()._replace(is_deleted=True)


def _unsaved(there: TopicWriter) -> Failure:
    return Failure(
        f"not all records of the existing topic {there.name} could be read, so it was not replaced. Run the command "
        "again, or restore under another name with --as"
    )

"""Says whether the trash would keep a deletion, and writes the command that undoes it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.trash.entries import NoTrash, ask_brokers, by_topic_id
from kbroker.config.topics import TRASH_KEEP_MS
from kbroker.model import uuid_text
from kbroker.protocol.messages.trash import TrashEntry


class Outlook(NamedTuple):
    """The outcome of deleting a topic or its records now."""

    # A clause that continues "The deletion is final, because", or "" if the trash would keep what is deleted.
    why_final: str
    keep_ms: int = 0  # for how long the trash keeps the topic's deletions, if it has room
    topic_id: UUID | None = None  # None without a trash
    lacks_room: bool = False  # whether disk space is the only reason why the deletion is final
    is_disk_full: bool = False  # whether any broker has a full disk


async def outlooks(cluster: Cluster, names: Sequence[str]) -> dict[str, Outlook]:
    """Return the outlook of each existing topic that the user may describe, with one round trip to each broker.

    Without a trash, every name gets an outlook.
    """
    try:
        responses = await ask_brokers(cluster, names, waits=False) if names else {}
    except NoTrash as error:
        return dict.fromkeys(names, Outlook(str(error).partition(",")[0]))
    found, is_disk_full = {}, any(each.is_disk_full for each in responses.values())
    for told in by_topic_id(responses):
        node, one = next(iter(told.items()))
        if not one.is_deleted:
            own = {each.name: each.value for each in one.configs}
            reason = next((each.final_reason for each in told.values() if each.final_reason), "")
            shortage = "" if reason else _shortage(told)
            keep_ms = 0 if reason else int(own.get(TRASH_KEEP_MS, responses[node].keep_ms))
            found[one.topic] = Outlook(
                reason or shortage, keep_ms, UUID(bytes=one.topic_id), bool(shortage), is_disk_full
            )
    return found


def _shortage(told: dict[int, TrashEntry]) -> str:
    for view in next(iter(told.values())).partitions:
        running = [node for node in view.in_sync if node in told]
        if running and not any(told[node].has_room for node in running):
            return f"the disk of broker {running[0]} has no room to keep it"
    return ""


def restore_command(
    commands: ClusterCommands, *names: str, topic_id: UUID | None = None, options: Iterable[str] = ()
) -> str:
    """Return the command that restores topics from the trash. `topic_id` selects the entry of a single topic."""
    chosen = () if topic_id is None else ("--id", uuid_text(topic_id))
    return commands.line("trash restore", *names, options=(*chosen, *options))

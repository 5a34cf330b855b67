"""The page that lists the trash, with the command that restores each entry."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple
from uuid import UUID

from starlette.responses import Response

from kbroker.client.trash.deletions import restore_command
from kbroker.client.trash.entries import NoTrash, restorable
from kbroker.client.trash.offsets import deleted_groups
from kbroker.console.page import Page


class TrashRow(NamedTuple):
    """A deleted topic, the deleted records of an existing topic, or a deleted group."""

    name: str
    kind: str  # "topic", "records" or "group"
    id: UUID
    deleted_ms: int
    until_ms: int  # 0 if no running broker has a copy
    offsets: int
    size_bytes: int | None = None
    incomplete: int = 0  # the number of partitions without a complete copy


async def list_all(page: Page) -> Response:
    """List what can be restored, newest first."""
    try:
        topics = await restorable(page.cluster)
    except NoTrash as error:
        return page.render("trash.html", rows=page.rows([]), why_none=str(error))
    rows = [
        TrashRow(
            each.name,
            "topic" if each.is_deleted else "records",
            each.id,
            each.deleted_ms,
            each.until_ms,
            each.offsets,
            each.size_bytes,
            len(each.incomplete),
        )
        for each in topics
    ]
    rows += [
        TrashRow(
            each.name,
            "group",
            each.id,
            each.deleted_ms,
            each.until_ms,
            sum(len(topic.partitions) for topic in each.topics),
        )
        for each in await deleted_groups(page.cluster)
    ]
    namesakes = Counter((row.name, row.kind == "group") for row in rows)
    commands, wanted = page.commands.for_messages, page.text("q").lower()

    def command_of(row: TrashRow) -> str:
        is_group = row.kind == "group"
        entry_id = row.id if namesakes[row.name, is_group] > 1 else None
        return restore_command(commands, row.name, topic_id=entry_id, options=["--group"] * is_group)

    chosen = sorted((row for row in rows if wanted in row.name.lower()), key=lambda row: -row.deleted_ms)
    return page.render("trash.html", rows=page.rows(chosen), why_none="", command_of=command_of)

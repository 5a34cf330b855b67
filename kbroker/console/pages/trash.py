"""The page that lists the trash, with the command that restores each entry."""

from __future__ import annotations

from collections import Counter

from starlette.responses import Response

from kbroker.client.trash.deletions import restore_command
from kbroker.client.trash.entries import NoTrash
from kbroker.client.trash.listing import TrashRow, trash_rows
from kbroker.console.page import Page


async def list_all(page: Page) -> Response:
    """List what can be restored, newest first."""
    try:
        rows = await trash_rows(page.cluster)
    except NoTrash as error:
        return page.render("trash.html", rows=page.rows([]), why_none=str(error))
    namesakes = Counter((row.name, row.kind == "group") for row in rows)
    commands, wanted = page.commands.for_messages, page.text("q").lower()

    def command_of(row: TrashRow) -> str:
        is_group = row.kind == "group"
        entry_id = row.id if namesakes[row.name, is_group] > 1 else None
        return restore_command(commands, row.name, topic_id=entry_id, options=["--group"] * is_group)

    chosen = sorted((row for row in rows if wanted in row.name.lower()), key=lambda row: -row.deleted_ms)
    return page.render("trash.html", rows=page.rows(chosen), why_none="", command_of=command_of)

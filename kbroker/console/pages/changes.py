"""The page that lists who changed what, with the commands that revert each change."""

from __future__ import annotations

from starlette.responses import Response

from kbroker.client.change_list.entries import NoChangeList, describe_changes, gaps_of, request_for
from kbroker.client.change_list.reverts import reverts_of
from kbroker.client.change_list.wording import details_of, name_of
from kbroker.client.errors import ClientError
from kbroker.console.page import Page
from kbroker.console.page_request import INT32_MAX
from kbroker.text.times import parse_time

# The form's fields, which are also the options of `kbroker changes`, with their labels.
FILTERS = {
    "topic": "Topic",
    "group": "Group",
    "user": "User",
    "broker": "Broker",
    "by": "Made by",
    "since": "Since",
    "until": "Until",
}


async def list_all(page: Page) -> Response:
    """List the changes that match the form, newest first."""
    given = {name: text for name in FILTERS if (text := page.text(name))}
    if "group" in given:
        given["group"] = page.fields["group"]  # a group id may begin or end with a space
    request = request_for(
        topic=given.get("topic"),
        group=given.get("group"),
        user=given.get("user"),
        broker=page.integer("broker", 0, INT32_MAX),
        by=given.get("by"),
        since_ms=_time(page, "since"),
        until_ms=_time(page, "until"),
    )
    try:
        response = await describe_changes(page.cluster, request)
    except NoChangeList as error:
        return page.render("changes.html", rows=page.rows([]), why_none=str(error))
    rows = page.rows(response.entries)
    return page.render(
        "changes.html",
        rows=rows,
        why_none="",
        filters=FILTERS,
        is_filtered=bool(given),
        reverts=await reverts_of(page.cluster, rows.items, page.commands.for_messages, topic=request.topic),
        response=response,
        gaps=gaps_of(response),
        name_of=name_of,
        details_of=details_of,
        command=page.commands.of(
            "changes", None, *(word for name in given for word in (f"--{name}", given[name]))
        ),
    )


def _time(page: Page, field: str) -> int | None:
    try:
        return parse_time(page.text(field), page.now_ms) if page.text(field) else None
    except ValueError as error:
        raise ClientError(str(error)) from None

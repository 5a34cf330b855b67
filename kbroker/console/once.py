"""Runs a submitted form unless it repeats a change that the browser has made. `submissions.py` explains the rules."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from dataclasses import replace

from starlette.responses import HTMLResponse, Response

from kbroker.console.offset_ranges import OffsetRanges
from kbroker.console.page import Page
from kbroker.console.submissions import CONTENT, FOLLOWS, Change, Check, Done, Failed, Repeat
from kbroker.console.visitors import Earlier, Notice

# The places in base.html where a stored page says that it was submitted again. Users' text is escaped, so cannot match.
_SLOTS = {b"<!--repeat-->": "repeat.html", b"<!--restart-->": "restart.html"}


async def run_once(
    page: Page, run: Callable[[], Awaitable[Response]], check: Callable[[Check], Awaitable[bool]]
) -> Response:
    """Return the response of `run`, or the first result without calling `run` if the form is a repeat.

    `check` finds out whether a change is still in effect.
    """
    submissions, browser, digest = page.console.submissions, page.browser, page.digest
    async with submissions.turn(browser, digest):
        first = submissions.changes_of(browser).get(digest)
        if first is not None and await submissions.is_repeat(browser, first, page.fields, check):
            return _hold_back(page, first)
        response = await run()
        if (change := _change_made(page, response, first)) is not None:
            submissions.remember(browser, digest, change, page.follows)
        return response


def _change_made(page: Page, response: Response, first: Change | None) -> Change | None:
    outcome = page.outcome
    result: Done | Failed | None = outcome.result
    if result is None and response.status_code >= 400 and outcome.may_have_changed:
        result = Failed(response.status_code, bytes(response.body))
    if result is None:
        return None
    ended_ms, content = time.time_ns() // 1_000_000, page.fields.get(CONTENT, "")
    if first is not None:
        content = str(OffsetRanges.parse(first.content) | OffsetRanges.parse(content)) or content
    return Change(ended_ms, result, outcome.change_id, content, outcome.in_effect, outcome.is_unfinished)


def _repeat_of(page: Page, first: Change) -> Repeat:
    offsets, sent = OffsetRanges.parse(page.fields.get(CONTENT, "")), OffsetRanges.parse(first.content)
    fields = {**page.fields, FOLLOWS: first.id}
    newer = page.preview_after(sent.ends) if (sent | offsets).ends != sent.ends else ""
    return Repeat(page.here(), fields, offsets.count, offsets.count_shared(sent), newer)


def _hold_back(page: Page, first: Change) -> Response:
    # An unfinished change is meant to be continued. Only a newly opened form can be a request to start it over.
    is_offered = not first.is_unfinished or first.precedes(page.fields)
    repeat = _repeat_of(page, first) if is_offered else None
    outcome = first.outcome
    if isinstance(outcome, Done):
        page.console.submissions.update(page.browser, replace(first, repeat=repeat))
        notice = Notice(
            outcome.sentence,
            outcome.command,
            Earlier(first.id, first.time_ms, first.is_unfinished),
            outcome.undo,
        )
        return page.redirect(outcome.target, notice=page.visitor.keep_notice(notice))
    body = outcome.body
    for slot, name in _SLOTS.items():
        note = page.console.templates.get_template(name).render(
            page=page, first=first, repeat=repeat, notice=None
        )
        body = body.replace(slot, note.encode(errors="backslashreplace"), 1)
    return HTMLResponse(body, outcome.status)

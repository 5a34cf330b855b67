"""Runs a submitted form unless it repeats a change that the browser has made. `submissions.py` explains the rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from starlette.responses import HTMLResponse, Response

from kbroker.console.page import Page
from kbroker.console.submissions import FOLLOWS, Change, Check, Done, Failed, Repeat
from kbroker.console.visitors import Earlier, Notice

# The places in base.html where a stored page says that it was submitted again. Users' text is escaped, so cannot match.
_SLOTS = {b"<!--repeat-->": "repeat.html", b"<!--restart-->": "restart.html"}


async def run_once(
    page: Page, run: Callable[[], Awaitable[Response]], check: Callable[[Check], Awaitable[bool | Response]]
) -> Response:
    """Return the response of `run`, or the first result without calling `run` if the form is a repeat.

    `check` finds out whether a change is still in effect, or returns an error page.
    """
    submissions, digest = page.console.submissions, page.digest
    async with submissions.turn(page.browser, digest):
        first = submissions.repeated_by(page.browser, digest, page.fields)
        if first is not None:
            is_held: bool | Response = True
            if first.in_effect and first.precedes(page.fields):
                is_held = await check(first.in_effect)
            if isinstance(is_held, Response):
                return is_held
            if is_held:
                return _hold_back(page, first)
        response = await run()
        outcome: Done | Failed | None = page.outcome.result
        if outcome is None and response.status_code >= 400 and page.outcome.may_have_changed:
            outcome = Failed(response.status_code, bytes(response.body))
        if outcome is not None:
            change = Change(
                (digest,),
                page.now_ms,
                outcome,
                page.outcome.change_id,
                page.outcome.in_effect,
                page.outcome.is_unfinished,
            )
            submissions.remember(page.browser, change, page.follows)
        return response


def _hold_back(page: Page, first: Change) -> Response:
    # An unfinished change is meant to be continued. Only a newly opened form can be a request to start it over.
    is_offered = not first.is_unfinished or first.precedes(page.fields)
    repeat = Repeat(page.here(), {**page.fields, FOLLOWS: first.id}) if is_offered else None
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

"""Runs a submitted form unless it repeats the browser's latest change. `submissions.py` explains the rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from starlette.responses import HTMLResponse, Response

from kbroker.console.page import Page
from kbroker.console.submissions import AGAIN, Change, Done, Failed, Repeat
from kbroker.console.visitors import Notice

# The place in base.html where a stored page says that it was submitted again. Users' text is escaped, so cannot match.
_SLOT = b"<!--repeat-->"


async def run_once(page: Page, run: Callable[[], Awaitable[Response]]) -> Response:
    """Return the response of `run`, or the first result without calling `run` if the form is a repeat."""
    submissions, attempts = page.console.submissions, page.attempts
    async with submissions.turn(page.browser, attempts[-1]):
        latest = submissions.latest(page.browser)
        if latest is not None and latest.is_repeated_by(attempts[-1], page.fields):
            return _hold_back(page, latest)
        response = await run()
        outcome: Done | Failed | None = page.result
        if outcome is None and response.status_code >= 400 and page.may_have_changed:
            outcome = Failed(response.status_code, bytes(response.body))
        if outcome is not None:
            submissions.remember(page.browser, Change(attempts, page.now_ms, outcome))
        return response


def _hold_back(page: Page, first: Change) -> Response:
    repeat, outcome = Repeat(page.here(), {**page.fields, AGAIN: first.id}), first.outcome
    if isinstance(outcome, Done):
        page.console.submissions.remember(page.browser, replace(first, repeat=repeat))
        notice = Notice(outcome.sentence, outcome.command, first.time_ms)
        return page.redirect(outcome.target, notice=page.visitor.keep_notice(notice))
    template = page.console.templates.get_template("repeat.html")
    note = template.render(page=page, first_ms=first.time_ms, repeat=repeat, has_failed=True)
    return HTMLResponse(
        outcome.body.replace(_SLOT, note.encode(errors="backslashreplace"), 1), outcome.status
    )

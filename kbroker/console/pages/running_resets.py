"""Starting the reset of a group that has members, and the page that follows that reset until it ends.

The reset takes longer than a request may, so the form only starts it and redirects to this page. Each load asks the
coordinator once, and the `Refresh` header repeats that without JavaScript. The coordinator finishes or cancels the reset
whether or not the page stays open. `client/progress/reset_outcomes.py` decides the result, as it does for the command line.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from starlette.responses import Response

from kbroker.client.progress.reset_outcomes import outcome_of
from kbroker.client.progress.resets import effect_of_move
from kbroker.client.progress.running_resets import start_running_reset
from kbroker.console.display import address
from kbroker.console.failures import Missing
from kbroker.console.page import Page
from kbroker.model import PartitionKey

# The time for one poll, which leaves time to render a page that tries again.
POLL_SECONDS_MAX, REFRESH_SECONDS = 5.0, 2


async def start(
    page: Page, old: Mapping[PartitionKey, int], new: Mapping[PartitionKey, int], *, keeps_progress: bool
) -> str:
    """Start the previewed reset, and return the address of its page. Raises OutdatedPreview if it needs a new preview."""
    observed = page.observed
    started = await start_running_reset(page.cluster, page.name, old, new, keeps_progress=keeps_progress)
    observed.keep_reset(started)
    return address("groups", page.name, "resets", started.id)


async def show(page: Page) -> Response:
    """Show the progress or the result of a reset that this visitor started."""
    started = page.observed.resets.get(page.request.path_params["reset"])
    if started is None or started.group != page.name:
        raise Missing(
            "the console does not remember this reset, or another login started it. The group's page shows its offsets"
        )
    outcome, had_ended = None, started.final is not None
    with suppress(TimeoutError):
        async with asyncio.timeout(POLL_SECONDS_MAX):
            outcome = await outcome_of(page.cluster, started)
    if started.final is not None and not had_ended:
        page.console.clusters.memory.note_change()
    rows = page.rows(sorted(outcome.partitions.items()) if outcome else [])
    response = page.render("running_reset.html", outcome=outcome, rows=rows, effect_of_move=effect_of_move)
    if outcome is None or not outcome.is_final:
        response.headers["Refresh"] = str(REFRESH_SECONDS)
    return response

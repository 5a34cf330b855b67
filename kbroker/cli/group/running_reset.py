"""The steps of `kbroker group reset-offsets --running`: the choice for uncommitted partitions, and the wait."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import click

from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.progress.reset_outcomes import Outcome, outcome_of
from kbroker.client.progress.resets import Reset
from kbroker.client.progress.running_resets import OutdatedPreview, start_running_reset
from kbroker.protocol.messages.own import RESET_TIMEOUT_SECONDS
from kbroker.text.sizes import duration_text

POLL_SECONDS = 0.25


def choices_for_uncommitted(cluster: Cluster, group: str, move: Sequence[str], *, execute: bool) -> str:
    """Propose the two commands that make the requested move, and also give the uncommitted partitions an offset.

    `move` has the options that request the move.
    """
    options = [*move, "--running", *["--execute"] * execute]
    to_start, to_end = (
        cluster.commands.line("group reset-offsets", group, options=[*options, "--uncommitted", position])
        for position in ("beginning", "end")
    )
    return (
        f"To also move those partitions to their start, which may repeat records, run `{to_start}`. To move "
        f"them to their end, which skips their unread records, run `{to_end}`"
    )


async def reset_and_wait(cluster: Cluster, group: str, plan: Reset) -> Outcome:
    """Start the planned reset, report its progress on stderr, and return its final outcome."""
    try:
        started, shown = await start_running_reset(cluster, group, plan.old, plan.new), ""
        while not (outcome := await outcome_of(cluster, started)).is_final:
            if outcome.summary != shown:
                shown = outcome.summary
                click.echo(printable(shown), err=True)
            await asyncio.sleep(POLL_SECONDS)
    except OutdatedPreview as error:
        raise Failure(
            printable(f"{error}. Nothing has been changed. Omit --execute to preview the reset again")
        ) from None
    except asyncio.CancelledError:
        click.echo(
            printable(
                "a reset that has started continues without this command. The coordinator writes the offsets or "
                f"cancels the reset within {duration_text(1000 * RESET_TIMEOUT_SECONDS)}, and no partition stays "
                f"withheld. To see the offsets, run `{cluster.commands.line('group describe', group)}`"
            ),
            err=True,
        )
        raise
    return outcome

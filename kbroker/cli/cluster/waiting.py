"""Waits for the controller's reassignments, and prints progress on stderr. Interrupting the wait cancels nothing."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from math import inf

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.cluster.plans import amount, obstacle_line
from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.client.admin.moves import describe_moves
from kbroker.client.cluster import Cluster
from kbroker.client.errors import Disconnected, Unreachable
from kbroker.errors import KafkaError
from kbroker.protocol.messages.own import DescribeMovesResponse

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.2, 2.0
# Each poll makes the controller compute a plan. To limit that load, the pause between polls grows to this multiple
# of the last response time.
PAUSE_TIMES = 4
LOG_LINE_SECONDS = 10.0  # the interval between progress lines when stderr is not a terminal


async def wait_for_moves(
    cluster: Cluster,
    is_done: Callable[[DescribeMovesResponse], bool],
    seconds_max: float | None,
    report: Report | None = None,
) -> DescribeMovesResponse:
    """Poll the controller until `is_done` returns True for its plan, and return that plan.

    Raises Failure after `seconds_max`. If `seconds_max` is None, there is no timeout.
    """
    report, pause = report or Report(), POLL_SECONDS_MIN
    try:
        async with asyncio.timeout(seconds_max):
            while True:
                asked_at = time.monotonic()
                plan = await _ask(cluster, report)
                if plan is not None and is_done(plan):
                    return plan
                if plan is not None:
                    report.show(plan)
                await asyncio.sleep(
                    max(pause, min(PAUSE_TIMES * (time.monotonic() - asked_at), LOG_LINE_SECONDS))
                )
                pause = min(1.5 * pause, POLL_SECONDS_MAX)
    except TimeoutError:
        raise Failure(
            f"timed out after {seconds_max:g} s, but the reassignments continue in the background ({report.last})"
        ) from None


async def _ask(cluster: Cluster, report: Report) -> DescribeMovesResponse | None:
    """Return the controller's plan, or None after a connection error or a retriable error."""
    try:
        return await describe_moves(cluster)
    except (KafkaError, Unreachable, Disconnected) as error:
        if isinstance(error, KafkaError) and not error.code.retriable:
            raise
        report.no_response(error)
        return None


class Report:
    """Prints progress on stderr when it changes, and each obstacle (a reason why moves are blocked) when it appears."""

    def __init__(self) -> None:
        self.last = "the controller has not responded yet"
        self._progress = ""
        self._next_line_at = -inf
        self._told: set[str] = set()

    def show(self, plan: DescribeMovesResponse) -> None:
        progress, now = f"left to move: {amount(plan)}", time.monotonic()
        voting = [
            str(each.broker_id) for each in plan.brokers if each.is_voter and each.broker_id in plan.leaving
        ]
        if voting:
            progress += f", and the controller quorum membership of broker {', '.join(voting)}"
        if progress != self._progress and now >= self._next_line_at:
            self._progress = progress
            self._next_line_at = now + (POLL_SECONDS_MAX if sys.stderr.isatty() else LOG_LINE_SECONDS)
            click.echo(progress, err=True)
        self.last = printable("; ".join([progress, *self.show_obstacles(plan)]))

    def show_obstacles(self, plan: DescribeMovesResponse) -> list[str]:
        """Print each new reason why moves are blocked, and return the lines for all current reasons."""
        obstacles = {each.reason: obstacle_line(each) for each in plan.obstacles}
        self._tell(obstacles)
        return list(obstacles.values())

    def no_response(self, error: Exception) -> None:
        self.last = printable(f"no controller is responding: {say(error)}")
        self._tell({"no answer": self.last})

    def _tell(self, obstacles: dict[str, str]) -> None:
        for reason, line in obstacles.items():
            if reason not in self._told:
                click.echo(printable(line), err=True)
        self._told = set(obstacles)

"""Prints the commands that undo a deletion. They go to stderr, because scripts read the deletion's stdout."""

from __future__ import annotations

import click

from kbroker.cli.config import warn
from kbroker.cli.terminal.output import printable
from kbroker.client.trash.undo import Forecast, Undo


def print_undo(forecast: Forecast, undo: Undo, *, of_records: bool = False) -> None:
    """Print for how long the trash keeps a deletion, and the commands that undo it."""
    if undo.commands:
        what = "the records" if of_records else "deleted topics"
        how = "copy them into a new topic" if of_records else "undo this"
        click.echo(f"the trash usually keeps {what} for {forecast.keep_time}. To {how}, run:", err=True)
    for command in undo.commands:
        click.echo(f"    {printable(command)}", err=True)
    warn([undo.warning] if undo.warning else [])

"""`Goal` holds the options that every restore of a topic has, whatever its source is."""

from __future__ import annotations

from dataclasses import dataclass

import click

from kbroker.cli.terminal.output import printable
from kbroker.client.commands import ClusterCommands


@dataclass(frozen=True, slots=True)
class Goal:
    """The topic to restore, and the way to restore it."""

    topic: str  # the topic's name in the source
    target: str  # the name of the topic to create in the cluster
    offsets: bool
    suspend_retention: bool
    allow_partial: bool
    commands: ClusterCommands
    user: str  # the SASL user name, or empty without SASL or with a token

    def on_target(self, subcommand: str, *options: str) -> str:
        """Return the command line that runs `subcommand` on the target topic, even if its name starts with a dash."""
        return self.commands.line(subcommand, self.target, options=options)


def notice(text: str) -> None:
    """Print a line on stderr, so that stdout contains only the result."""
    click.echo(printable(text), err=True)

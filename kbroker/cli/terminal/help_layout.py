"""The layout of a command's `--help`: its own options first, then the connection options in a separate section.

The nine connection options are the same for most commands, and would otherwise hide the few options that differ.
click lists all options under one heading, so a command with a `ConnectionOption` must be a `Command` or a `Group`.
"""

from __future__ import annotations

import click


class ConnectionOption(click.Option):
    """An option that selects the cluster, or configures TLS or the login."""


class Command(click.Command):
    """A command whose help lists the connection options separately."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's own options, then the connection options. Scripts rely on the heading `Options:`."""
        own: list[tuple[str, str]] = []
        connection: list[tuple[str, str]] = []
        for param in self.get_params(ctx):
            if isinstance(param, click.Option) and (row := param.get_help_record(ctx)):
                (connection if isinstance(param, ConnectionOption) else own).append(row)
        for title, rows in (("Options", own), ("Connection options", connection)):
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


class Group(click.Group, Command):
    """A group that has the help layout of `Command`, and passes it on to its subcommands."""

    command_class = Command
    group_class = type  # click's way to say that subgroups have this class too

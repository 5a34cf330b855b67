"""The commands that messages propose, written so that they can be pasted."""

from __future__ import annotations

import click

from kbroker.cli.common import CONNECTION_OPTIONS
from kbroker.client.shell import shell_line


def command_line(*words: str) -> str:
    """Return a command of kbroker with these words."""
    return shell_line(["kbroker", *words])


def connection_words() -> tuple[str, ...]:
    """Return the options of the running command that name the cluster and the login."""
    ctx = click.get_current_context()
    words: list[str] = []
    for param in ctx.command.params:
        name = param.name or ""
        if (
            name in CONNECTION_OPTIONS
            and ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
        ):
            value = ctx.params[name]
            words += [param.opts[0]] if value is True else [param.opts[0], str(value)]
    return tuple(words)

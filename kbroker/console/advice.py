"""The interface through which the command line explains the console's errors, and proposes the commands that fix them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from kbroker.client.commands import ClusterCommands


class Action(NamedTuple):
    """A request, described as the equivalent subcommand with its arguments, its connection and its user."""

    subcommand: str
    arguments: Mapping[str, str]
    commands: ClusterCommands
    principal: str | None


class Advisor(Protocol):
    """Puts errors into words. The command line implements this, since it knows the permissions of its subcommands."""

    def explain(self, error: BaseException, action: Action | None = None) -> str:
        """Return the error's message, followed by its fix."""

    def grant(self, error: BaseException, action: Action) -> str | None:
        """Return the command that grants the missing permission, or None if the error is not a denial."""

"""`Invocation`: the details of the running subcommand, which are used to build the commands that messages propose.

Code that has a session or a cluster uses its `commands` attribute instead. The code that suggests a fix for an error
has neither, so the invocation is stored in click's context.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from kbroker.client.commands import DEFAULT_CLUSTER, ClusterCommands
from kbroker.client.shell import shell_line

if TYPE_CHECKING:
    from kbroker.client.settings import ClientSettings

# These subcommands store no invocation, because their errors may concern another connection, such as a console
# visitor's login or the second cluster of a mirror.
_WITH_OTHER_CONNECTIONS = ("console", "mirror")


@dataclass(frozen=True, slots=True)
class Invocation:
    """A subcommand, such as "topic delete", with its arguments and connection. Unknown fields keep their defaults."""

    subcommand: str = ""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    commands: ClusterCommands = DEFAULT_CLUSTER
    principal: str | None = None

    def names_of(self, resource: str) -> list[str]:
        """Return the arguments that name a "topic", a "group" or a "transactional-id"."""
        key = "name" if self.arguments.get("kind") == resource else resource.replace("-", "_")
        given = self.arguments.get(key) or self.arguments.get(f"{key}s") or ()
        names = [given] if isinstance(given, str) else list(given)
        # A topic argument may list partitions, as in TOPIC:0,1.
        return [name.partition(":")[0] for name in names] if resource == "topic" else names


def note_invocation(settings: ClientSettings) -> None:
    """Store the running subcommand and its connection in click's context. The clones of Kafka's tools have no context."""
    from kbroker.client.settings import login_principal

    if (ctx := click.get_current_context(silent=True)) is None:
        return
    subcommand = ctx.command_path.removeprefix(ctx.find_root().command_path).strip()
    if not subcommand.startswith(_WITH_OTHER_CONNECTIONS):
        principal = login_principal(settings.sasl, has_tls=settings.tls)
        ctx.obj = Invocation(subcommand, ctx.params, settings.commands, principal)


def current_invocation() -> Invocation:
    """Return the invocation that `note_invocation` stored, or an empty `Invocation` if there is none."""
    ctx = click.get_current_context(silent=True)
    return (ctx.find_object(Invocation) if ctx else None) or Invocation()


def command_line(*words: str) -> str:
    """Return a shell-quoted kbroker command line without connection options."""
    return shell_line(["kbroker", *words])

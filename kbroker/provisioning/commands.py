"""Builds the commands that messages suggest for changing a single ACL, config or quota limit."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.client.admin.acl_commands import acl_command
from kbroker.client.commands import ClusterCommands
from kbroker.provisioning.definitions import Group, Quota, Topic
from kbroker.security.acls import Acl


def command_for(acl: Acl, commands: ClusterCommands, *, removes: bool) -> str:
    """Return, in backticks, the command that creates or removes this ACL and no other."""
    line = acl_command([acl], commands, removes=removes)
    return f"`{line}`" if line else f"`kafka-acls --{'remove' if removes else 'add'}` for it"


def command_to_unset(entry: Topic | Group | Quota, names: Iterable[str], commands: ClusterCommands) -> str:
    """Return, in backticks, the command that unsets these configs or limits."""
    if isinstance(entry, Quota):
        words = []
        for kind, name in entry.entity.items():
            words += [f"--default-{kind}"] if name is None else [f"--{kind}", name]
        return f"`{commands.line('quota remove', *names, options=words)}`"
    subcommand = "config set topic" if isinstance(entry, Topic) else "config set group"
    return f"`{commands.line(subcommand, entry.name, options=[f'--unset={name}' for name in names])}`"

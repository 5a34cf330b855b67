"""Writes the commands that bring back the old configs, ACLs, quotas and offsets of one entry. Does no I/O.

Invariants
----------
- A command changes only what the entry changed, on the very resource of the entry. If a name or a value cannot be passed
  exactly, there is no command.
- A value that the commands do not bring back is named in a note.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from kbroker.client.admin.acl_commands import acl_command
from kbroker.client.commands import ClusterCommands
from kbroker.client.shell import shell_line
from kbroker.protocol.messages.changes import Action, ChangedValue, ChangeEntry, Kind, Subject
from kbroker.security.acl_messages import acl_of
from kbroker.security.acls import Acl
from kbroker.text.sizes import counted


@dataclass(slots=True)
class Revert:
    """The commands that revert an entry, in order, and what their user should know."""

    commands: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def old_values(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    """Return the commands that set an entry's old values again."""
    write = _WRITERS.get((entry.resource_type, entry.action))
    if write is None:
        return Revert()
    if not can_be_passed(entry):
        return Revert(notes=["no command is shown, because a name is too long or a shell cannot pass it"])
    revert = write(entry, commands)
    if entry.omitted:
        revert.notes.append(
            f"{counted(entry.omitted, 'value')} did not fit into the entry, and cannot be reverted"
        )
    return revert


def can_be_passed(entry: ChangeEntry) -> bool:
    """Return whether the entry's names and old values can be arguments. A shell cuts an argument at a NUL character."""
    texts = [entry.resource_name, *(f"{each.name}{each.old}" for each in entry.values)]
    texts += [each.entity_name or "" for each in entry.entity]
    return not entry.is_name_cut and not any("\0" in each for each in texts)


def _known_configs(entry: ChangeEntry) -> tuple[list[ChangedValue], list[str]]:
    """Return the configs whose old state is known, and a note about the others."""
    configs = [each for each in entry.values if each.kind == Kind.CONFIG]
    hidden = [each.name for each in configs if each.is_hidden and each.old is not None]
    note = f"the old value of {', '.join(hidden)} is not recorded, because it may be a secret"
    return [each for each in configs if each.name not in hidden], [note] * bool(hidden)


def _configs(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    configs, notes = _known_configs(entry)
    line = commands.line(
        f"config set {entry.resource_type}",
        entry.resource_name,
        *(f"{each.name}={each.old}" for each in configs if each.old is not None),
        options=[word for each in configs if each.old is None for word in ("--unset", each.name)],
    )
    return Revert([line] * bool(configs), notes)


def _configs_with_kafkas_tool(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    configs, notes = _known_configs(entry)
    kind = "broker-loggers" if entry.resource_type == Subject.BROKER_LOGGER else entry.resource_type
    words = ["kafka-configs.sh", "--alter", "--entity-type", kind, f"--entity-name={entry.resource_name}"]
    if pairs := [f"{each.name}={_bracketed(each.old)}" for each in configs if each.old is not None]:
        words.append(f"--add-config={','.join(pairs)}")
    if names := [each.name for each in configs if each.old is None]:
        words.append(f"--delete-config={','.join(names)}")
    note = f"add your connection options to this command of Apache Kafka, and run it: {shell_line(words)}"
    return Revert(notes=[note] * bool(configs) + notes)


def _bracketed(value: str) -> str:
    return f"[{value}]" if "," in value else value


def _acls(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    revert, removes = Revert(), entry.action == Action.CREATE
    alike: defaultdict[Acl, list[Acl]] = defaultdict(list)
    for acl in map(acl_of, entry.acls):
        if acl_command([acl], commands, removes=removes):
            alike[acl._replace(operation=0)].append(acl)
        else:
            verb = "remove" if removes else "add"
            revert.notes.append(f"{verb} the {acl.in_a_line()} with kafka-acls.sh or an admin client")
    # A DENY is created first and removed last, so that nobody gains access between two commands.
    for key in sorted(alike, key=lambda each: each.permission, reverse=removes):
        revert.commands.append(acl_command(alike[key], commands, removes=removes) or "")
    return revert


def _quotas(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    entity: list[str] = []
    for part in entry.entity:
        kind, name = part.entity_type, part.entity_name
        # `kbroker quota` takes these names for mistakes.
        if name in ("", "*", "<default>") or (kind == "user" and (name or "").startswith("User:")):
            return Revert(notes=["set the old values with kafka-configs.sh or an admin client"])
        entity += [f"--default-{kind}"] if name is None else [f"--{kind}", name]
    revert = Revert()
    if pairs := [f"{each.name}={each.old}" for each in entry.values if each.old is not None]:
        revert.commands.append(commands.line("quota set", *pairs, options=entity))
    if keys := [each.name for each in entry.values if each.old is None]:
        revert.commands.append(commands.line("quota remove", *keys, options=entity))
    return revert


def _offsets(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    revert, group = Revert(), entry.resource_name
    moved = [(each.name, f"{each.partition}={each.old}") for each in entry.values if each.old is not None]
    added = [(each.name, str(each.partition)) for each in entry.values if each.old is None]
    if moved:
        options = [*_by_topic("--offsets", moved), "--execute"]
        revert.commands.append(commands.line("group reset-offsets", group, options=options))
    if added:
        revert.commands.append(
            commands.line("group delete-offsets", group, options=_by_topic("--topic", added))
        )
    return revert


def _offsets_of_deleted_group(entry: ChangeEntry, commands: ClusterCommands) -> Revert:
    if any(each.kind == Kind.SHARE_OFFSET for each in entry.values):
        note = (
            "start the share group's consumers once to create it again. Stop them, and then reset its offsets"
        )
        return Revert(notes=[note])  # a reset of a group that does not exist would create a consumer group
    return _offsets(entry, commands)


def _by_topic(option: str, items: Iterable[tuple[str, str]]) -> list[str]:
    found: defaultdict[str, list[str]] = defaultdict(list)
    for topic, item in items:
        found[topic].append(item)
    return [word for topic, some in found.items() for word in (option, f"{topic}:{','.join(some)}")]


_WRITERS: dict[tuple[str, str], Callable[[ChangeEntry, ClusterCommands], Revert]] = {
    (Subject.TOPIC, Action.ALTER): _configs,
    (Subject.GROUP, Action.ALTER): _configs,
    (Subject.BROKER, Action.ALTER): _configs,
    (Subject.BROKER_LOGGER, Action.ALTER): _configs_with_kafkas_tool,
    (Subject.CLIENT_METRICS, Action.ALTER): _configs_with_kafkas_tool,
    (Subject.ACL, Action.CREATE): _acls,
    (Subject.ACL, Action.DELETE): _acls,
    (Subject.QUOTA, Action.ALTER): _quotas,
    (Subject.GROUP, Action.RESET_OFFSETS): _offsets,
    (Subject.GROUP, Action.DELETE_OFFSETS): _offsets,
    (Subject.GROUP, Action.DELETE): _offsets_of_deleted_group,
}

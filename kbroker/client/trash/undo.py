"""Tells the person who deletes something whether the deletion is final, and afterwards how to undo it.

The command line, `apply` and the console all take a `Forecast` before they ask for confirmation, and an `Undo` after the
deletion. Each of the two takes one round trip to each broker, for any number of topics.

Invariants
----------
- A lookup that fails or times out raises no error, because a deletion may be the fix for a full disk.
- An undo command is offered only after the brokers have reported a complete copy of that very deletion.
- No request needs a permission, because the brokers only omit what the user may not describe.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.errors import raise_error
from kbroker.client.preview.consequences import try_lookup
from kbroker.client.preview.deletions import LOOKUP_SECONDS, named
from kbroker.client.routing import ANY_BROKER
from kbroker.client.trash.deletions import Outlook, outlooks, restore_command
from kbroker.client.trash.entries import Entry, trash_of
from kbroker.client.trash.offsets import kept_groups
from kbroker.config.topics import TRASH_KEEP_MS
from kbroker.config.units import amount_text
from kbroker.model import is_repartition_topic
from kbroker.protocol.messages.trash_offsets import DescribeSavedOffsetsRequest

_DAY_MS = 86_400_000
_NO_ANSWER = "the brokers did not say whether the trash would keep it"


class Forecast(NamedTuple):
    """The outcome that the brokers expect for a deletion."""

    outlooks: dict[str, Outlook]  # by name. A topic that is missing or may not be described has none
    warnings: list[str]  # the deletions that are or may be final, with the reasons

    @property
    def is_final(self) -> bool:
        """Whether the trash is known to keep nothing."""
        return bool(self.outlooks) and all(each.why_final for each in self.outlooks.values())

    @property
    def is_disk_full(self) -> bool:
        """Whether a broker has reported a full disk."""
        return any(each.is_disk_full for each in self.outlooks.values())

    @property
    def keep_time(self) -> str:
        """The shortest time for which something would be kept, such as "a day", or "" if nothing would be."""
        keep_ms = min((each.keep_ms for each in self.outlooks.values() if not each.why_final), default=0)
        return "a day" if keep_ms == _DAY_MS else amount_text(TRASH_KEEP_MS, keep_ms) or ""


class Undo(NamedTuple):
    """The commands that undo a deletion."""

    commands: list[str]
    # A warning about the deletions that were not announced as final, but that have no command. Otherwise "".
    warning: str = ""


async def forecast_topics(cluster: Cluster, names: Sequence[str]) -> Forecast:
    """Return the forecast for deleting topics."""
    found = await try_lookup(cluster, outlooks(cluster, names), LOOKUP_SECONDS)
    if found is None:
        return Forecast({}, [f"the deletion of {named('topic', names)} may be final, because {_NO_ANSWER}"])
    by_reason = defaultdict(list)
    for name, outlook in found.items():
        if outlook.why_final:
            by_reason[outlook.why_final].append(name)
    return Forecast(
        found,
        [
            f"the deletion of {named('topic', some)} is final, because {why}"
            for why, some in by_reason.items()
        ],
    )


async def forecast_records(cluster: Cluster, name: str) -> Forecast:
    """Return the forecast for deleting some or all records of a topic."""
    outlook = (await try_lookup(cluster, outlooks(cluster, [name]), LOOKUP_SECONDS) or {}).get(name)
    if outlook is not None and is_repartition_topic(name):
        why = "the trash does not keep the records of a Kafka Streams repartition topic"
        outlook = outlook._replace(why_final=why)
    elif outlook is not None and outlook.lacks_room and not outlook.is_disk_full:
        # The brokers have measured the whole topic, and the deleted records may be much smaller.
        warning = "the deletion may be final, because the trash has no room for the whole topic"
        return Forecast({name: outlook._replace(why_final="")}, [warning])
    return _forecast_of(name, outlook)


async def forecast_group(cluster: Cluster, name: str) -> Forecast:
    """Return the forecast for deleting a group that has committed offsets."""

    async def ask() -> Outlook:
        if (response := await cluster.send_if_offered(DescribeSavedOffsetsRequest(), ANY_BROKER)) is None:
            return Outlook("this cluster has no trash")
        raise_error(response)
        why = f"the broker config {TRASH_KEEP_MS} is 0, or not all brokers have been upgraded"
        return Outlook("" if response.group_keep_ms else why, response.group_keep_ms)

    return _forecast_of(name, await try_lookup(cluster, ask(), LOOKUP_SECONDS))


def _forecast_of(name: str, outlook: Outlook | None) -> Forecast:
    if outlook is None:
        return Forecast({}, [f"the deletion may be final, because {_NO_ANSWER}"])
    why = outlook.why_final
    return Forecast({name: outlook}, [f"the deletion is final, because {why}"] if why else [])


async def undo_topics(
    cluster: Cluster, forecast: Forecast, deleted: Iterable[str], commands: ClusterCommands
) -> Undo:
    """Return the commands that restore these deleted topics. Only a name with several entries gets its own command."""
    expected = _not_final(forecast, deleted)
    entries = await _entries(cluster, expected)
    plain, lines, unconfirmed = [], [], []
    for name in expected:
        entry = _own_entry(forecast, name, entries)
        if entry is None or not entry.is_deleted or entry.incomplete:
            unconfirmed.append(name)
        elif _has_rivals(entry, entries):
            lines.append(restore_command(commands, name, topic_id=entry.id))
        else:
            plain.append(name)
    if plain:
        lines.insert(0, restore_command(commands, *plain))
    return Undo(lines, _unconfirmed(named("topic", unconfirmed), commands) if unconfirmed else "")


async def undo_records(
    cluster: Cluster, forecast: Forecast, name: str, cuts: Mapping[int, range], commands: ClusterCommands
) -> Undo:
    """Return the command that copies a topic with its deleted records. `cuts` has their offsets by partition."""
    if not (any(cuts.values()) and _not_final(forecast, [name])):
        return Undo([])
    entries = await _entries(cluster, [name])
    entry = _own_entry(forecast, name, entries)
    if entry is None or not all(
        entry.parts[index].has_end and entry.parts[index].first <= cut.start
        for index, cut in cuts.items()
        if cut
    ):
        return Undo([], _unconfirmed("these records", commands))
    return Undo([restore_command(commands, name, topic_id=entry.id if _has_rivals(entry, entries) else None)])


async def undo_group(cluster: Cluster, forecast: Forecast, name: str, commands: ClusterCommands) -> Undo:
    """Return the command that restores a deleted group."""
    if not forecast.keep_time:
        return Undo([])
    lines = await group_restores(cluster, [name], commands)
    return Undo(lines, "" if lines else _unconfirmed("the group's offsets", commands))


async def group_restores(cluster: Cluster, deleted: Sequence[str], commands: ClusterCommands) -> list[str]:
    """Return the commands that restore those of the deleted groups that the trash has.

    Only a name with several entries gets its own command.
    """
    kept = await try_lookup(cluster, kept_groups(cluster, deleted), LOOKUP_SECONDS) if deleted else []
    ids = defaultdict(list)
    for each in kept or ():
        ids[each.name].append(each.id)
    lines = [
        restore_command(commands, name, topic_id=ids[name][0], options=["--group"])
        for name in deleted
        if len(ids[name]) > 1
    ]
    if plain := [name for name in deleted if len(ids[name]) == 1]:
        lines.insert(0, restore_command(commands, *plain, options=["--group"]))
    return lines


def _not_final(forecast: Forecast, names: Iterable[str]) -> list[str]:
    return [name for name in names if name not in forecast.outlooks or not forecast.outlooks[name].why_final]


async def _entries(cluster: Cluster, names: Sequence[str]) -> dict[str, list[Entry]]:
    trash = await try_lookup(cluster, trash_of(cluster, names), LOOKUP_SECONDS) if names else None
    return {} if trash is None else trash.entries


def _own_entry(forecast: Forecast, name: str, entries: Mapping[str, list[Entry]]) -> Entry | None:
    """Return the entry of the topic that the forecast was about, and never that of another topic with its name."""
    topic_id = outlook.topic_id if (outlook := forecast.outlooks.get(name)) else None
    return next((each for each in entries.get(name, ()) if each.id == topic_id), None)


def _has_rivals(entry: Entry, entries: Mapping[str, list[Entry]]) -> bool:
    return any(each is not entry and each.is_restorable for each in entries[entry.name])


def _unconfirmed(what: str, commands: ClusterCommands) -> str:
    return (
        f"the brokers have not confirmed that the trash has a complete copy of {what}. Check with "
        f"`{commands.line('trash list')}`"
    )

"""The record of a promotion: a digest of each group's source offsets at the time a topic was promoted. Does no I/O.

A group that is ahead at the target has simply continued there, unless its source offsets have changed too. In that case
it has run in both clusters, and the output of one run may have been deleted. Only this record distinguishes the two
cases.

The record is a config of the promoted topic. So it is stored atomically with the topic's mirror state, never expires, is
included in backups, and is deleted with the topic. Digests keep it short and hide the groups' names from the topic's
users.

A group whose topics were all promoted has one digest of all its offsets. That digest reveals a change in any topic, even
one whose copy has since been deleted. A group that also reads topics which stay at the source has a digest of only this
topic.

Because deleting a topic deletes its record, each record also has the hashed names of all topics that were ever promoted
in this cluster. `history` uses them to detect a second promotion. Versions before 0.21 ignore the names, and drop them
when they update a record.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum
from fnmatch import fnmatchcase
from functools import cached_property
from hashlib import blake2b
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from kbroker.config.topic_state import MIRROR_GROUPS
from kbroker.model import PartitionKey

# Limits on the number of groups in one topic's `Record` and on the size of its `unchecked` patterns, because a config has
# at most 32,767 bytes. Groups beyond these limits are not checked.
GROUPS_MAX, PATTERN_BYTES_MAX = 800, 4000
# Limits on the number of topic names in one `Record` and in all of them together, because each broker holds them in
# memory. A second promotion of a topic whose name did not fit causes only a warning.
NAMES_MAX, ALL_NAMES_MAX = 500, 250_000
RECORD_BYTES_MAX = 32_700
_HASH_LENGTH = 8
_OF_ALL_TOPICS = "*"  # the prefix of a digest that covers all of a group's topics


class Movement(IntEnum):
    """Whether a group's source offsets have changed since a promotion. Across several topics, the highest value applies."""

    NONE = 0
    UNKNOWN = 1
    MOVED = 2


class AtSource:
    """A group's offsets in the source cluster.

    `is_complete` means that the offsets also cover the topics that the command does not select.
    """

    def __init__(self, offsets: Mapping[PartitionKey, int], *, is_complete: bool = False) -> None:
        self.offsets = offsets
        self.is_complete = is_complete

    @cached_property
    def digests(self) -> dict[str, str]:
        """The digest of each topic that has offsets."""
        rows: dict[str, list[tuple[int, int]]] = {}
        for (topic, index), offset in sorted(self.offsets.items()):
            rows.setdefault(topic, []).append((index, offset))
        return {topic: _hash(msgspec.json.encode(each).decode()) for topic, each in rows.items()}

    @cached_property
    def digest(self) -> str:
        """The digest of the offsets in all topics, or "" if there are no offsets."""
        return _OF_ALL_TOPICS + _hash(msgspec.json.encode(self.digests).decode()) if self.offsets else ""


class RecordedGroup(NamedTuple):
    """The data that a promotion stores about one group."""

    at_source: AtSource
    kept_in: Collection[str] = ()  # topics in which --keep-group leaves the group ahead of the source


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic's promotion record: digests of the groups' source offsets when it was promoted, stored as a JSON config."""

    # Offset digests by hashed group name. A group that is neither here nor in `unchecked` had no offsets.
    groups: dict[str, str] = {}
    # Shell patterns for the names of the groups whose source offsets were not recorded.
    unchecked: list[str] = []
    # Hashed names of the groups that --keep-group left ahead of the source.
    kept: list[str] = []
    # The concatenated hashes of the names of the topics that were promoted in this cluster, oldest first.
    names: str = ""
    # Whether `names` includes every topic that was in the promoted state at the same time as this one.
    has_all_names: bool = False

    def keeps(self, group: str) -> bool:
        """Return whether the user has accepted that the group is ahead of the source."""
        return bool(self.kept) and _hash(group) in self.kept

    def movement(self, topic: str, group: str, now: AtSource) -> Movement:
        """Compare a group's current source offsets with those recorded at the promotion."""
        recorded = self.groups.get(_hash(group))
        if recorded is None and any(fnmatchcase(group, each) for each in self.unchecked):
            return Movement.UNKNOWN
        recorded = recorded or ""
        present = now.digest if recorded.startswith(_OF_ALL_TOPICS) else now.digests.get(topic, "")
        if present == recorded:
            return Movement.NONE
        # If the group has no source offsets now, they may have expired, and may or may not have changed before that.
        return Movement.MOVED if present else Movement.UNKNOWN

    def __str__(self) -> str:
        return msgspec.json.encode(self).decode()


# The placeholder for a topic that an earlier version promoted without storing a `Record`. It marks all groups as unchecked.
MISSING = Record({}, ["*"])


def record_in(configs: Mapping[str, str]) -> Record:
    """Return the `Record` in a promoted topic's configs, or MISSING if it is absent or invalid."""
    try:
        return msgspec.json.decode(configs.get(MIRROR_GROUPS, ""), type=Record)
    except msgspec.DecodeError:
        return MISSING


def movement_in(records: Mapping[str, Record], group: str, now: AtSource) -> Movement:
    """Return whether a group's source offsets have changed since the promotion of any of these topics."""
    return max((each.movement(topic, group, now) for topic, each in records.items()), default=Movement.NONE)


def promoted_before(records: Iterable[Record], topics: Iterable[str]) -> list[str]:
    """Return the names in `topics` that were promoted before, according to any of `records`."""
    known = set(_names_in(records))
    return [each for each in topics if _hash(each) in known]


def with_names(records: Mapping[str, Record], stored: Mapping[str, Record]) -> dict[str, Record]:
    """Return every promoted topic's `Record`, with as many promoted topic names in `Record.names` as fit.

    `stored` has the records that are in the target cluster now, and `records` has new ones that override them.
    """
    every, found = {**stored, **records}, {}
    names = list(dict.fromkeys([*_names_in(stored.values()), *map(_hash, sorted(every))]))
    for topic, record in every.items():
        room = RECORD_BYTES_MAX - len(msgspec.json.encode(replace(record, names="", has_all_names=True)))
        count = min(NAMES_MAX, ALL_NAMES_MAX // len(every), room // _HASH_LENGTH)
        has_all = len(names) <= count and (topic not in stored or stored[topic].has_all_names)
        found[topic] = replace(record, names="".join(names[:count]), has_all_names=has_all)
    return found


def named_in(records: Iterable[Record], groups: Iterable[str]) -> set[str]:
    """Return the names in `groups` that had source offsets at any of the promotions in `records`."""
    keys = {key for record in records for key, digest in record.groups.items() if digest}
    return {each for each in groups if keys and _hash(each) in keys}


def renewed(
    records: Mapping[str, Record], found: Mapping[str, RecordedGroup], promoted: Collection[str]
) -> dict[str, Record]:
    """Return `records` updated with the current source offsets of the groups in `found`, and with `Record.names` empty.

    `promoted` lists the topics that count as promoted, including those in `records`.
    """
    digests = {topic: dict(record.groups) for topic, record in records.items()}
    kept = {topic: set(record.kept) for topic, record in records.items()}
    named: dict[str, set[str]] = {}  # by hashed group name, the topics whose `Record` lists the group
    for topic, record in records.items():
        for key in record.groups:
            named.setdefault(key, set()).add(topic)
    for group, (now, kept_in) in found.items():
        key, has_all = _hash(group), now.is_complete and all(each in promoted for each in now.digests)
        for topic in records.keys() & {*now.digests, *kept_in, *named.get(key, ())}:
            if topic in kept_in:
                kept[topic].add(key)
            if has_all or topic in kept_in or records[topic].movement(topic, group, now) is not Movement.NONE:
                digests[topic][key] = now.digest if has_all else now.digests.get(topic, "")
    return {topic: _limited(digests[topic], each.unchecked, kept[topic]) for topic, each in records.items()}


def _names_in(records: Iterable[Record]) -> list[str]:
    texts = dict.fromkeys(each.names for each in records)
    return [text[at : at + _HASH_LENGTH] for text in texts for at in range(0, len(text), _HASH_LENGTH)]


def _limited(groups: dict[str, str], unchecked: list[str], kept: set[str]) -> Record:
    if len(groups) > GROUPS_MAX or len(msgspec.json.encode(unchecked)) > PATTERN_BYTES_MAX:
        groups, unchecked = dict(list(groups.items())[:GROUPS_MAX]), MISSING.unchecked
    return Record(groups, unchecked, sorted(kept & groups.keys()))


def _hash(text: str) -> str:
    return b64encode(blake2b(text.encode(), digest_size=6).digest()).decode()

"""`Readers`: what DescribeReaders needs to tell whether a topic's consumers know their positions.

A consumer looks up its position after it gets an assignment, and only its next Fetch shows that it has done so. A test
that waits for a consumer therefore compares the time of a group's latest assignment with the time of each fetch.

Assignments are always recorded. So are lookups of the latest offset, with one entry of limited size for each request,
because they explain a timeout after the fact. Fetches are recorded only for the topics that somebody has asked about,
until nobody has asked for `WATCH_SECONDS`. Otherwise a Fetch does not call this module. Nothing here affects a response
to a Kafka client.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from kbroker.security.acls import Resource
from kbroker.server.recent_uses import NAME_CHARS_MAX

if TYPE_CHECKING:
    from kbroker.seams import Clock, Timer
    from kbroker.server.call import Call, Pausable
    from kbroker.server.fetch_sessions import FetchSession, FetchSessions, SessionPartition

WATCH_SECONDS = 600.0
# The most watched topics, recorded assignments, recorded lookups, and recorded fetches of all topics together. Beyond
# each limit, the oldest entry is forgotten.
TOPICS_MAX, ASSIGNMENTS_MAX, LOOKUPS_MAX, FETCHES_MAX = 100, 1000, 256, 10_000
LOOKUP_PARTITIONS_MAX = 100  # the most partitions of one request that are recorded

LatestOffset = tuple[bytes, int, int]  # a topic id, a partition and its latest offset


class Reading(NamedTuple):
    """A client's request for one partition."""

    client_id: str  # shortened to `NAME_CHARS_MAX`
    client_host: str
    topic_id: bytes
    partition: int
    offset: int
    at: float  # monotonic seconds


class Readers:
    """The latest assignments, offset lookups and fetches that this broker has served."""

    def __init__(self, sessions: FetchSessions, clock: Clock) -> None:
        self._sessions = sessions
        self._clock = clock
        # The time of each group's latest assignment, by shortened group id.
        self._assigned_at: dict[str, float] = {}
        # The time and results of each request, by client and first partition. A repeated request replaces its entry.
        self._lookups: dict[tuple[str, str, bytes, int], tuple[float, list[LatestOffset]]] = {}
        self._fetches: dict[tuple[Pausable, bytes, int], Reading] = {}
        # The name and id of each watched topic. Both are keys, because a Fetch may use either.
        self._watched: dict[str | bytes, tuple[str, bytes]] = {}
        self._timer: Timer | None = None

    def note_assignment(self, group_id: str) -> None:
        """Record that a member of the group is getting an assignment."""
        _put(self._assigned_at, group_id[:NAME_CHARS_MAX], self._clock.monotonic(), ASSIGNMENTS_MAX)

    def assigned_at(self, group_id: str) -> float:
        """Return the time of a group's latest assignment.

        If that time is unknown, as after the coordinator has moved, assume that the assignment happened now.
        """
        if group_id[:NAME_CHARS_MAX] not in self._assigned_at:
            self.note_assignment(group_id)
        return self._assigned_at[group_id[:NAME_CHARS_MAX]]

    def note_lookup(self, call: Call, offsets: list[LatestOffset]) -> None:
        """Record the latest offsets that one request has returned to a client."""
        if offsets:
            key = _client_of(call) + offsets[0][:2]
            _put(self._lookups, key, (self._clock.monotonic(), offsets), LOOKUPS_MAX)

    def lookups(self, topic_id: bytes) -> list[Reading]:
        """Return each client's last lookup of the latest offset in each partition of a topic."""
        last = {
            (client_id, host, index): Reading(client_id, host, topic_id, index, offset, at)
            for (client_id, host, _, _), (at, offsets) in self._lookups.items()
            for each, index, offset in offsets
            if each == topic_id
        }
        return list(last.values())

    def watch(self, name: str, topic_id: bytes) -> bool:
        """Record the topic's fetches from now on. Return whether the topic was not watched before."""
        is_new = topic_id not in self._watched
        for key in (name, topic_id):
            _put(self._watched, key, (name, topic_id), 2 * TOPICS_MAX)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.call_at(self._clock.monotonic() + WATCH_SECONDS, self._stop_watching)
        self._sessions.observe(self._on_fetch)
        return is_new

    def _stop_watching(self) -> None:
        self._sessions.observe(None)
        self._watched.clear()
        self._fetches.clear()

    def _on_fetch(self, call: Call, session: FetchSession) -> None:
        self.note_fetch(call, session.entries.values(), self._clock.monotonic())

    def note_fetch(self, call: Call, entries: Iterable[SessionPartition], at: float) -> None:
        """Record a Fetch of those `entries` that belong to a watched topic and that the client may read."""
        if (connection := call.connection) is None:
            return
        client = _client_of(call)
        for entry in entries:
            if (topic := self._watched.get(entry.topic)) and call.shows(Resource.TOPIC, topic[0]):
                reading = Reading(*client, topic[1], entry.index, entry.offset, at)
                _put(self._fetches, (connection, topic[1], entry.index), reading, FETCHES_MAX)

    def fetches(self, topic_id: bytes) -> list[Reading]:
        """Return each open connection's last fetch of each partition of a watched topic."""
        self._fetches = {key: each for key, each in self._fetches.items() if key[0].open}
        return [each for each in self._fetches.values() if each.topic_id == topic_id]


def _client_of(call: Call) -> tuple[str, str]:
    return (call.client_id or "")[:NAME_CHARS_MAX], call.client_host


def _put(entries: dict[Any, Any], key: Any, value: Any, size_max: int) -> None:
    """Store an entry as the newest one, and remove the oldest entry if there are too many."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > size_max:
        del entries[next(iter(entries))]

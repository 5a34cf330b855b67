"""`Notes` adds the changes that bypass the metadata log to the list of changes, such as those of groups and records.

After such a change, the broker proposes an empty AlterConfigs whose origin carries the entry. The response does not wait
for that proposal, so a crash or a lost quorum can lose the entry.

An application may commit offsets or delete records all the time. Its first change of a resource is proposed at once.
Further ones are merged, and proposed once a minute. Only one proposal is in progress at a time, so that notes cannot
crowd out other commands.

Each run of an operator's tool has the same client id, but a new connection. So the resets of different connections are
kept apart, and each connection's first one is proposed at once. This holds for only a few connections a minute, because
an application may reconnect for each commit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING

from msgspec.structs import replace

from kbroker.cluster.commands import AlterConfigs, Client, Note, Origin
from kbroker.cluster.log import ReplicatedLog
from kbroker.observe import logs
from kbroker.seams import Clock

if TYPE_CHECKING:
    from kbroker.cluster.changes.entries import Entry

HOLD_SECONDS = 60.0
# The most resources whose repeated changes are held back. Above it, each change of a further resource is proposed.
HELD_MAX = 10_000
# The most entries that are held back for one resource and connection. Further changes are merged even if they do not
# continue the last.
HELD_ENTRIES_MAX = 5
# The most connections whose changes of one resource are kept apart in a minute. Further connections count as one.
CONNECTIONS_MAX = 5
# The most notes in one command, and the most that wait for a proposal. Further notes are dropped.
PROPOSED_MAX, WAITING_MAX = 200, 10_000

# A client, and the subject and the name of a resource.
_Key = tuple[Client, str, str]


class Notes:
    """The entries that this broker has yet to propose."""

    def __init__(self, cluster: ReplicatedLog, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        # The resources with a note in the last minute, each with the times and the entries of any later changes, by
        # connection.
        self._held: dict[_Key, dict[int, list[tuple[int, Entry]]]] = {}
        self._last_connection = 0
        self._waiting: dict[Client, list[Note]] = {}
        self._waiting_count = 0
        self._is_proposing = False
        self._lost_count = 0

    def new_connection_number(self) -> int:
        """Return a number for `Entry.connection`. It comes from the clock, so that a restart does not repeat it."""
        self._last_connection = max(self._last_connection + 1, self._clock.wall_ms())
        return self._last_connection

    def add(self, client: Client, entry: Entry) -> None:
        """Note a change that `client` has just made."""
        from kbroker.cluster.changes.entries import ANY_CONNECTION, continues, merged, repeats

        now_ms, key = self._clock.wall_ms(), (client, entry.subject, entry.name)
        if not repeats(entry):
            self._release(key)  # keep the resource's entries in order
        elif (connections := self._held.get(key)) is not None:
            if entry.connection not in connections and len(connections) >= CONNECTIONS_MAX:
                entry = replace(entry, connection=ANY_CONNECTION)
            if (held := connections.get(entry.connection)) is not None:
                if held and (len(held) >= HELD_ENTRIES_MAX or continues(held[-1][1], entry)):
                    time_ms, earlier = held.pop()
                    entry = merged(earlier, entry, now_ms - time_ms)
                held.append((now_ms, entry))
                return
            connections[entry.connection] = []
        elif len(self._held) < HELD_MAX:
            self._hold(key, [entry.connection])
        self._queue(client, now_ms, entry)

    def stop(self) -> None:
        """Propose all remaining notes at once, because the broker is shutting down."""
        for key in self._held:
            self._release(key)
        while self._waiting:
            self._propose()

    def _hold(self, key: _Key, connections: list[int]) -> None:
        self._held[key] = {each: [] for each in connections}
        self._later(HOLD_SECONDS, partial(self._end_minute, key))

    def _end_minute(self, key: _Key) -> None:
        if busy := self._release(key):
            self._hold(key, busy)
        else:
            del self._held[key]

    def _release(self, key: _Key) -> list[int]:
        """Queue the held entries of a resource, and return the connections that had any."""
        busy = {each: held for each, held in self._held.get(key, {}).items() if held}
        for time_ms, entry in sorted(chain(*busy.values()), key=itemgetter(0)):
            self._queue(key[0], time_ms, entry)
        for held in busy.values():
            held.clear()
        return list(busy)

    def _queue(self, client: Client, time_ms: int, entry: Entry) -> None:
        from kbroker.cluster.changes.entries import encode

        if self._waiting_count >= WAITING_MAX:
            self._lost_count += 1
            return
        self._waiting.setdefault(client, []).append((time_ms, encode(entry)))
        self._waiting_count += 1
        if not self._is_proposing:
            # Wait for the end of the request, so that its notes share a proposal.
            self._is_proposing = True
            self._later(0, self._propose_next)

    def _propose_next(self) -> None:
        self._is_proposing = bool(self._waiting)
        if self._waiting:
            self._propose()

    def _propose(self) -> None:
        client = next(iter(self._waiting))
        notes = self._waiting.pop(client)
        if rest := notes[PROPOSED_MAX:]:
            self._waiting[client] = rest
        del notes[PROPOSED_MAX:]
        self._waiting_count -= len(notes)
        command = AlterConfigs([], origin=Origin(self._clock.wall_ms(), client, notes))
        self._cluster.propose(command, partial(self._proposed, len(notes)))

    def _proposed(self, count: int, result: object, error: BaseException | None) -> None:
        lost, self._lost_count = self._lost_count + (count if error else 0), 0
        if lost:
            why = str(error) if error else "too many changes at once"
            logs.get_logger("cluster").warning("changes may be missing from the list", count=lost, why=why)
        self._later(0, self._propose_next)

    def _later(self, seconds: float, call: Callable[[], None]) -> None:
        self._clock.call_at(self._clock.monotonic() + seconds, call)

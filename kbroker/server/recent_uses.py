"""`RecentUses`: the topics that one connection has lately written or read, and its groups, for DescribeClients.

Handlers note a use after they have authorized it. That must cost a request next to nothing, so it reads no clock:
`Connections` tells each connection when a minute has passed. Most connections repeat one use, which therefore has
fields of its own. Only a second use allocates a dictionary, and a connection without recent uses has no object at all.

Fetches in a session do not name their quiet topics. So a session notes all its topics when it gains a partition, and
then with one request in `SESSION_NOTE_SECONDS`.

Invariants
----------
- A use is kept for `WINDOW_MINUTES` and less than a minute more, unless newer ones displace it.
- One more use than `USES_MAX` is kept. While that one is recent, others may have been displaced.
"""

from __future__ import annotations

from typing import Final

# The default of connections.max.idle.ms: a connection that is silent for longer is closed anyway.
WINDOW_MINUTES: Final = 10
# Uses of a connection, of about 100 bytes each and a group's id. Beyond that, its list is reported as incomplete.
USES_MAX: Final = 100
# A longer group id, which may have 32 KiB, is not kept, and makes the list incomplete. No topic's name is longer.
NAME_CHARS_MAX: Final = 256
SESSION_NOTE_SECONDS: Final = 10.0

# The kinds of use.
WRITTEN_TOPIC: Final = 0
READ_TOPIC: Final = 1
GROUP: Final = 2

Use = tuple[int, str]  # kind and name


class RecentUses:
    """The uses of one connection. The empty name stands for all that are too long."""

    __slots__ = ("_earlier", "_kind", "_minute", "_name", "_noted_minute")

    def __init__(self, kind: int, name: str) -> None:
        self._minute = 0  # counted from the first use
        # the latest use
        self._kind = kind
        self._name = _kept(name)
        self._noted_minute = 0
        self._earlier: dict[Use, int] | None = None  # the minute of each other use, the oldest first

    def note(self, kind: int, name: str) -> None:
        """Make a use the latest one."""
        if kind != self._kind or name != self._name:
            earlier = self._earlier
            if earlier is None:
                earlier = self._earlier = {}
            earlier[self._kind, self._name] = self._noted_minute
            self._kind, self._name = kind, _kept(name)
            earlier.pop((kind, self._name), None)
            if len(earlier) > USES_MAX:
                del earlier[next(iter(earlier))]
        self._noted_minute = self._minute

    def pass_minute(self) -> bool:
        """Forget the uses that have left the window. Tell whether any remains."""
        self._minute += 1
        first_minute, earlier = self._minute - WINDOW_MINUTES, self._earlier
        if earlier and next(iter(earlier.values())) < first_minute:
            self._earlier = {use: minute for use, minute in earlier.items() if minute >= first_minute} or None
        return self._noted_minute >= first_minute

    def has_consumed(self) -> bool:
        """Tell whether the connection has read a topic or taken part in a group."""
        return self._kind != WRITTEN_TOPIC or any(use[0] != WRITTEN_TOPIC for use in self._earlier or {})

    def listed(self) -> tuple[list[Use], bool]:
        """Return the uses, and whether they are complete."""
        uses = [*(self._earlier or {}), (self._kind, self._name)]
        named = [use for use in uses[-USES_MAX:] if use[1]]
        return named, len(named) == len(uses)


def _kept(name: str) -> str:
    return name if len(name) <= NAME_CHARS_MAX else ""

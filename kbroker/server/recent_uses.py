"""`RecentUses`: the topics that one connection has lately written or read, and its groups, for DescribeClients.

Handlers record a use after they have authorized it. To keep that cheap, recording does not read the clock. Instead,
`Connections` notifies each connection once a minute. Most connections repeat a single use, so the latest use has its own
fields, and only a second use allocates a dictionary. A connection without recent uses has no `RecentUses` at all.

Incremental fetches do not list their idle topics. So a session records all its topics when it gains a partition, and
then once every `SESSION_NOTE_SECONDS`.

Invariants
----------
- A use is kept for `WINDOW_MINUTES` and less than a minute more, unless newer ones displace it.
- Up to `USES_MAX` + 1 uses are kept. The extra use shows that the list may be incomplete.
"""

from __future__ import annotations

from typing import Final

# How long a use is remembered. This is the default of connections.max.idle.ms, after which a silent connection is closed.
WINDOW_MINUTES: Final = 10
# The maximum number of topics and groups listed per connection, at about 100 bytes each plus any group id. Above it, the
# list is reported as incomplete.
USES_MAX: Final = 100
# A longer group id, which can have 32 KiB, is not stored, and the list is reported as incomplete. Topic names always fit.
NAME_CHARS_MAX: Final = 256
SESSION_NOTE_SECONDS: Final = 10.0
# The most group members that are remembered per connection. Nearly all clients have a connection for each member.
MEMBERS_MAX: Final = 16

# The ways in which a connection can use a topic or group.
WRITTEN_TOPIC: Final = 0
READ_TOPIC: Final = 1
GROUP: Final = 2

Use = tuple[int, str]  # WRITTEN_TOPIC, READ_TOPIC or GROUP, and the topic name or group id


class RecentUses:
    """The topics and groups that one connection recently used. Names that are too long are stored as an empty string."""

    __slots__ = ("_earlier", "_kind", "_minute", "_name", "_noted_minute")

    def __init__(self, kind: int, name: str) -> None:
        # The minutes since this object was created.
        self._minute = 0
        # The kind, name and minute of the latest use.
        self._kind = kind
        self._name = _kept(name)
        self._noted_minute = 0
        self._earlier: dict[Use, int] | None = None  # the minute of each other use, the oldest first

    def note(self, kind: int, name: str) -> None:
        """Record a use of a topic or group, which becomes the latest use."""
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
        """Advance by one minute, and forget uses older than `WINDOW_MINUTES`. Return whether any use remains."""
        self._minute += 1
        first_minute, earlier = self._minute - WINDOW_MINUTES, self._earlier
        if earlier and next(iter(earlier.values())) < first_minute:
            self._earlier = {use: minute for use, minute in earlier.items() if minute >= first_minute} or None
        return self._noted_minute >= first_minute

    def has_consumed(self) -> bool:
        """Tell whether the connection has read a topic or taken part in a group."""
        return self._kind != WRITTEN_TOPIC or any(use[0] != WRITTEN_TOPIC for use in self._earlier or {})

    def listed(self) -> tuple[list[Use], bool]:
        """Return the recently used topics and groups, and whether that list is complete."""
        uses = [*(self._earlier or {}), (self._kind, self._name)]
        named = [use for use in uses[-USES_MAX:] if use[1]]
        return named, len(named) == len(uses)


def _kept(name: str) -> str:
    return name if len(name) <= NAME_CHARS_MAX else ""

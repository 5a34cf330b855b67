"""`Timeline` and `Request`: the test's view of the requests and events that a `FaultyBroker` has recorded."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any

from kbroker.errors import ErrorCode
from kbroker.protocol.codec import decode
from kbroker.protocol.messages import REQUESTS, RESPONSES
from kbroker.testing.faults.notes import Arrival, End, Event, Page, Response
from kbroker.testing.faults.rules import API_KEYS, Filter

# The printed timeline shows this many of the last lines, and at most as many earlier faults and events.
LINES_MAX = 100
# The maximum number of topics or partitions listed on one line. The rest are shown as a count.
SHOWN_PARTITIONS_MAX = 6
# Clients send these requests periodically, so identical ones without a fault or error share one line with a count.
_REPEATED_APIS = ("ApiVersions", "Fetch", "Heartbeat", "Metadata", "OffsetCommit")


class Request:
    """A client request that a `FaultyBroker` has recorded, as returned by `requests` and `wait_for`.

    A response that arrives later appears after the next call to `requests`, `wait_for` or `timeline`.

    Attributes:
        number: A number that increases in order of arrival. The numbers are not consecutive.
        connection: The number of the client's connection, from 1. It tells apart clients with the same client id.
        api: The Kafka API name, such as "Produce".
        version: The API version.
        client_id: The client id from the request header.
        seconds: The time of arrival, in seconds since the broker first started.
        fault: The fault that hit the request, such as "lose_response", or `None`.
    """

    def __init__(self, number: int, connection: int, arrival: Arrival) -> None:
        self.number = number
        self.connection = connection
        self.api = arrival.api
        self.version = arrival.version
        self.client_id = arrival.client_id
        self.seconds = arrival.seconds
        self.fault = arrival.fault
        self._arrival = arrival
        self._response: Response | None = None
        self._end: End | None = None

    @cached_property
    def request(self) -> Any:
        """The decoded request, with the fields of Kafka's schema in snake case."""
        return decode(REQUESTS[API_KEYS[self.api]], self.version, self._arrival.body)

    @property
    def response(self) -> Any:
        """The decoded response, even if a fault kept it from being sent. `None` if the broker has not built a response."""
        noted = self._response
        return None if noted is None else decode(RESPONSES[API_KEYS[self.api]], self.version, noted.body)

    @property
    def answered(self) -> bool:
        """Whether the broker has sent the response."""
        return self._response is not None and self._end is not None and not self._end.closed

    @property
    def error(self) -> str | None:
        """The name of the first error code in the response. `None` if there is no error or no response."""
        return ErrorCode(self._response.errors[0]).name if self._response and self._response.errors else None

    @property
    def group(self) -> str | None:
        """The first group id in the request, or `None` if it has no group id."""
        return next(iter(self.named("group")), None)

    @property
    def topics(self) -> list[str]:
        """The names of the topics in the request. Topic ids are resolved to names."""
        return self.named("topic")

    @property
    def offsets(self) -> dict[tuple[str, int], int]:
        """The offsets that the request commits or fetches from, by topic and partition."""
        return {
            (topic, partition): offset
            for _, _, topic, partition, offset in self._arrival.places
            if topic is not None and partition is not None and offset is not None
        }

    @property
    def is_decided(self) -> bool:
        """Whether the broker has built the response, or will never build one."""
        return self._response is not None or self._end is not None or self.fault == "disconnect"

    def named(self, keyword: str) -> list[Any]:
        """Return the request's distinct values for a filter keyword, such as "topic" or "client_id"."""
        resources = self._arrival.places
        values = (
            [self.client_id] if keyword == "client_id" else [getattr(each, keyword) for each in resources]
        )
        return [value for value in dict.fromkeys(values) if value is not None]

    def matches(self, chosen: Filter) -> bool:
        """Return whether this request matches the filter."""
        return chosen.matches(self.api, self.client_id, self._arrival.places)

    def update(self, note: Response | End) -> None:
        """Record the response to this request, or the end of its processing. Only `Timeline` calls this method."""
        if isinstance(note, Response):
            self._response = note
        else:
            self._end = note

    def __str__(self) -> str:
        named = [f"{kind}={name}" for kind in ("group", "transactional_id") for name in self.named(kind)]
        partitions = [
            topic + ("" if partition is None else f"-{partition}") + ("" if offset is None else f"@{offset}")
            for _, _, topic, partition, offset in self._arrival.places
            if topic is not None
        ]
        if len(partitions) > SHOWN_PARTITIONS_MAX:
            partitions[SHOWN_PARTITIONS_MAX:] = [f"and {len(partitions) - SHOWN_PARTITIONS_MAX} more"]
        fault = f"  <== {self.fault}" if self.fault else ""
        return f"{' '.join([self.api, *named, *partitions])} -> {self._outcome()}{fault}"

    def __repr__(self) -> str:
        return f"<Request of {self.client_id!r}: {self}>"

    def _outcome(self) -> str:
        closed = self._end is not None and self._end.closed
        if self._response is None:
            return "connection closed" if closed else "waiting" if self._end is None else "no response"
        errors = ", ".join(ErrorCode(code).name for code in dict.fromkeys(self._response.errors)) or "ok"
        return errors + (
            "" if self.answered else ", not sent: connection closed" if closed else ", not sent yet"
        )


class Timeline:
    """The requests and events of one broker, in order."""

    def __init__(self) -> None:
        self.position = 0  # the position of the next entry to read from the broker's request log
        self.is_whole = True  # False once the broker has dropped a log entry that was not read yet
        self._entries: dict[int, Request | Event] = {}  # by the position of the `Arrival` or `Event`
        self._connections: dict[str, int] = {}  # connection numbers, by the client's address

    def extend(self, page: Page) -> None:
        """Add the requests, responses and events in `page` that the timeline does not have yet."""
        self.is_whole &= page.first <= self.position
        for position, note in enumerate(page.notes, page.first):
            if position < self.position:
                continue
            self.position = position + 1
            if isinstance(note, Arrival):
                connection = self._connections.setdefault(note.peer, len(self._connections) + 1)
                self._entries[position] = Request(position, connection, note)
            elif isinstance(note, Event):
                self._entries[position] = note
            elif isinstance(request := self._entries.get(note.request), Request):
                request.update(note)

    def requests(self, chosen: Filter) -> list[Request]:
        """Return the requests that match the filter, in order of arrival."""
        return [each for each in self._entries.values() if isinstance(each, Request) and each.matches(chosen)]

    def __str__(self) -> str:
        lines = list(_lines(self._entries.values()))
        earlier, last = lines[:-LINES_MAX], lines[-LINES_MAX:]
        marked = [line for line in earlier if line.is_marked][:LINES_MAX]
        width = max((len(line.client) for line in marked + last), default=0)
        texts = [line.text(width) for line in marked + last]
        if len(marked) < len(earlier):
            texts.insert(len(marked), f"({len(earlier) - len(marked)} lines before this one are left out)")
        return "\n".join(texts)


class _Line:
    """A line of the printed timeline."""

    def __init__(self, entry: Request | Event) -> None:
        self.seconds = entry.seconds
        self.client = "(test)" if isinstance(entry, Event) else f"#{entry.connection} {entry.client_id or ''}"
        self.words = entry.text if isinstance(entry, Event) else str(entry)
        self.is_marked = isinstance(entry, Event) or entry.fault is not None
        self.count = 1

    def text(self, client_width: int) -> str:
        count = f"  ({self.count} times)" if self.count > 1 else ""
        return f"{self.seconds:8.3f}  {self.client:<{client_width}}  {self.words}{count}"


def _lines(entries: Iterable[Request | Event]) -> Iterator[_Line]:
    # The printed line of each periodic request, by client and text, so that a repeat only increases that line's count.
    # An event, a fault, an error or a request that is not periodic clears this dict.
    repeatable: dict[tuple[str, str], _Line] = {}
    for entry in entries:
        line = _Line(entry)
        if isinstance(entry, Event) or entry.api not in _REPEATED_APIS or entry.fault or entry.error:
            repeatable.clear()
        elif (earlier := repeatable.setdefault((line.client, line.words), line)) is not line:
            earlier.count += 1
            continue
        yield line

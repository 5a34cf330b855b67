"""The notes that a broker takes of requests and events, as they travel to the test's process. Data only."""

from __future__ import annotations

from msgspec import Struct

from kbroker.testing.faults.places import Place


class Arrival(Struct, frozen=True, tag=True):
    """A request has arrived."""

    seconds: float  # since the broker's first start
    api: str
    version: int
    client_id: str | None
    peer: str  # the client's end of the connection, as host:port
    places: list[Place]
    body: bytes
    fault: str | None


class Response(Struct, frozen=True, tag=True):
    """The broker has a response, which may yet be delayed or lost."""

    request: int  # the position of its Arrival
    errors: list[int]
    body: bytes


class End(Struct, frozen=True, tag=True):
    """The broker is done with a request."""

    request: int
    closed: bool  # the connection closed in place of a response


class Event(Struct, frozen=True, tag=True):
    """The test has done something to the broker."""

    seconds: float
    text: str


Note = Arrival | Response | End | Event


class Page(Struct, frozen=True):
    """Notes that follow each other. A note's position counts all notes before it."""

    first: int  # the position of the first one
    notes: list[Note]
    seconds: float  # the time of the reading

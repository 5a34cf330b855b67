"""Data classes for the entries of a `FaultyBroker`'s log of requests and events, which the test process reads.

An entry is called a *note*.
"""

from __future__ import annotations

from msgspec import Struct

from kbroker.testing.faults.resources import RequestResource


class Arrival(Struct, frozen=True, tag=True):
    """A request has arrived."""

    seconds: float  # the arrival time, in seconds since the broker's first start
    api: str
    version: int
    client_id: str | None
    peer: str  # the client's end of the connection, as host:port
    places: list[RequestResource]
    body: bytes
    fault: str | None


class Response(Struct, frozen=True, tag=True):
    """The broker has built a response, which a fault may still delay or drop."""

    request: int  # the position of the request's `Arrival` in the request log
    errors: list[int]
    body: bytes


class End(Struct, frozen=True, tag=True):
    """The broker is done with a request."""

    request: int
    closed: bool  # whether the connection closed before a response was sent


class Event(Struct, frozen=True, tag=True):
    """The test has planned a fault, or triggered an event such as a rebalance."""

    seconds: float
    text: str


Note = Arrival | Response | End | Event


class Page(Struct, frozen=True):
    """Consecutive entries (notes) of the broker's request log. A note's position is the number of notes before it."""

    first: int  # the position of the first note in `notes`
    notes: list[Note]
    # When this page was read from the broker, in seconds since the broker's first start.
    seconds: float

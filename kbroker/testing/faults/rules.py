"""`Filter`, `Action` and `Rule`, which describe a fault, and the validation of a test's fault arguments."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from math import isfinite
from typing import Any, Literal, TypedDict

from msgspec import Struct

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import APIS
from kbroker.testing.faults.resources import RequestResource, kinds_named_by

__tracebackhide__ = True  # makes pytest report an invalid argument at the test's own line

# SASL requests get no faults and are not recorded, because they take over the connection and carry passwords.
LOGIN_APIS = ("SaslHandshake", "SaslAuthenticate")
API_KEYS = {name: key for key, (_, name) in APIS.items() if name not in LOGIN_APIS}
# The error message for an unknown name lists all valid names if there are at most this many.
LISTED_MAX = 10


class Filters(TypedDict, total=False):
    """The keyword arguments that select requests in the methods of `FaultyBroker`."""

    topic: str
    partition: int
    group: str
    transactional_id: str
    client_id: str


class Filter(Struct, frozen=True):
    """The conditions that a request must match. A field that is None matches any value."""

    api: str | None = None
    topic: str | None = None
    partition: int | None = None
    group: str | None = None
    transactional_id: str | None = None
    client_id: str | None = None

    def matches(self, api: str, client_id: str | None, resources: Iterable[RequestResource]) -> bool:
        """Return whether a request matches the API and client id, and one of its `resources` matches the other fields."""
        return (
            self.api in (None, api)
            and self.client_id in (None, client_id)
            and any(map(self.covers, resources))
        )

    def covers(self, resource: RequestResource) -> bool:
        """Return whether one `RequestResource` of a request matches the topic, partition, group and transactional id."""
        return (
            self.topic in (None, resource.topic)
            and self.partition in (None, resource.partition)
            and self.group in (None, resource.group)
            and self.transactional_id in (None, resource.transactional_id)
        )

    def keywords(self) -> dict[str, Any]:
        """Return the filter keywords that are set, with their values. The API is not included."""
        return {name: value for name in Filters.__annotations__ if (value := getattr(self, name)) is not None}

    def __str__(self) -> str:
        given = ", ".join(f"{name}={value!r}" for name, value in self.keywords().items())
        return (self.api or "any request") + (f" with {given}" if given else "")


class Action(Struct, frozen=True):
    """The effect that a fault has on a request."""

    kind: Literal["error", "lose_response", "disconnect", "delay", "rebalance"]
    error: ErrorCode = ErrorCode.NONE
    carried_out: bool = False  # the request takes effect in spite of its error
    seconds: float = 0.0

    def __str__(self) -> str:
        if self.kind == "error":
            return f"error {self.error.name}" + (" (carried out)" if self.carried_out else "")
        return f"delay {self.seconds:g} s" if self.kind == "delay" else self.kind


class Rule(Struct, tag=True):
    """A fault that a test has planned, with its counts of matches and hits."""

    action: Action
    filter: Filter
    nth: int = 1
    times: int | None = 1  # the number of requests to hit, or None for no limit
    optional: bool = False  # whether the test passes even if the fault hits nothing
    matched: int = 0  # the number of matching requests since the fault was planned
    hits: int = 0
    cancelled: bool = False

    @property
    def is_due(self) -> bool:
        """Whether the fault should hit the request that has just matched, according to `nth` and `times`."""
        return self.matched >= self.nth and (self.times is None or self.hits < self.times)

    def __str__(self) -> str:
        nth = f", nth={self.nth}" if self.nth > 1 else ""
        times = f", times={self.times}" if self.times != 1 else ""
        return f"{self.action} for {self.filter}{nth}{times}"


def checked_filter(api: str | None, keywords: Mapping[str, Any], others: Iterable[str] = ()) -> Filter:
    """Validate the arguments and return a `Filter`. Raises TypeError or ValueError if they are invalid.

    `others` lists the calling method's other keywords, which are suggested for a misspelled keyword.
    """
    if api in LOGIN_APIS:
        raise ValueError(f"{api} belongs to a login, which has no faults and is not recorded")
    if api is not None and api not in API_KEYS:
        raise ValueError(f"there is no API {api!r}{suggestion(api, API_KEYS)}")
    known = list(Filters.__annotations__)
    for name, value in keywords.items():
        if name not in known:
            raise TypeError(f"there is no filter {name!r}{suggestion(name, [*known, *others])}")
        if name == "partition":
            check_count(name, value, at_least=0)
        else:
            check_name(name, value)
        if api is not None and name not in (named := kinds_named_by(API_KEYS[api]) | {"client_id"}):
            raise ValueError(f"{api} requests name no {name}: filter them by {', '.join(sorted(named))}")
    return Filter(api, **keywords)


def checked_error(error: str | int) -> ErrorCode:
    """Return the error with this name or code, or raise ValueError."""
    names = [code.name for code in ErrorCode if code]
    if error in names:
        return ErrorCode[str(error)]
    if isinstance(error, int) and error in [code.value for code in ErrorCode if code]:
        return ErrorCode(error)
    near = suggestion(error, names) if isinstance(error, str) else ""
    raise ValueError(f"there is no error {error!r}{near or ': kbroker.testing.ErrorCode lists them'}")


def check_name(name: str, value: object) -> None:
    """Raise TypeError unless the argument is a string."""
    if not isinstance(value, str):
        raise TypeError(f"{name}={value!r}: give a str")


def check_count(name: str, value: object, *, at_least: int = 1) -> None:
    """Raise ValueError unless the argument is an integer of at least `at_least`."""
    if isinstance(value, bool) or not isinstance(value, int) or value < at_least:
        raise ValueError(f"{name}={value!r}: give a whole number, {at_least} or more")


def check_duration(name: str, value: object) -> None:
    """Raise ValueError unless the argument is a finite, non-negative number."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not isfinite(value) or value < 0:
        raise ValueError(f"{name}={value!r}: give a number, 0 or more")


def suggestion(word: object, names: Iterable[str]) -> str:
    """Return a hint to append to an error about the unknown name `word`: the closest `names`, or all if there are few."""
    by_letters = {_letters(name): name for name in names}
    letters = _letters(str(word))
    if letters in by_letters:
        near = [letters]
    else:
        near = get_close_matches(letters, by_letters) or [each for each in by_letters if letters in each][:3]
    if near:
        return f": did you mean {' or '.join(repr(by_letters[each]) for each in near)}?"
    if 0 < len(by_letters) <= LISTED_MAX:
        return f": choose among {', '.join(map(repr, sorted(by_letters.values())))}"
    return ""


def _letters(name: str) -> str:
    return name.lower().replace("_", "")

"""Sends a request to the destination that `routing` gives, and retries it as far as that is safe.

A request may have several *items*, such as topics or partitions, and a broker may accept only some of them. Each
attempt therefore builds a request from the items that are still open. An item stays open until it has a result that is
not retried, or until the cluster's retry time is over.

Invariant: once an attempt to change an item has an unknown outcome, every later error of that item is an
OutcomeUnknown. So a caller never reports a failure for a change that may have been made.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Iterator, Mapping
from functools import cache
from typing import Any, Generic, NamedTuple, Protocol, TypedDict, TypeVar

from kbroker.client.changes import Effect, effect_of
from kbroker.client.connection import RESPONSE_SECONDS_MAX, Address, Connection
from kbroker.client.errors import ClientError, Disconnected, OutcomeUnknown, Silent, TlsRefused, error_of
from kbroker.client.routing import (
    REFUSALS,
    TRANSIENT,
    To,
    destination_of,
    is_repeatable,
    is_transient,
    retried_errors,
    route_of,
)
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.wire import ARRAY, Message

K = TypeVar("K", bound=Hashable)

# The iterations that the event loop gets to notice closed connections, before a request that cannot be repeated. The loop
# does not run during a confirmation prompt, and a broker may have closed an idle connection meanwhile.
NOTICE_TURNS = 5


class Options(TypedDict, total=False):
    """The options of `Cluster.send` and `Cluster.send_each`."""

    oldest: int  # the range of API versions
    newest: int
    within: float  # the time limit for one response, in seconds
    patient: bool  # use the separate connection for long-running requests
    also: frozenset[ErrorCode]  # further errors to retry, such as an unknown topic just after its creation
    final: frozenset[ErrorCode]  # errors to return at once, because the caller has a use for them
    is_declared: bool  # repeat even a removal, because a file declares that the entry must not exist
    retry_seconds: float  # replaces the cluster's time limit for retries


class Result(NamedTuple):
    """The result of one item."""

    entry: Any  # the item's part of the last response, or None without one
    error: KafkaError | None
    may_be_changed: bool = False  # the outcome of one of the attempts is unknown

    def response_to(self, request: Message) -> Any:
        """Return the response of `Cluster.exchange`. Raise the error if there is none, or if the outcome is unknown."""
        error = self.error
        is_unknown = isinstance(error, OutcomeUnknown) and error.code not in route_of(request).results
        if error is not None and (self.entry is None or is_unknown):
            raise error
        return self.entry


class Router(Protocol):
    """The part of `Cluster` that a delivery uses."""

    brokers: dict[int, Address]

    def backoff(self, seconds: float | None) -> Callable[[], Awaitable[bool]]: ...
    async def by_leader(self, tps: Collection[Any]) -> Mapping[int, list[Any]]: ...
    async def route(self, request: Message, node: int | None, *, patient: bool) -> Connection: ...


class Delivery(Generic[K]):
    """The attempts to get a result for each of some items.

    `build` returns the request for some of the items, and `entries_of` finds those items' entries in its response.
    """

    def __init__(
        self,
        cluster: Router,
        items: Iterable[K],
        build: Callable[[list[K]], Message],
        entries_of: Callable[[Any, list[K]], Mapping[K, Any]],
        node: int | None,
        options: Options,
    ) -> None:
        self._cluster, self._build, self._entries_of = cluster, build, entries_of
        self._node, self._options = node, options
        self._open = dict.fromkeys(items)
        self._results = dict.fromkeys(self._open, Result(None, None))
        self._undecided: set[K] = set()  # the items that an attempt may have changed
        sample = build(list(self._open))
        self._first: Message | None = sample  # the request for all items, until it is sent
        self._to = destination_of(sample, node).to
        self._is_repeatable = options.get("is_declared", False) or is_repeatable(sample)
        # Whether an unknown outcome matters to the caller. It does not for a read or a group member's request.
        self._is_change = effect_of(sample) is Effect.ADMIN or not self._is_repeatable
        self._also = options.get("also", frozenset())
        retried = retried_errors(sample, may_repeat=self._is_repeatable)
        self._retried = (retried | self._also) - options.get("final", frozenset())
        self._normal = route_of(sample).results

    async def run(self, *, by_leader: bool) -> dict[K, Result]:
        """Return the result of each item. With `by_leader`, the items of a request for leaders are partitions.

        A failure of the whole request is raised, unless that would hide a change that was or may have been made.
        """
        for _ in range(0 if self._is_repeatable else NOTICE_TURNS):
            await asyncio.sleep(0)
        pause = self._cluster.backoff(self._options.get("retry_seconds"))
        while True:
            try:
                await self._attempt(by_leader=by_leader and self._to is To.LEADER)
            except (KafkaError, ClientError) as error:
                if self._may_pass(error) and await pause():
                    continue
                if not self._undecided and not (self._is_change and len(self._open) < len(self._results)):
                    raise
                self._fail(list(self._open), error)
            if not self._open or not await pause():
                return self._results

    def _may_pass(self, error: Exception) -> bool:
        # After Silent, the request has already waited as long as its caller allows.
        if isinstance(error, Silent | TlsRefused):
            return False
        awaits_restart = self._to is not To.BROKER and bool(self._cluster.brokers)
        return is_transient(error, self._also, awaits_restart=awaits_restart)

    async def _attempt(self, *, by_leader: bool) -> None:
        if by_leader:
            shares = await self._cluster.by_leader(self._open)
            await all_of(self._ask(node, items) for node, items in shares.items())
        else:
            await self._ask(self._node, list(self._open))

    async def _ask(self, node: int | None, items: list[K]) -> None:
        first, self._first, options = self._first, None, self._options
        request = first if first is not None and len(items) == len(self._results) else self._build(items)
        connection = await self._cluster.route(request, node, patient=options.get("patient", False))
        try:
            response = await connection.ask(
                request,
                oldest=options.get("oldest", 0),
                newest=options.get("newest", 99),
                within=options.get("within", RESPONSE_SECONDS_MAX),
            )
        except Disconnected as error:
            self._undecided.update(items if self._is_change else ())
            if self._is_repeatable:
                raise
            self._fail(items, error)
            return
        is_rejected = getattr(response, "error_code", 0)
        entries = dict.fromkeys(items, response) if is_rejected else self._entries_of(response, items)
        for item in items:
            if item in entries:
                self._record(item, entries[item])
            else:
                self._undecided.update([item] if self._is_change else ())
                self._fail(
                    [item], KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, "the broker returned no result")
                )

    def _record(self, item: K, entry: Any) -> None:
        errors = list(_errors_in(entry))
        codes = {each.code if each else ErrorCode.NONE for each in errors}
        if self._is_change and (codes & TRANSIENT) - REFUSALS - self._normal:
            self._undecided.add(item)
        self._set(item, entry, next(filter(None, errors), None))
        # A change that cannot be repeated is sent again only if no part of it was accepted.
        if not (codes & self._retried if self._is_repeatable else codes <= self._retried):
            del self._open[item]

    def _fail(self, items: list[K], error: Exception) -> None:
        if not isinstance(error, KafkaError):
            error = KafkaError(ErrorCode.NETWORK_EXCEPTION, str(error))
        for item in items:
            self._set(item, None, error)
            del self._open[item]

    def _set(self, item: K, entry: Any, error: KafkaError | None) -> None:
        is_undecided = item in self._undecided
        if error is not None and is_undecided:
            error = OutcomeUnknown(error)
        self._results[item] = Result(entry, error, is_undecided)


def _errors_in(entry: Any) -> Iterator[KafkaError | None]:
    """Yield the error of a response or of one of its entries, or else the error or None of each result inside it."""
    if (error := error_of(entry) if hasattr(entry, "error_code") else None) is not None:
        yield error
    elif inner := [
        each for name in _arrays_with_errors(entry.__class__) for each in getattr(entry, name) or ()
    ]:
        for each in inner:
            yield from _errors_in(each)
    else:
        yield None


@cache
def _arrays_with_errors(kind: type) -> tuple[str, ...]:
    return tuple(
        field.name
        for field in getattr(kind, "FIELDS", ())
        if field.type == ARRAY and isinstance(field.of, type)
        if hasattr(field.of, "error_code") or _arrays_with_errors(field.of)
    )

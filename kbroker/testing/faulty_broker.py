"""`FaultyBroker`: a `Broker` that injects faults and records the requests of its clients.

This module runs in the test process, where it validates arguments and reads the recorded requests. Like `Broker`, it
uses no clock, so a test can freeze the time. `kbroker.testing.faults` injects the faults in the process that runs the
broker.
"""

from __future__ import annotations

import _thread
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Unpack

from msgspec import msgpack, to_builtins

from kbroker.errors import ErrorCode
from kbroker.testing.broker import Broker
from kbroker.testing.faults import misses
from kbroker.testing.faults.chaos import RATE, Chaos
from kbroker.testing.faults.notes import Page
from kbroker.testing.faults.rules import (
    Action,
    Filter,
    Filters,
    Rule,
    check_count,
    check_duration,
    check_name,
    checked_error,
    checked_filter,
)
from kbroker.testing.faults.script import NOTES_BYTES_MAX, Plan, Script, State
from kbroker.testing.faults.timeline import Request, Timeline
from kbroker.testing.messages import CALL_SECONDS_MAX, FAULTS
from kbroker.testing.process import BrokerProcess, Gone
from kbroker.testing.remote_broker import RemoteBroker
from kbroker.testing.text import NOT_RUNNING
from kbroker.testing.waits import WAIT_SECONDS

if TYPE_CHECKING:
    from pathlib import Path

    from kbroker.testing.broker_thread import BrokerThread

__tracebackhide__ = True  # makes pytest report an invalid argument at the test's own line

# Disable fetch sessions, because filters and injected errors need every Fetch request to list its partitions. Clients
# then behave as they do when Kafka's session cache is full.
FAULTS_CONFIG = {"max.incremental.fetch.session.cache.slots": "0"}
_FAULT_KEYWORDS = ("nth", "times", "optional")


class Fault:
    """A handle for a planned fault, as returned by `FaultyBroker.error` and the other fault methods."""

    def __init__(self, ask: Callable[..., Any], index: int) -> None:
        self._ask = ask
        self._index = index

    @property
    def hits(self) -> int:
        """The number of requests that the fault has hit so far. Raises `RuntimeError` after the broker's `stop`."""
        plans: list[Plan] = self._ask("plans", result=list[Plan])
        return plans[self._index].hits

    def cancel(self) -> None:
        """Stop the fault from hitting any more requests. Raises `RuntimeError` after the broker's `stop`.

        A cancelled fault that has hit nothing still fails `check_faults`, unless the fault is `optional`.
        """
        self._ask("cancel", self._index)


class FaultyBroker(Broker):
    """A `Broker` that injects faults and records its clients' requests. It takes the same arguments as `Broker`.

    `error`, `lose_response`, `disconnect` and `delay` each plan a fault for future requests. They share these
    arguments:

    - `api` is a Kafka API name, such as "Produce". `None` matches every API.
    - The filters `topic`, `partition`, `group`, `transactional_id` and `client_id` narrow down the matching requests.
    - `nth` selects the first matching request to hit, counted from 1 when the fault is planned.
    - `times` is the number of requests to hit. With `None`, the fault continues until it is cancelled.
    - `optional` allows the fault to hit nothing. Otherwise, an unused fault fails `check_faults` and the `with` block.

    These methods raise `ValueError` for an unknown API, a filter that the API does not support or an invalid number,
    and `TypeError` for an unknown filter or a name that is not a string.

    Faults and recorded requests survive `restart` and `kill`. Faults do not affect helper methods such as `produce`.

    Example::

        from kafka import KafkaProducer
        from kbroker.testing import FaultyBroker

        with FaultyBroker() as broker:
            broker.create_topic("orders")
            broker.error("Produce", "NOT_ENOUGH_REPLICAS", topic="orders")
            producer = KafkaProducer(bootstrap_servers=broker.bootstrap_servers, retries=3)
            producer.send("orders", b"paid").get(timeout=30)
            producer.close()
            assert [request.error for request in broker.requests("Produce")] == ["NOT_ENOUGH_REPLICAS", None]
    """

    def __init__(
        self,
        config: Mapping[str, Any] | None = None,
        *,
        data_dir: str | Path | None = None,
        port: int = 0,
        **options: Any,
    ) -> None:
        super().__init__({**FAULTS_CONFIG, **(config or {})}, data_dir=data_dir, port=port, **options)
        # The fault script if the broker runs in the test process, or else the broker process that has the script. None
        # while the broker is stopped.
        self._script: Script | BrokerProcess | None = None
        self._timeline = Timeline()
        # The lock that is held while the timeline is extended or read.
        self._reading = _thread.RLock()
        # The faults planned since the last `check_faults`, by their index in the script.
        self._unchecked: dict[int, Plan] = {}
        # Cancelled faults with their final hit counts, kept so that `check_faults` also works after `stop`.
        self._ended: list[Plan] = []

    # -- faults of requests

    def error(
        self,
        api: str,
        error: str | int,
        *,
        carried_out: bool = False,
        nth: int = 1,
        times: int | None = 1,
        optional: bool = False,
        **filters: Unpack[Filters],
    ) -> Fault:
        """Respond to a matching request with an error code, and return the planned `Fault`.

        Only the topics and partitions that match the filters get the error. The rest of the request is served normally.
        See `FaultyBroker` for `nth`, `times`, `optional`, the filters and their errors.

        Args:
            api: A Kafka API name, such as "Produce".
            error: The error's name, such as "NOT_ENOUGH_REPLICAS", or its code. `ErrorCode` lists all errors.
            carried_out: Whether the request takes effect despite the error. This is always the case for
                NOT_ENOUGH_REPLICAS_AFTER_APPEND.

        Raises:
            ValueError: If `api` or `error` is unknown.
            TypeError: If `api` is `None`.
        """
        chosen, code = checked_filter(api, filters, ("carried_out", *_FAULT_KEYWORDS)), checked_error(error)
        if api is None:
            raise TypeError("an error needs its API, as in error('Produce', 'NOT_ENOUGH_REPLICAS')")
        action = Action("error", code, carried_out or code is ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
        return self._add_rule(Rule(action, chosen, nth, times, optional))

    def lose_response(
        self,
        api: str | None = None,
        *,
        nth: int = 1,
        times: int | None = 1,
        optional: bool = False,
        **filters: Unpack[Filters],
    ) -> Fault:
        """Process a matching request, and then close its connection instead of sending the response.

        Returns the planned `Fault`. See `FaultyBroker` for the arguments and errors.
        """
        chosen = checked_filter(api, filters, _FAULT_KEYWORDS)
        return self._add_rule(Rule(Action("lose_response"), chosen, nth, times, optional))

    def disconnect(
        self,
        api: str | None = None,
        *,
        nth: int = 1,
        times: int | None = 1,
        optional: bool = False,
        **filters: Unpack[Filters],
    ) -> Fault:
        """Close the connection of a matching request without processing the request.

        Returns the planned `Fault`. See `FaultyBroker` for the arguments and errors.
        """
        chosen = checked_filter(api, filters, _FAULT_KEYWORDS)
        return self._add_rule(Rule(Action("disconnect"), chosen, nth, times, optional))

    def delay(
        self,
        api: str | None,
        seconds: float,
        *,
        nth: int = 1,
        times: int | None = 1,
        optional: bool = False,
        **filters: Unpack[Filters],
    ) -> Fault:
        """Process a matching request, and delay its response by `seconds`. Later responses on its connection wait too.

        Returns the planned `Fault`. Raises `ValueError` if `seconds` is negative or not a finite number. See
        `FaultyBroker` for the other arguments and errors.
        """
        chosen = checked_filter(api, filters, _FAULT_KEYWORDS)
        check_duration("seconds", seconds)
        return self._add_rule(Rule(Action("delay", seconds=seconds), chosen, nth, times, optional))

    def chaos(self, seed: int, *, rate: float = RATE) -> Fault:
        """Inject random faults that a correct application survives, and return them as one `Fault`.

        The faults are retriable errors, lost responses, disconnects, delays and rebalances.

        Args:
            seed: A non-negative integer. With the same seed and rate, the nth request of an API gets the same fault.
            rate: The probability that a request is hit, above 0 and at most 1. After two consecutive hits, the next
                request of that API is spared.

        Raises:
            ValueError: If `seed` or `rate` is invalid.
        """
        check_count("seed", seed, at_least=0)
        if not isinstance(rate, int | float) or not 0 < rate <= 1:
            raise ValueError(f"rate={rate!r}: give a share of the requests, above 0 and at most 1")
        return self._add(Chaos(seed, rate))

    def _add_rule(self, rule: Rule) -> Fault:
        check_count("nth", rule.nth)
        if rule.times is not None:
            check_count("times", rule.times)
        return self._add(rule)

    def _add(self, plan: Plan) -> Fault:
        index = self._ask("add", to_builtins(plan))
        self._unchecked[index] = plan
        return Fault(self._ask, index)

    def check_faults(self) -> None:
        """Cancel all faults, and check that each fault has hit a request, unless it is `optional`.

        The pytest plug-in calls this method after each test, and a `with` block calls it if the block raised no
        exception.

        Raises:
            AssertionError: If a fault has hit nothing, or if `chaos` has seen no request that it could hit. The message
                explains why.
        """
        self._end_faults()
        ended, self._ended = self._ended, []
        if missed := [plan for plan in ended if misses.is_missed(plan)]:
            self._read()
            with self._reading:
                raise AssertionError("\n".join(misses.of_fault(plan, self._timeline) for plan in missed))

    def _end_faults(self) -> None:
        unchecked, self._unchecked = self._unchecked, {}
        if unchecked:
            for index in unchecked:
                self._ask("cancel", index)
            plans: list[Plan] = self._ask("plans", result=list[Plan])
            self._ended += [plans[index] for index in unchecked]

    def seeds_played(self) -> list[str]:
        """Return the seed and rate of each `chaos` call since the last `check_faults`, as lines for a failure report."""
        return [str(plan) for plan in (*self._ended, *self._unchecked.values()) if isinstance(plan, Chaos)]

    # -- events

    def rebalance(self, group: str) -> None:
        """Start a rebalance of a group. The members learn of the rebalance from their next heartbeat.

        Raises:
            KeyError: If the group does not exist.
            ValueError: If the group has no members, or if it is a share group.
        """
        check_name("group", group)
        self._ask("rebalance", group)

    def expire_member(self, group: str, *, client_id: str | None = None) -> str:
        """Remove a group's oldest member as if its session had timed out, and return its member id.

        Args:
            group: The group id.
            client_id: If set, remove the oldest member with this client id.

        Raises:
            KeyError: If the group does not exist, or if no member has `client_id`.
            ValueError: If the group has no members.
        """
        check_name("group", group)
        if client_id is not None:
            check_name("client_id", client_id)
        member_id: str = self._ask("expire_member", group, client_id)
        return member_id

    def lose_offsets(self, group: str) -> None:
        """Delete all committed offsets of a group. The members stay in the group.

        Raises:
            KeyError: If the group does not exist.
            ValueError: If the group has no committed offsets, or if it is a share group.
        """
        check_name("group", group)
        self._ask("lose_offsets", group)

    def fence_producer(self, transactional_id: str) -> None:
        """Fence a transactional producer and abort its open transaction, as a new producer with the same id would.

        Raises:
            KeyError: If no producer has initialized `transactional_id`.
        """
        check_name("transactional_id", transactional_id)
        self._ask("fence_producer", transactional_id)

    def advance(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> None:
        """Age the stored data by the sum of the arguments, and delete the records, offsets and producer ids that expire.

        Open transactions age too, and may time out. The broker's clock does not change, so records that are written
        later are not aged, and group members keep their sessions.

        Raises:
            ValueError: If an argument is negative or not a finite number.

        Example::

            from kbroker.testing import FaultyBroker

            with FaultyBroker() as broker:
                broker.create_topic("orders", config={"retention.ms": "7d"})
                broker.produce("orders", "paid")
                broker.advance(days=8)
                assert broker.records("orders") == []
        """
        for name, value in {"days": days, "hours": hours, "minutes": minutes, "seconds": seconds}.items():
            check_duration(name, value)
        self._ask("advance", round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000))

    # -- what happened

    def requests(self, api: str | None = None, **filters: Unpack[Filters]) -> list[Request]:
        """Return the requests received so far that match `api` and the filters, in order of arrival.

        See `FaultyBroker` for `api`, the filters and their errors. SASL requests are not recorded.

        Raises:
            RuntimeError: If old requests were dropped, because more than 256 MiB were recorded between two reads.
        """
        chosen = checked_filter(api, filters)
        self._read()
        with self._reading:
            if not self._timeline.is_whole:
                raise RuntimeError(
                    f"the oldest requests are lost: the broker keeps {NOTES_BYTES_MAX >> 20} MiB between two looks"
                )
            return self._timeline.requests(chosen)

    def wait_for(
        self,
        api: str | None = None,
        *,
        nth: int = 1,
        where: Callable[[Request], object] | None = None,
        timeout: float = WAIT_SECONDS,
        **filters: Unpack[Filters],
    ) -> Request:
        """Wait until the broker has processed a matching request, and return the request. Earlier requests count too.

        This method blocks. In an async test, call it with `asyncio.to_thread`. See `FaultyBroker` for the filters and
        their errors.

        Args:
            api: A Kafka API name, such as "OffsetCommit". `None` matches every API.
            nth: The matching request to return, counted from 1.
            where: An additional condition. It receives each `Request`, and can inspect the response.
            timeout: The maximum time to wait, in seconds.

        Raises:
            TimeoutError: If there is no such request after `timeout`, or immediately if the broker was stopped.
            ValueError: If `nth` or `timeout` is invalid.
        """
        chosen = checked_filter(api, filters, ("nth", "where", "timeout"))
        check_count("nth", nth)
        check_duration("timeout", timeout)
        now = self._read()
        deadline = now + timeout
        while True:
            # Remember the position first, because another thread may extend the timeline before this thread waits.
            seen = self._timeline.position
            if len(found := self._decided(chosen, where)) >= nth:
                return found[nth - 1]
            if now >= deadline or self._script is None:
                with self._reading:
                    raise TimeoutError(misses.of_wait(chosen, nth, timeout, self._timeline))
            now = self._read(seen, min(deadline - now, CALL_SECONDS_MAX))

    def timeline(self) -> str:
        """Return the recent requests, faults and events as text. pytest adds this text to a failed test's report."""
        with suppress(Gone):
            self._read()
        with self._reading:
            return str(self._timeline)

    def _decided(self, chosen: Filter, where: Callable[[Request], object] | None) -> list[Request]:
        with self._reading:
            requests = self._timeline.requests(chosen)
        return [each for each in requests if each.is_decided and (where is None or where(each))]

    def _read(self, position: int | None = None, wait_seconds: float = 0.0) -> float:
        """Add new entries of the broker's request log to the timeline. Return the seconds since the broker first started.

        Wait up to `wait_seconds` for an entry at `position`, which defaults to the first unread position.
        """
        if self._script is None:
            return 0.0
        first = self._timeline.position if position is None else position
        page: Page = self._ask("read", first, wait_seconds, result=Page)
        with self._reading:
            self._timeline.extend(page)
        return page.seconds

    # -- start and stop

    def stop(self) -> None:
        """Stop the broker as `Broker.stop` does, and cancel all faults.

        `check_faults`, `requests` and `timeline` still work afterwards.
        """
        if self._is_anothers:
            return
        try:
            super().stop()
        finally:
            with suppress(Gone):
                self._end_faults()
                self._read()
                if isinstance(self._script, BrokerProcess):
                    self._script.ask("drop_script", self._name)
            self._script = None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            if error is None:
                self.check_faults()
        finally:
            self.stop()

    def _begin_here(self, config: dict[str, str]) -> BrokerThread:
        from kbroker.testing.broker_thread import BrokerThread

        if isinstance(self._script, BrokerProcess):  # `call` is moving the broker into this process
            process, script = self._script, Script(self._ask("state", result=State))
            process.ask("drop_script", self._name)
            self._script = script
        elif self._script is None:
            self._script, self._timeline, self._unchecked = Script(), Timeline(), {}
        return BrokerThread(config, self._given, self._script)

    def _begin_there(self, process: BrokerProcess, config: dict[str, str]) -> RemoteBroker:
        if self._script is not process:
            process.ask("make_script", self._name)
            self._script, self._timeline, self._unchecked = process, Timeline(), {}
        return super()._begin_there(process, config)

    def _ask(self, command: str, *arguments: Any, result: Any = Any) -> Any:
        """Run a fault command in the process that has the script, and decode its result as the type `result`."""
        script = self._script
        if script is None:
            raise RuntimeError(NOT_RUNNING)
        if isinstance(script, Script):
            from kbroker.testing.faults.commands import perform

            packed = perform(script, self.call, command, list(arguments))
        else:
            parts: list[bytes] = []
            script.ask(FAULTS, self._name, command, arguments, part=lambda _, blob: parts.append(bytes(blob)))
            packed = parts[0]
        return msgpack.decode(packed, type=result)

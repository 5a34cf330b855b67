"""`FaultyBroker`: an embedded broker that fails on command, and tells what its clients have asked.

    with FaultyBroker() as broker:
        broker.lose_response("OffsetCommit", group="billing")

This is the test's side: it checks arguments and reads notes. Like `Broker` it uses no clock, so that a test may freeze the
time. The faults are played where the broker runs, by `kbroker.testing.faults`.
"""

from __future__ import annotations

import _thread
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Unpack

from msgspec import msgpack, to_builtins

from kbroker.errors import ErrorCode
from kbroker.testing.broker import Broker
from kbroker.testing.contents import WAIT_SECONDS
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

if TYPE_CHECKING:
    from pathlib import Path

    from kbroker.testing.broker_thread import BrokerThread

__tracebackhide__ = True  # pytest shows a wrong argument at the line of the test

# Without fetch sessions every Fetch names its partitions, which filters and errors need. Clients ask for a session again
# with each request, as they do where Kafka's cache is full.
FAULTS_CONFIG = {"max.incremental.fetch.session.cache.slots": "0"}
_FAULT_KEYWORDS = ("nth", "times", "optional")


class Fault:
    """A fault that a test has planned."""

    def __init__(self, ask: Callable[..., Any], index: int) -> None:
        self._ask = ask
        self._index = index

    @property
    def hits(self) -> int:
        """The number of requests that it has hit."""
        plans: list[Plan] = self._ask("plans", result=list[Plan])
        return plans[self._index].hits

    def cancel(self) -> None:
        """Let it hit no further request."""
        self._ask("cancel", self._index)


class FaultyBroker(Broker):
    """A `Broker` with faults of requests, events, and a timeline. All of them outlive `restart` and `kill`.

    A fault hits the `nth` request that matches its filters from now on, and `times` requests in all; None: until it is
    cancelled. One that hits nothing fails `check_faults` and the `with` block, unless it is `optional`.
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
        # The script is in the process that runs the broker: this one, or the process of brokers. None: stopped.
        self._script: Script | BrokerProcess | None = None
        self._timeline = Timeline()
        self._reading = _thread.RLock()  # held while the timeline is extended or read
        self._unchecked: dict[int, Plan] = {}  # faults since the last `check_faults`, by their index
        self._ended: list[Plan] = []  # likewise, with their last counts: the broker was stopped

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
        """Answer with an error, for the topics and partitions that match. The rest of the request is served.

        With `carried_out`, and with NOT_ENOUGH_REPLICAS_AFTER_APPEND, the request takes effect all the same.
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
        """Carry out a request, and close its connection in place of the response."""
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
        """Close a request's connection, and do not carry it out."""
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
        """Carry out a request, and hold its response back. Later responses of its connection wait behind it."""
        chosen = checked_filter(api, filters, _FAULT_KEYWORDS)
        check_duration("seconds", seconds)
        return self._add_rule(Rule(Action("delay", seconds=seconds), chosen, nth, times, optional))

    def chaos(self, seed: int, *, rate: float = RATE) -> Fault:
        """Hit this share of requests with faults that a correct application survives. The seed fixes which."""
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
        """Cancel all faults, and raise AssertionError if one has hit nothing. pytest calls this at the end of a test."""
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
        """Return the seed and the rate of each chaos since the last `check_faults`, for the report of a failure."""
        return [str(plan) for plan in (*self._ended, *self._unchecked.values()) if isinstance(plan, Chaos)]

    # -- events

    def rebalance(self, group: str) -> None:
        """Have the members of a group join again. They learn of it by their next heartbeat."""
        check_name("group", group)
        self._ask("rebalance", group)

    def expire_member(self, group: str, *, client_id: str | None = None) -> str:
        """End the session of the group's oldest member, or of the oldest with this client id. Return its member id."""
        check_name("group", group)
        if client_id is not None:
            check_name("client_id", client_id)
        member_id: str = self._ask("expire_member", group, client_id)
        return member_id

    def lose_offsets(self, group: str) -> None:
        """Remove the committed offsets of a group. Its members stay."""
        check_name("group", group)
        self._ask("lose_offsets", group)

    def fence_producer(self, transactional_id: str) -> None:
        """Act as a new producer with this transactional id: the present one is fenced, and its transaction aborted."""
        check_name("transactional_id", transactional_id)
        self._ask("fence_producer", transactional_id)

    def advance(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> None:
        """Make what is stored that much older, and remove the records, offsets and producers that expire by it.

        Open transactions time out by it. Records that are written later are fresh, and members of groups stay.
        """
        for name, value in {"days": days, "hours": hours, "minutes": minutes, "seconds": seconds}.items():
            check_duration(name, value)
        self._ask("advance", round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000))

    # -- what happened

    def requests(self, api: str | None = None, **filters: Unpack[Filters]) -> list[Request]:
        """Return the requests that match, in the order of their arrival, with their responses."""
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
        """Return the `nth` request that matches, past ones included, once the broker has dealt with it.

        `where` is a further filter, which sees the response. TimeoutError after `timeout` seconds.
        """
        chosen = checked_filter(api, filters, ("nth", "where", "timeout"))
        check_count("nth", nth)
        check_duration("timeout", timeout)
        now = self._read()
        deadline = now + timeout
        while True:
            seen = self._timeline.position  # another thread may read on before this one waits
            if len(found := self._decided(chosen, where)) >= nth:
                return found[nth - 1]
            if now >= deadline or self._script is None:
                with self._reading:
                    raise TimeoutError(misses.of_wait(chosen, nth, timeout, self._timeline))
            now = self._read(seen, min(deadline - now, CALL_SECONDS_MAX))

    def timeline(self) -> str:
        """Return the requests, faults and events as lines of text. The report of a failed test has them."""
        with suppress(Gone):
            self._read()
        with self._reading:
            return str(self._timeline)

    def _decided(self, chosen: Filter, where: Callable[[Request], object] | None) -> list[Request]:
        with self._reading:
            requests = self._timeline.requests(chosen)
        return [each for each in requests if each.is_decided and (where is None or where(each))]

    def _read(self, position: int | None = None, wait_seconds: float = 0.0) -> float:
        """Add the broker's new notes to the timeline, and return the broker's time. Wait for the note at `position`."""
        if self._script is None:
            return 0.0
        first = self._timeline.position if position is None else position
        page: Page = self._ask("read", first, wait_seconds, result=Page)
        with self._reading:
            self._timeline.extend(page)
        return page.seconds

    # -- start and stop

    def stop(self) -> None:
        """Stop as a `Broker` does, and end the faults. `check_faults` and the timeline still tell of them."""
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

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None:
                self.check_faults()
        finally:
            self.stop()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, trace)

    def _begin_here(self, config: dict[str, str]) -> BrokerThread:
        from kbroker.testing.broker_thread import BrokerThread

        if isinstance(self._script, BrokerProcess):  # `call` moves the broker here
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
        """Have a command carried out where the script is, and return its result as the type `result`."""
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

"""`Waits`: the methods with which a test waits for records and for consumers, and their timeout messages.

Every test imports this module, so the code that does the work is imported on first use: `waiting` has the polling loop,
`record_count` tells when a topic is worth reading, `hidden_records` handles open transactions, and `group_checks`
examines the groups.
"""

from __future__ import annotations

import posix
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar

from kbroker.errors import KafkaError
from kbroker.testing.isolation import Bookmark, Isolation
from kbroker.testing.record import Record, in_partition

# Makes pytest report an invalid argument or a timeout at the test's own line.
__tracebackhide__ = True

WAIT_SECONDS = 10.0
# Waits for a group take longer, because clients send heartbeats and commits only every few seconds.
GROUP_WAIT_SECONDS = 30.0
# The timeout message of `wait_for_records` shows this many records, and this many bytes of each key and value.
SHOWN_RECORDS, SHOWN_BYTES = 5, 60
# The resolution of `posix.times`, plus the time that a call may take to reach the broker process.
AGE_MARGIN_SECONDS = 0.02

P = ParamSpec("P")
T = TypeVar("T")

_test_began = posix.times().elapsed  # outside pytest, the time of the import


def note_test_start() -> None:
    """Note that a test begins, so that timeout messages omit the topics that only earlier tests wrote."""
    global _test_began
    _test_began = posix.times().elapsed


def _async_form(wait: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Return the awaitable form of a blocking wait, with the same arguments."""
    name = f"{wait.__name__}_async"

    @wraps(wait, assigned=("__module__",))
    def method(*arguments: P.args, **options: P.kwargs) -> Coroutine[Any, Any, T]:
        from kbroker.testing.waiting import awaitable

        return awaitable(name, partial(wait, *arguments, **options))

    method.__name__, method.__qualname__ = name, f"Waits.{name}"
    method.__doc__ = f"Wait as `{wait.__name__}` does, without blocking the event loop of asyncio or trio."
    return method


class Waits(ABC):
    """The waits of `Broker`, `Cluster` and `ExternalBroker`."""

    _isolation: Isolation | None = None  # set by `kbroker_isolate`
    _pause_seconds_max = 0.01  # the longest pause between two checks of a wait
    # The test that last called `produce`, and the topic, partition and offset of its record, for timeout messages.
    _produced: tuple[str, tuple[str, int, int]] | None = None

    def topics(self) -> list[str]:
        """Return the sorted names of all topics, except internal topics such as `__consumer_offsets`."""
        return list(self._perform("topics"))

    @abstractmethod
    def _perform(self, method: str, *arguments: Any) -> Any:
        """Run a method of `Operations` on the brokers, and return its result."""

    @abstractmethod
    def _decoded(self, topic: str, records: list[Record]) -> list[Record]: ...

    @abstractmethod
    def _expect_use(self, topic: str) -> None:
        """Create the topic now if it is the `kafka_topic` fixture's, and does not exist yet."""

    def _records(
        self, topic: str, partition: int | None, isolation: str | None, since: Bookmark | None
    ) -> list[Record]:
        if isolation is None:
            isolation = "read_committed"
            if hidden := self._perform("hidden", topic, partition, since):
                from kbroker.testing.hidden_records import wait_until_visible

                find = partial(self._perform, "hidden", topic, partition, since)
                describe = partial(self._perform, "describe_hidden", topic)
                wait_until_visible(hidden, find, describe, self._pause_seconds_max)
        pages = self._perform("records", topic, partition, isolation, since)
        return [record for index, page in pages for record in in_partition(index, page)]

    def _check(self, method: str, *arguments: Any) -> Any:
        """Run a method of `GroupChecks`."""
        return self._perform("check_groups", method, *arguments)

    def _note_produced(self, topic: str, partition: int, offset: int) -> None:
        self._produced = _current_test(), (topic, partition, offset)

    def wait_for_records(
        self,
        topic: str,
        count: int = 1,
        *,
        partition: int | None = None,
        isolation: str | None = None,
        timeout: float = WAIT_SECONDS,
        decode: bool = False,
    ) -> list[Record]:
        """Wait until a topic has at least `count` committed records, and return all of its committed records.

        This method blocks. In an async test, await `wait_for_records_async`, so that other tasks can still produce.

        Args:
            topic: The topic's name. The topic does not have to exist yet.
            count: The minimum number of records.
            partition: The only partition to read. By default, all partitions are read.
            isolation: By default, aborted transactions are skipped, and reading stops at the first open transaction.
                With "read_uncommitted", the records of both count too.
            timeout: The maximum time to wait, in seconds.
            decode: Whether to decode keys and values with the test's registry, as in `records`.

        Raises:
            TimeoutError: If there are too few records after `timeout`. The message shows the last records found, the
                likely cause, the other topics that were written, and the groups.
            ValueError: If `count`, `isolation` or `timeout` is invalid.
        """
        from kbroker.testing.record_count import RecordCount
        from kbroker.testing.waiting import poll

        check_number("count", count)
        isolation = "read_committed" if isolation is None else isolation
        since = self._isolation.bookmark_of(topic) if self._isolation else None
        records = RecordCount(partial(self._records, topic, partition, isolation), since, count)
        read_ends = partial(self._perform, "ends", topic, partition, isolation)
        is_done = poll(partial(records.has_enough, read_ends), timeout, self._pause_seconds_max)
        if is_done or records.read_if_outdated():
            return self._decoded(topic, records.found) if decode else records.found
        place = repr(topic) if partition is None else f"partition {partition} of {topic!r}"
        seen = records.missing or _summary(records.found)
        if records.missing:
            with suppress(KafkaError, OSError, RuntimeError):
                seen += f"; the topics are {self.topics()[:20]}"
        waited = f"waited {timeout:g} s for {count} record{'s' * (count != 1)} in {place}: {seen}"
        if since and any(since[1]):
            waited += "\nkbroker_isolate hides the records that were written before this test began."
        if isolation == "read_committed" and not records.missing:
            with suppress(KeyError, KafkaError, OSError, RuntimeError):
                waited += self._why_uncommitted(topic, partition, since)
        raise self._timed_out("wait_for_records", waited, topic)

    def _why_uncommitted(self, topic: str, partition: int | None, since: Bookmark | None) -> str:
        """Return a line of the timeout message if the topic has records that are not committed, or else ""."""
        written = self._records(topic, partition, "read_uncommitted", since)
        if hidden := self._perform("hidden", topic, partition, since):
            return f"\nLikely cause: {self._perform('describe_hidden', topic, hidden)}"
        committed = {
            (each.partition, each.offset) for each in self._records(topic, partition, "read_committed", since)
        }
        if not (aborted := sum((each.partition, each.offset) not in committed for each in written)):
            return ""
        return (
            f"\nLikely cause: Aborted transactions wrote {aborted} record{'s' * (aborted != 1)} to {topic!r}. To "
            'count aborted records too, pass `isolation="read_uncommitted"`.'
        )

    def wait_for_consumer(
        self, group: str | None, topic: str, *, members: int = 1, timeout: float = GROUP_WAIT_SECONDS
    ) -> None:
        """Wait until a record that is produced next will reach a group, even with `auto.offset.reset=latest`.

        Every partition must be assigned, and either have an offset of the group or have been fetched since the
        assignment. An `ExternalBroker` cannot see fetches, so call `commit_offsets` before the application starts. In an
        async test, await `wait_for_consumer_async`.

        Args:
            group: The group id, or `None` for a consumer without a group.
            topic: The topic's name. The topic does not have to exist yet.
            members: The minimum number of consumers. Pass it if the application starts several.
            timeout: The maximum time to wait, in seconds.

        Raises:
            TimeoutError: If the group is not ready after `timeout`. The message gives the reason.
            ValueError: If an argument is invalid.
            RuntimeError: If `group` is `None` on an `ExternalBroker`.
        """
        from kbroker.testing.waiting import poll_reason

        check_names(topic=topic, **({} if group is None else {"group": group}))
        check_number("members", members)
        self._expect_use(topic)
        why_not = partial(self._check, "why_not_ready", group, topic, max(members, 1))
        if why := poll_reason(why_not, timeout, self._pause_seconds_max):
            waited = f"waited {timeout:g} s for a consumer of {topic!r}: {why}"
            raise self._timed_out("wait_for_consumer", waited, topic, group)

    def wait_until_consumed(self, group: str, topic: str, *, timeout: float = GROUP_WAIT_SECONDS) -> None:
        """Wait until a group has committed all records that a topic has now, or a share group has acknowledged them.

        Only records that a read_committed consumer can get count, so transaction markers, aborted records and
        everything from the first open transaction on are ignored. The group must read the topic, even if it is
        empty. In an async test, await `wait_until_consumed_async`.

        Raises:
            TimeoutError: If records remain after `timeout` seconds. The message gives the reason.
            ValueError: If an argument is invalid.
        """
        from kbroker.testing.waiting import poll_reason

        check_names(group=group, topic=topic)
        ends: list[int] = []

        def why_not() -> str:
            nonlocal ends
            why, ends = self._check("why_not_consumed", group, topic, ends)
            return str(why)

        self._expect_use(topic)
        if why := poll_reason(why_not, timeout, self._pause_seconds_max):
            waited = f"waited {timeout:g} s for {topic!r} to be consumed: {why}"
            raise self._timed_out("wait_until_consumed", waited, topic, group)

    wait_for_records_async = _async_form(wait_for_records)
    wait_for_consumer_async = _async_form(wait_for_consumer)
    wait_until_consumed_async = _async_form(wait_until_consumed)

    def _timed_out(self, method: str, waited: str, topic: str, group: str | None = None) -> TimeoutError:
        """Return the error for a failed wait, with its likely causes and the groups."""
        from kbroker.testing.waiting import AWAIT_FIRST, WAIT_FIRST, is_awaited, running_library

        produced = self._produced[1] if self._produced and self._produced[0] == _current_test() else None
        try:
            causes, groups = self._check("explain", topic, produced, method == "wait_for_records")
            if method != "wait_for_records":
                causes = [*self._check("suggest_group", group, topic), *causes]
        except Exception as error:  # noqa: BLE001 - the wait's own error matters more
            causes, groups = [], [f"The groups could not be listed: {error}"]
        if running_library() or is_awaited():
            causes = [cause.replace(WAIT_FIRST, AWAIT_FIRST) for cause in causes]
        if running_library():
            blocked = (
                "This wait has blocked the test's event loop, so an application on that loop could not run."
            )
            causes.insert(0, f"{blocked} Use `await broker.{method}_async(...)`.")
        lines = [waited, *(f"Likely cause: {cause}" for cause in causes)]
        if method == "wait_for_records":
            lines += self._other_writes(topic, produced[0] if produced else None)
        lines += ["Groups:", *(f"  {line}" for line in groups)] if groups else [f"No group reads {topic!r}."]
        return TimeoutError("\n".join(lines))

    def _other_writes(self, topic: str, source: str | None) -> list[str]:
        """Return the lines of a timeout message that list the other topics that were written during the test."""
        age_seconds = posix.times().elapsed - _test_began + AGE_MARGIN_SECONDS
        try:
            written = self._check("describe_writes", topic, source, age_seconds)
        except (KeyError, KafkaError, OSError, RuntimeError) as error:
            return [f"The other topics could not be examined: {error}"]
        if not written:
            return ["No other topic has records with a timestamp since the test began."]
        return ["Other topics written since the test began:", *(f"  {line}" for line in written)]


def _current_test() -> str:
    """Return the id of the running pytest test without its phase, or "" outside a test."""
    import os

    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]


def check_names(**names: Any) -> None:
    for what, name in names.items():
        if not isinstance(name, str) or not name:
            raise ValueError(f"Invalid {what}={name!r}. Expected the {what}'s name as a string.")


def check_number(name: str, number: Any) -> None:
    if not isinstance(number, int) or not 0 <= number < 1 << 63:
        unit = " of milliseconds since 1970" if name == "timestamp" else ""
        raise ValueError(f"{name}={number!r}: give a whole number{unit}, 0 or more")


def _summary(found: list[Record]) -> str:
    def cut(text: bytes | None) -> str:
        return repr(text) if text is None or len(text) <= SHOWN_BYTES else f"{text[:SHOWN_BYTES]!r}..."

    lines = [
        f"\n  partition {each.partition}, offset {each.offset}: key {cut(each.key)}, value {cut(each.value)}"
        for each in found[-SHOWN_RECORDS:]
    ]
    return f"found {len(found)}{', which end with' * (len(found) > SHOWN_RECORDS)}{''.join(lines)}"

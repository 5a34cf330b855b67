"""Fails each request of a command in turn, so that one test covers all stages of that command.

    for failure in each_failure(how):
        set_up()
        with failure:
            done = run_the_command()
        check(done)

The first round fails the first request, the second round fails the second one, and so on. In the last round, the command
ends before the failure is due. The requests are those that kbroker's own client sends from this process, to brokers and
to a schema registry, and those to a `MemoryBucket`.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from enum import Enum, auto
from unittest.mock import patch

import pytest

from kbroker.bucket.store import BucketRefused, BucketUnavailable
from kbroker.client import cluster
from kbroker.client.changes import Effect, effect_of
from kbroker.client.connection import RESPONSES, Connection
from kbroker.client.errors import ClientError, Disconnected, RegistryDown, RegistryRefusal
from kbroker.client.schemas.registry import Registry
from kbroker.errors import ErrorCode
from kbroker.protocol import wire

ERROR = ErrorCode.UNKNOWN_SERVER_ERROR
# A command that sends this many requests is assumed to retry forever.
REQUESTS_MAX = 1000
# The fields that tell which entry of a request a result belongs to.
_IDENTIFYING = ("name", "topic", "topic_name", "topic_id", "partition", "partition_index", "index", "entity")
_IDENTIFYING += ("resource_type", "resource_name", "group_id", "user")


class How(Enum):
    """The ways in which a request fails."""

    # The request's last entry gets an error that is not retriable. Its other entries succeed.
    REJECTED = auto()
    # The request takes effect, but its connection breaks before the response arrives.
    NO_RESPONSE = auto()
    # The request is lost once, before it takes effect. The command must send it again, and succeed. Requests to a
    # registry are not lost, because its client handles a broken connection below the method that is patched here.
    LOST = auto()
    # Neither this change nor any later request is sent, so the command cannot clean up, as after a kill.
    CUT_OFF = auto()


in_each_way = pytest.mark.parametrize("how", How, ids=lambda how: how.name.lower())


def each_failure(how: How, *, bucket=None, only_changes: bool = False, not_retried=()) -> Iterator[Failure]:
    """Yield a `Failure` for each request of the command, and a last one that does not happen.

    `only_changes` skips the reads. So does CUT_OFF, because a cut at a read has the effect of one at the next change.
    `not_retried` names the requests whose loss may end the command.
    """
    for number in range(1, REQUESTS_MAX):
        failure = Failure(how, number, bucket, only_changes=only_changes or how is How.CUT_OFF)
        failure.not_retried = not_retried
        yield failure
        if not failure.request:
            assert number > 1, "the command has sent no request"
            return
    raise AssertionError(f"the command sends {REQUESTS_MAX} requests or more")


class Failure:
    """A context in which the request with this number fails. `request` then has its name."""

    def __init__(self, how: How, number: int, bucket=None, *, only_changes: bool = False) -> None:
        self.number, self.request = number, ""
        # Called with each request to a broker that is about to be sent, so that a test can interfere at any stage.
        self.before: Callable[[wire.Message], object] = lambda request: None
        # A test sets this to False, and to True in `before`, to skip the stages before a certain request.
        self.is_counting = True
        self.not_retried = ()
        self._how, self._bucket, self._only_changes = how, bucket, only_changes
        self._numbers = itertools.count(1)
        self._patches = ExitStack()

    def __enter__(self) -> Failure:
        ask, call = Connection.ask, Registry._call
        patches = [
            patch.object(Connection, "ask", lambda *given, **options: self._ask(ask, *given, **options)),
            patch.object(Registry, "_call", lambda *given, **options: self._call(call, *given, **options)),
            patch.object(cluster, "PAUSE_SECONDS", 0.001),
        ]
        if self._bucket is not None:
            patches.append(patch.object(self._bucket, "before", self._use_bucket))
        for each in patches:
            self._patches.enter_context(each)
        return self

    def __exit__(self, *_) -> None:
        self._patches.close()
        print(f"failed request {self.number}: {self.request or 'none'}")

    @property
    def may_end_command(self) -> bool:
        """Tell whether the command may fail in this round."""
        return bool(self.request) and (self._how is not How.LOST or self.request in self.not_retried)

    def _is_due(self, name: str, *, is_change: bool, is_routing: bool = False) -> bool:
        """Count a request, and tell whether it fails. Requests that only find a broker are not counted."""
        if self.request:
            return self._how is How.CUT_OFF
        is_skipped = is_routing or not self.is_counting or (self._only_changes and not is_change)
        if is_skipped or next(self._numbers) != self.number:
            return False
        self.request = name
        return True

    async def _ask(self, ask, connection, request, **options):
        name, is_change = (
            type(request).__name__.removesuffix("Request"),
            effect_of(request) is not Effect.READ,
        )
        is_routing = name == "FindCoordinator" or (name == "Metadata" and request.topics == [])
        is_due = self._is_due(name, is_change=is_change, is_routing=is_routing)
        if is_due and self._how is How.CUT_OFF:
            raise ClientError("the network is down")
        self.before(request)
        if not is_due:
            return await ask(connection, request, **options)
        options.pop("memo", None)  # a memo would keep the changed response
        if self._how is How.NO_RESPONSE:
            await ask(connection, request, **options)
        if self._how in (How.NO_RESPONSE, How.LOST):
            await connection.close()
            raise Disconnected("the connection has broken")
        if not is_change:
            return _with_last_entry_failed(await ask(connection, request, **options))
        version = connection.version(type(request), newest=options.get("newest", 99))
        rest, rejection = _split(request, RESPONSES[request.API_KEY], version)
        if rest is None:
            return rejection
        response, results = await ask(connection, rest, **options), _results_of(type(rejection), version)
        getattr(response, results.name).extend(getattr(rejection, results.name))
        return response

    async def _call(self, call, registry, method, path, *given, **options):
        if self._how is How.LOST or not self._is_due(f"{method} {path}", is_change=method != "GET"):
            return await call(registry, method, path, *given, **options)
        if self._how is How.REJECTED:
            raise RegistryRefusal("the registry has an internal error", 500, 50001)
        if self._how is How.NO_RESPONSE:
            await call(registry, method, path, *given, **options)
        raise RegistryDown("the registry does not respond")

    def _use_bucket(self, operation: str, name: str) -> None:
        if self._is_due(f"{operation} {name}", is_change=operation not in ("get", "list")):
            if self._how is How.LOST:
                raise BucketUnavailable("the bucket does not respond")
            raise BucketRefused("the bucket refuses the request")


def _error_field(kind) -> str | None:
    return next((each.name for each in kind.FIELDS if each.name.endswith("error_code")), None)


def _results_of(kind, version: int | None = None) -> wire.Field | None:
    """Return the array of a response, or of one of its entries, whose entries have error codes at some depth."""
    for each in kind.FIELDS:
        is_array = each.type == wire.ARRAY and isinstance(each.of, type)
        is_sent = version is None or each.is_in(version)
        if is_array and is_sent and (_error_field(each.of) or _results_of(each.of)):
            return each
    return None


def _failed(kind, entry):
    """Return a result without data, which has the error and the identity of an entry of a request or a response."""
    fields = {each.name for each in kind.FIELDS}
    result = kind(
        **{name: getattr(entry, name) for name in fields & {*_IDENTIFYING} if getattr(entry, name, None)}
    )
    if isinstance(entry, str | int):
        setattr(result, kind.FIELDS[0].name, entry)
    if error := _error_field(kind):
        setattr(result, error, ERROR)
    return result


def _with_last_entry_failed(response):
    """Replace the last topic, group, resource or partition in the response to a read."""
    results = _results_of(type(response))
    if results is None or not (entries := getattr(response, results.name)):
        return _failed(type(response), response) if _error_field(type(response)) else response
    last = entries.pop()
    entries.append(_failed(type(last), last) if _error_field(type(last)) else _with_last_entry_failed(last))
    return response


def _split(request, kind, version: int):
    """Return a change without its last entry, or None if no entry is left, and the response that rejects that entry."""
    result, results = _failed(kind, request), _results_of(kind, version)
    arrays = [each for each in getattr(request, "FIELDS", ()) if each.type == wire.ARRAY]
    name = next((each.name for each in arrays if getattr(request, each.name)), None)
    if results is None or name is None:
        return None, result
    *others, last = getattr(request, name)
    kept, rejected = _split(last, results.of, version)
    if error := _error_field(kind):
        setattr(result, error, ErrorCode.NONE)
    setattr(result, results.name, [rejected])
    rest = copy.copy(request)
    setattr(rest, name, others if kept is None else [*others, kept])
    return (rest if getattr(rest, name) else None), result

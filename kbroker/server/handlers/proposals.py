"""Submit administrative commands to the metadata log, and turn its failures into errors for clients.

NOT_CONTROLLER means that nothing was proposed, so clients retry. REQUEST_TIMED_OUT means that the outcome is unknown.

An administrative command gets the request's `Origin` here, so that the list of changes records it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from kbroker.cluster.commands import Client, Command, Note, Origin
from kbroker.cluster.parts.changes import Recorded
from kbroker.cooperative import TIMED_OUT, Steps, result_or_error, weighed_slices, with_timeout
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import NO_BROKER
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.services import Services

T = TypeVar("T")

# The longest wait for the auto-creation of a topic. It is short because it delays later requests on the same connection,
# which may not need the quorum.
BRIEF_SECONDS = 2.0

# Longer principals and client ids are cut in the list of changes.
CLIENT_CHARS_MAX = 255

_UNDECIDED = (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT)
_NO_MAJORITY = "This broker cannot reach a majority of the cluster's voters. Nothing was changed. Try again."


def catch_up_if_allowed(services: Services, call: Call, *resources: Resource) -> Steps[KafkaError | None]:
    """Call `catch_up`, unless the client is not authorized for this API on any resource of these types.

    Catching up makes every voter write and fsync, and a request that will be denied must not cause that.
    """
    if services.settings.cluster is None or not any(
        call.allows_some(each, report=False) for each in resources
    ):
        return None
    return (yield from catch_up(services))


def catch_up(services: Services) -> Steps[KafkaError | None]:
    """Wait until this broker's state has every change that any broker has acknowledged. Return the error if it cannot.

    A request that is checked against older state could be refused for a topic that exists, or delete the wrong one.
    """
    if services.settings.cluster is None:
        return None
    error = yield result_or_error(services.cluster.barrier)
    return None if error is None else KafkaError(ErrorCode.NOT_CONTROLLER, _NO_MAJORITY)


def client_of(call: Call) -> Client:
    """Return the sender of a request as the list of changes records it."""
    return call.principal[:CLIENT_CHARS_MAX], call.ip, (call.client_id or "")[:CLIENT_CHARS_MAX]


def _with_origin(services: Services, call: Call, command: Any, notes: Sequence[Note] = ()) -> Any:
    if not hasattr(command, "origin"):
        return command
    return replace(command, origin=Origin(services.clock.wall_ms(), client_of(call), notes))


def _own_result(call: Call, result: Any) -> Any:
    """Return a command's own result, and keep its entries for the audit log."""
    if not isinstance(result, Recorded):
        return result
    call.keep_for_audit(result.entries)
    return result.result


def outcome_of(services: Services, call: Call, command: object, notes: Sequence[Note] = ()) -> Steps[Any]:
    """Propose a command for a request. Return its result, or the KafkaError that ended the wait.

    `notes` are entries for the list of changes that cannot be derived from the command.
    """
    try:
        return _own_result(call, (yield from services.propose(_with_origin(services, call, command, notes))))
    except KafkaError as error:
        # This broker is shutting down. Return a timeout instead, because no client retries BROKER_NOT_AVAILABLE.
        if error.code is ErrorCode.BROKER_NOT_AVAILABLE:
            return KafkaError(ErrorCode.REQUEST_TIMED_OUT, error.message)
        return error


def proposed(services: Services, call: Call, command: object, count: int) -> Steps[Sequence[Any]]:
    """Propose a command with `count` items, and return a result for each. On failure, each result is the error."""
    results: Sequence[Any] | KafkaError = yield from outcome_of(services, call, command)
    return [results] * count if isinstance(results, KafkaError) else results


def proposed_in_slices(
    services: Services,
    call: Call,
    command_of: Callable[[list[T]], Command],
    items: Iterable[T],
    weight_of: Callable[[T], int] = lambda item: 1,
    propose: Callable[[Services, Call, Command, int], Steps[Sequence[Any]]] = proposed,
) -> Steps[list[Any]]:
    """Propose independent changes in consecutive commands of limited size, and return the result of each change.

    `command_of` builds the command for a slice of `items`, and `weight_of` gives an item's share of the size limit. The
    size is limited because every broker applies a command without yielding. If a command times out or finds no controller,
    the remaining changes get the same error, because each further command would wait just as long.
    """
    results: list[Any] = []
    for some in weighed_slices(items, weight_of):
        if results and isinstance(last := results[-1], KafkaError) and last.code in _UNDECIDED:
            results += [last] * len(some)
        else:
            results += yield from propose(services, call, command_of(some), len(some))
        yield sum(map(weight_of, some))
    return results


def proposed_briefly(services: Services, call: Call, command: Command, count: int) -> Steps[Sequence[Any]]:
    """Like `proposed`, but fail at once if there is no controller, and wait at most `BRIEF_SECONDS`."""
    if services.settings.cluster is None:
        return (yield from proposed(services, call, command, count))
    if services.cluster.leader == NO_BROKER:
        return [KafkaError(ErrorCode.NOT_CONTROLLER, _NO_MAJORITY)] * count
    proposal = result_or_error(services.cluster.propose, _with_origin(services, call, command))
    results = yield with_timeout(services.clock, BRIEF_SECONDS, proposal)
    is_unknown = results is TIMED_OUT or isinstance(results, BaseException)
    return (
        [KafkaError(ErrorCode.REQUEST_TIMED_OUT)] * count
        if is_unknown
        else cast(Sequence[Any], _own_result(call, results))
    )

"""Propose the commands of administrative requests, and turn failures of the cluster's log into errors for clients.

NOT_CONTROLLER: nothing was proposed, and clients send the request again. REQUEST_TIMED_OUT: the outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from kbroker.cluster.commands import Command
from kbroker.cooperative import TIMED_OUT, Steps, result_or_error, weighed_slices, with_timeout
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import NO_BROKER
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.services import Services

T = TypeVar("T")

# Seconds that Metadata and FindCoordinator wait for a topic that they create. Later requests of their connections wait
# behind them, and those need no majority.
BRIEF_SECONDS = 2.0

_UNDECIDED = (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT)
_NO_MAJORITY = "This broker cannot reach a majority of the cluster's voters. Nothing was changed. Try again."


def catch_up_if_allowed(services: Services, call: Call, *resources: Resource) -> Steps[KafkaError | None]:
    """Catch up, unless the client lacks the API's operation on all resources of these types.

    Catching up makes every voter write and sync, which a request that will be denied must not cause.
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


def outcome_of(services: Services, command: object) -> Steps[Any]:
    """Propose a command. Return its result, or the KafkaError that ended the wait."""
    try:
        return (yield from services.propose(command))
    except KafkaError as error:
        if error.code is ErrorCode.BROKER_NOT_AVAILABLE:  # this broker stops; no client retries that code
            return KafkaError(ErrorCode.REQUEST_TIMED_OUT, error.message)
        return error


def proposed(services: Services, command: object, count: int) -> Steps[Sequence[Any]]:
    """Propose a command about `count` things, and return its result for each. If it fails, each has the error."""
    results: Sequence[Any] | KafkaError = yield from outcome_of(services, command)
    return [results] * count if isinstance(results, KafkaError) else results


def proposed_in_slices(
    services: Services,
    command_of: Callable[[list[T]], Command],
    items: Iterable[T],
    weight_of: Callable[[T], int] = lambda item: 1,
    propose: Callable[[Services, Command, int], Steps[Sequence[Any]]] = proposed,
) -> Steps[list[Any]]:
    """Propose independent changes as one command after the other, and return the result for each change.

    Every broker applies a command without a pause. After a command that the cluster has not decided, no more is proposed:
    each would wait as long again. The remaining changes get that command's error.
    """
    results: list[Any] = []
    for some in weighed_slices(items, weight_of):
        if results and isinstance(last := results[-1], KafkaError) and last.code in _UNDECIDED:
            results += [last] * len(some)
        else:
            results += yield from propose(services, command_of(some), len(some))
        yield sum(map(weight_of, some))
    return results


def proposed_briefly(services: Services, command: Command, count: int) -> Steps[Sequence[Any]]:
    """Propose as `proposed` does, but do not wait for an election or for a majority that is missing."""
    if services.settings.cluster is None:
        return (yield from proposed(services, command, count))
    if services.cluster.leader == NO_BROKER:
        return [KafkaError(ErrorCode.NOT_CONTROLLER, _NO_MAJORITY)] * count
    proposal = result_or_error(services.cluster.propose, command)
    results = yield with_timeout(services.clock, BRIEF_SECONDS, proposal)
    is_unknown = results is TIMED_OUT or isinstance(results, BaseException)
    return [KafkaError(ErrorCode.REQUEST_TIMED_OUT)] * count if is_unknown else results

"""ResetRunningGroup: sets the offsets of a group without stopping its consumers."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.running_reset.checks import check
from kbroker.groups.running_reset.reset import RunningReset
from kbroker.observe import stderr
from kbroker.protocol.messages.own import (
    RESET_PARTITIONS_MAX,
    ResetAction,
    ResetRunningGroupRequest,
    ResetRunningGroupResponse,
    ResetState,
    ResetTopicPartition,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.noting import note_reset
from kbroker.server.handlers.shared import shortened
from kbroker.server.needs import audit_log_full, denial
from kbroker.server.services import Services


def handle_reset_running_group(
    services: Services, call: Call, request: ResetRunningGroupRequest
) -> Work[ResetRunningGroupResponse]:
    """ResetRunningGroup: v0.

    Responds without waiting for the reset, which continues if the client disconnects. The client needs READ on every
    topic that the response would name, or in which an offset would be committed. The reset itself writes the audit lines,
    because the offsets that it replaces are known only after the response.
    """
    try:
        _check_request(request)
        for each in request.offsets:
            _authorize(call, (each.topic,))
            yield 1
        return (yield from _respond(services, call, request))
    except KafkaError as error:
        return ResetRunningGroupResponse(error_code=error.code, error_message=shortened(error.message))


def _check_request(request: ResetRunningGroupRequest) -> None:
    offsets, why = request.offsets, ""
    if request.action not in list(ResetAction):
        why = f"Unknown action {request.action}."
    elif request.action != ResetAction.VALIDATE and request.reset_id == ZERO_UUID:
        why = "Specify a reset id."
    elif max(len(offsets), len(request.never_written)) > RESET_PARTITIONS_MAX:
        why = f"A running group can be reset in at most {RESET_PARTITIONS_MAX} partitions at once."
    elif not offsets and request.action != ResetAction.STATUS:
        why = "Specify at least one partition."
    elif len({(each.topic, each.partition) for each in offsets}) < len(offsets):
        why = "Specify each partition only once."
    elif any(each.offset < 0 for each in offsets):
        why = "An offset cannot be negative."
    if why:
        raise KafkaError(ErrorCode.INVALID_REQUEST, why)


def _may_read(call: Call, topics: Iterable[str]) -> bool:
    return all(call.allows(Resource.TOPIC, topic) for topic in dict.fromkeys(topics))


def _authorize(call: Call, topics: Iterable[str]) -> None:
    if not _may_read(call, topics):
        raise denial(Resource.TOPIC)


def _respond(
    services: Services, call: Call, request: ResetRunningGroupRequest
) -> Work[ResetRunningGroupResponse]:
    """Check and start the reset, or report on it. The group cannot change between the checks and the start."""
    hosted = services.groups.hosted(request.group_id)
    reset = hosted.reset if hosted is not None and isinstance(hosted.reset, RunningReset) else None
    if request.action != ResetAction.VALIDATE and reset is not None and reset.id == request.reset_id:
        _authorize(call, (topic for topic, _ in reset.outcomes.partitions))
        return _status(reset)
    if request.action == ResetAction.STATUS:
        return ResetRunningGroupResponse(state=ResetState.UNKNOWN.value)
    if hosted is None:
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
    topics = services.cluster.state.topics
    for each in request.offsets:
        if each.topic not in topics or not 0 <= each.partition < len(topics[each.topic].partitions):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    verdict = check(hosted, request)
    if not _may_read(call, (topic for topic, _ in verdict.uncommitted)):
        raise KafkaError(
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            "The reset must also commit offsets in another topic that the group reads, and you are not "
            "authorized to read that topic.",
        )
    if verdict.state is not ResetState.READY or request.action == ResetAction.VALIDATE:
        return ResetRunningGroupResponse(
            state=verdict.state.value,
            reason=verdict.reason,
            uncommitted=[ResetTopicPartition(topic=topic, partition=at) for topic, at in verdict.uncommitted],
            partitions=verdict.partitions,
        )
    if call.access is not None and not stderr.has_room():
        raise audit_log_full(services.node_id)
    group = request.group_id
    reset = RunningReset(
        hosted,
        request.reset_id,
        verdict,
        partial(call.changed, "GROUP", group),
        partial(note_reset, services, call, group),
    )
    reset.start()
    yield len(request.offsets)
    return _status(reset)


def _status(reset: RunningReset) -> ResetRunningGroupResponse:
    return ResetRunningGroupResponse(
        state=reset.state.value, reason=reset.reason, partitions=reset.outcomes.report()
    )

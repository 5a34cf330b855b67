"""DescribeChanges: the list of administrative changes, which every broker has."""

from __future__ import annotations

from uuid import UUID

from kbroker.cluster import features
from kbroker.cluster.changes import stored
from kbroker.cluster.changes.entries import Entry, text_of
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import TIMED_OUT, Steps, result_or_error, with_timeout
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.changes import (
    Action,
    ChangedAcl,
    ChangedValue,
    ChangeEntry,
    DescribeChangesRequest,
    DescribeChangesResponse,
    Kind,
    QuotaEntityPart,
    Subject,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.security.acls import CLUSTER_NAME, Operation, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import BRIEF_SECONDS
from kbroker.server.services import Services


def handle_describe_changes(
    services: Services, call: Call, request: DescribeChangesRequest
) -> Steps[DescribeChangesResponse]:
    """DescribeChanges: v0.

    Also needs DESCRIBE_CONFIGS on the cluster. A broker without a quorum responds from its own state, because the list
    is needed most during an incident.
    """
    if not call.holds(Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, CLUSTER_NAME, report=True):
        return DescribeChangesResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    is_current = yield from _catch_up_briefly(services)
    state, now_ms = services.cluster.state, services.clock.wall_ms()
    changes = state.parts.changes.stored
    response = DescribeChangesResponse(
        complete_since_ms=stored.complete_since_ms(changes, now_ms),
        old_brokers=[each.id for each in state.brokers.values() if each.feature_level < features.CHANGES],
        may_be_outdated=not is_current,
    )
    for each in stored.newest_first(changes, now_ms):
        if each.time_ms >= request.since_ms and request.principal in (None, each.client[0]):
            entry = each.entry()
            yield len(entry.values) + len(entry.acls)
            is_late = 0 < request.until_ms <= each.time_ms - entry.earlier_ms
            if not is_late and _matches(request, entry):
                if 0 < request.limit <= len(response.entries):
                    response.has_more = True
                    break
                response.entries.append(_described(state, each, entry))
        yield 1
    return response


def _catch_up_briefly(services: Services) -> Steps[bool]:
    """Return whether this broker has applied every change that any broker has acknowledged."""
    if services.settings.cluster is None:
        return True
    error = yield with_timeout(services.clock, BRIEF_SECONDS, result_or_error(services.cluster.barrier))
    return error is not TIMED_OUT and error is None


def _matches(request: DescribeChangesRequest, entry: Entry) -> bool:
    return (
        (request.topic is None or _is_about_topic(entry, request.topic))
        and (request.group is None or _is_about(entry, Subject.GROUP, Resource.GROUP, request.group))
        and (request.user is None or _is_about_user(entry, request.user))
        and (request.broker < 0 or _is_about_broker(entry, str(request.broker)))
    )


def _has_name(entry: Entry, subject: Subject, name: str) -> bool:
    return entry.subject == subject and (
        name.startswith(entry.name) if entry.is_name_cut else name == entry.name
    )


def _is_about(entry: Entry, subject: Subject, resource: Resource, name: str) -> bool:
    return _has_name(entry, subject, name) or any(
        acl.resource == resource and acl.applies_to(name) for acl in entry.acls
    )


def _is_about_topic(entry: Entry, topic: str) -> bool:
    return _is_about(entry, Subject.TOPIC, Resource.TOPIC, topic) or any(
        kind in (Kind.OFFSET, Kind.SHARE_OFFSET) and name == topic for kind, name, *_ in entry.values
    )


def _is_about_user(entry: Entry, user: str) -> bool:
    name = user.removeprefix("User:")
    return (
        _has_name(entry, Subject.USER, name)
        or ("user", name) in entry.entity
        or any(acl.principal in (f"User:{name}", "User:*") for acl in entry.acls)
    )


def _is_about_broker(entry: Entry, broker: str) -> bool:
    if entry.subject in (Subject.BROKER, Subject.BROKER_LOGGER):
        return entry.name in (broker, "")
    return any(
        (broker in str(old).split(",")) != (broker in str(new).split(","))
        for kind, _, _, old, new in entry.values
        if kind in (Kind.REPLICAS, Kind.LEADER)
    )


def _described(state: ClusterState, each: stored.Stored, entry: Entry) -> ChangeEntry:
    principal, host, client_id = each.client
    is_deleted_topic = entry.subject == Subject.TOPIC and entry.action == Action.DELETE
    return ChangeEntry(
        number=each.number,
        time_ms=each.time_ms,
        principal=principal,
        host=host,
        client_id=client_id,
        resource_type=entry.subject,
        resource_name=entry.name,
        action=entry.action,
        values=[
            ChangedValue(
                kind=kind,
                name=name,
                partition=partition,
                old=text_of(old),
                new=text_of(new),
                is_hidden=old is True or new is True,
            )
            for kind, name, partition, old, new in entry.values
        ],
        acls=[
            ChangedAcl(
                resource_type=acl.resource,
                resource_name=acl.name,
                pattern_type=acl.pattern,
                principal=acl.principal,
                host=acl.host,
                operation=acl.operation,
                permission_type=acl.permission,
            )
            for acl in entry.acls
        ],
        entity=[QuotaEntityPart(entity_type=kind, entity_name=name) for kind, name in entry.entity],
        omitted=entry.omitted,
        is_name_cut=entry.is_name_cut,
        requests=min(entry.requests, 2**31 - 1),
        first_ms=each.time_ms - entry.earlier_ms,
        topic_id=entry.topic_id or ZERO_UUID,
        is_in_trash=is_deleted_topic and UUID(bytes=entry.topic_id) in state.trashed,
    )

"""`Needs`: the operations that an API needs, as the table of APIs declares them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import Operation, Resource


class Needs(NamedTuple):
    """The permissions that the requests of one API need where there is an authorizer."""

    # The operation on each resource of a type that a request names. Handlers ask `Call.allows`.
    operations: Mapping[Resource, Operation]
    # The cluster, or the request's `group_id`: checked before the handler is called, for the whole request.
    whole: Resource | None = None
    # An operation on the cluster that stands in for those on single resources.
    or_cluster: Operation | None = None
    # The API makes administrative changes: `authorization.changes` lists them for the audit log.
    audited: bool = False


NOTHING = Needs({})

DENIAL_CODES = {
    Resource.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}


def audit_log_full(node_id: int) -> KafkaError:
    """Return the retriable error for a change whose audit line would find no room."""
    why = (
        f"Nothing was changed: the audit log of broker {node_id} is full. Check whether the process that reads "
        "the broker's stderr has stalled."
    )
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)


def denial(resource: Resource) -> KafkaError:
    """Return the error for a client that lacks a permission on a resource of this type."""
    return KafkaError(
        DENIAL_CODES[resource], f"{resource.name.capitalize().replace('_', ' ')} authorization failed."
    )


def on_cluster(operation: Operation, *, audited: bool = False) -> Needs:
    """Declare that the whole request needs an operation on the cluster."""
    return Needs({Resource.CLUSTER: operation}, whole=Resource.CLUSTER, audited=audited)


def on_group(operation: Operation, *, topics: Operation | None = None, audited: bool = False) -> Needs:
    """Declare that the whole request needs an operation on its group, and perhaps one on each of its topics."""
    each = {} if topics is None else {Resource.TOPIC: topics}
    return Needs({Resource.GROUP: operation, **each}, whole=Resource.GROUP, audited=audited)


def on_each(
    operation: Operation, *resources: Resource, or_cluster: Operation | None = None, audited: bool = False
) -> Needs:
    """Declare that each resource of these types is allowed or denied by itself."""
    return Needs(dict.fromkeys(resources, operation), or_cluster=or_cluster, audited=audited)

"""Handler wrappers that check request-level permissions before a handler runs, and audit its changes afterwards."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.cooperative import Steps, sleep
from kbroker.observe import stderr
from kbroker.protocol.error_places import refusal_of
from kbroker.protocol.wire import Message
from kbroker.security.acls import CLUSTER_NAME, Resource
from kbroker.server.authorization.changes import ValueIndex, lines_of
from kbroker.server.call import Call
from kbroker.server.large_requests import response_of
from kbroker.server.needs import Needs, audit_log_full, denial

Handler = Callable[[Any, Call, Any], Any]

# How long an administrative request waits for space in the audit log's buffer before it is rejected. Its client has given
# up by then.
AUDIT_WAIT_SECONDS_MAX = 30.0
AUDIT_POLL_SECONDS = 0.1


def guarded(handler: Handler, needs: Needs) -> Handler:
    """Wrap `handler` in the permission check and auditing that `needs` declares, if any."""
    if needs.audited:
        handler = _audited(handler)
    if needs.whole is None:
        return handler
    return _for_group(handler) if needs.whole is Resource.GROUP else _for_cluster(handler)


def _for_cluster(handler: Handler) -> Handler:
    def handle(services: Any, call: Call, request: Any) -> Any:
        if call.allows(Resource.CLUSTER, CLUSTER_NAME):
            return handler(services, call, request)
        return refusal_of(request, call.version, denial(Resource.CLUSTER))

    return handle


def _for_group(handler: Handler) -> Handler:
    def handle(services: Any, call: Call, request: Any) -> Any:
        access = call.access
        if (
            access is None
            # ShareFetch and ShareAcknowledge reject a null group id themselves
            or request.group_id is None
            or request.group_id in access.groups
            or call.allows(Resource.GROUP, request.group_id)
        ):
            return handler(services, call, request)
        return refusal_of(request, call.version, denial(Resource.GROUP))

    return handle


def _audited(handler: Handler) -> Handler:
    def handle(services: Any, call: Call, request: Any) -> Any:
        if getattr(request, "validate_only", False):
            return handler(services, call, request)
        if not stderr.has_room():
            return _when_auditable(handler, services, call, request)
        return _audit(handler, services, call, request)

    return handle


def _when_auditable(handler: Handler, services: Any, call: Call, request: Message) -> Steps[Any]:
    """Run `handler` once the audit log's buffer has space. Reject the request after `AUDIT_WAIT_SECONDS_MAX`."""
    end = services.clock.monotonic() + AUDIT_WAIT_SECONDS_MAX
    while not stderr.has_room():
        if services.clock.monotonic() >= end:
            return (yield from refusal_of(request, call.version, audit_log_full(services.node_id)))
        yield sleep(services.clock, AUDIT_POLL_SECONDS)
    return (yield from _audit(handler, services, call, request))


def _audit(handler: Handler, services: Any, call: Call, request: Message) -> Steps[Any]:
    """Run `handler`, and write the audit lines of its request before the response is sent."""
    entries = call.begin_audit()
    response = yield from response_of(handler(services, call, request))
    values = ValueIndex()
    for entry in entries:
        yield from values.add(entry)
    for kind, name, code, details in lines_of(services.settings, request, response):
        call.changed(kind, name, code, details, values.of_line(kind, name, details))
        yield 1
    return response

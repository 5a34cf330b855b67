"""Wrap handlers: deny whole requests before them, and audit administrative changes behind them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.cooperative import Steps
from kbroker.protocol.error_places import refusal_of
from kbroker.protocol.wire import Message
from kbroker.security.acls import CLUSTER_NAME, Resource
from kbroker.server.authorization.changes import CHANGES
from kbroker.server.call import Call
from kbroker.server.large_requests import response_of
from kbroker.server.needs import Needs, denial

Handler = Callable[[Any, Call, Any], Any]


def guarded(handler: Handler, needs: Needs) -> Handler:
    """Return `handler` with what `needs` asks for around it; itself if that is nothing."""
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
            or request.group_id is None  # ShareFetch and ShareAcknowledge refuse that
            or request.group_id in access.groups
            or call.allows(Resource.GROUP, request.group_id)
        ):
            return handler(services, call, request)
        return refusal_of(request, call.version, denial(Resource.GROUP))

    return handle


def _audited(handler: Handler) -> Handler:
    def handle(services: Any, call: Call, request: Any) -> Any:
        answer = handler(services, call, request)
        return answer if getattr(request, "validate_only", False) else _audit(call, request, answer)

    return handle


def _audit(call: Call, request: Message, answer: Any) -> Steps[Any]:
    """Write the audit lines of a request before its response is sent."""
    response = yield from response_of(answer)
    for change in CHANGES[request.API_KEY](request, response):
        call.changed(*change)
        yield 1
    return response

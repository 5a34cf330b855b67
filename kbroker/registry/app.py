"""`App`: the ASGI application of a registry. Finds the route, reads the body, and turns errors into Confluent's JSON."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, unquote

import msgspec

from kbroker.observe.logs import get_logger
from kbroker.registry.access import AllRights, Logins, Rights
from kbroker.registry.audit import Auditor
from kbroker.registry.errors import Code, Refusal, invalid_schema
from kbroker.registry.metrics import METRICS_TYPE, metrics_text
from kbroker.registry.requests import Request
from kbroker.registry.routes import ROUTES, Call, Handler
from kbroker.registry.service import Registry
from kbroker.registry.site import Site
from kbroker.schemas import InvalidSchema, SchemaError, SchemaTooLarge
from kbroker.security.audit import AuditLog
from kbroker.web.guard import API_HEADERS, Guard, Offence, Response

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

# The limit on a request body, which fits the largest schema as an escaped JSON string. A longer body is rejected.
BODY_BYTES_MAX = 3 << 20
# The time for a body to arrive.
BODY_SECONDS_MAX = 30.0

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"
_BODY_TYPES = (
    MEDIA_TYPE,
    "application/vnd.schemaregistry+json",
    "application/json",
    "application/octet-stream",
)
_OFFENCES = {
    Offence.HOST: "This registry does not accept requests for this host name. An operator can add the name with "
    "--host-name",
    Offence.SITE: "This registry refuses requests from web pages",
}
_PATTERNS = [
    (re.compile(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", path.rstrip("/"))), handlers)
    for path, handlers in ROUTES.items()
]

logger = get_logger("registry")


def build_app(site: Site, registry: Registry, logins: Logins | None, audit: AuditLog) -> ASGIApp:
    """Return the application, wrapped in the host and origin checks. If `logins` is None, access is unrestricted."""
    return Guard(
        App(registry, logins, audit),
        headers=API_HEADERS,
        accepts_host=site.accepts_host,
        refusal=lambda offence: _response_of(Refusal(Code.FOREIGN_SITE, _OFFENCES[offence])),
    )


class App:
    """The ASGI application that handles the requests that pass the host and origin checks of `Guard`."""

    def __init__(self, registry: Registry, logins: Logins | None, audit: AuditLog) -> None:
        self._registry, self._logins, self._audit = registry, logins, audit
        self._statuses: Counter[int] = Counter()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        try:
            response = await self._respond(scope, receive)
        except Refusal as refusal:
            response = _response_of(refusal, self._logins.schemes if self._logins else ())
        except SchemaError as error:
            response = _response_of(_refusal_of(error))
        except Exception:  # error boundary: clients expect a JSON error object for every failure
            logger.exception("request failed", method=scope["method"], path=scope["path"][:200])
            response = _response_of(
                Refusal(Code.INTERNAL, "Internal error. See the registry's log for the cause")
            )
        self._statuses[response.status] += 1
        await response(scope, receive, send)

    async def _respond(self, scope: Scope, receive: Receive) -> Response:
        path = "/" + scope["path"].strip("/")  # a client's base URL may end with a slash
        store = self._registry.store
        # Report a rejected login as unhealthy, because waiting does not fix it and other instances may still work.
        if path == "/health" and store.topic.is_login_refused:
            return _json({"status": "failing", "brokers": "login refused"}, 503)
        # Stay healthy while the brokers are down, because known schema ids are still served from memory.
        if path == "/health":
            return _json({"status": "ok", "brokers": "failing" if store.topic.trouble else "ok"})
        if path == "/metrics":
            return Response(200, METRICS_TYPE, metrics_text(store, self._statuses).encode())
        headers = {name: value.decode("latin-1") for name, value in scope["headers"]}
        rights: Rights = AllRights()
        source = scope["client"][0] if scope.get("client") else ""
        if self._logins is not None:
            rights = await self._logins.rights_of(headers.get(b"authorization", ""), source)
        handler, variables = _route(scope["method"], path.rstrip("/"))
        body = await _read_body(headers, receive) if scope["method"] in ("POST", "PUT") else b""
        query = parse_qs(scope["query_string"].decode("latin-1")) if scope["query_string"] else {}
        api = f"{scope['method']} {path}"
        auditor = Auditor(self._audit, api, rights.principal, source, headers.get(b"user-agent"))
        try:
            result = await handler(Call(Request(variables, query, body), rights, self._registry, auditor))
        except Refusal as refusal:
            if refusal.code is Code.NOT_AUTHORIZED:
                auditor.denied(refusal)
            raise
        return Response(200, MEDIA_TYPE, result) if isinstance(result, bytes) else _json(result)


def _route(method: str, path: str) -> tuple[Handler, dict[str, str]]:
    for pattern, handlers in _PATTERNS:
        if found := pattern.fullmatch(path):
            handler = handlers.get("GET" if method == "HEAD" else method)
            if handler is None:
                raise Refusal(
                    Code.METHOD_NOT_ALLOWED, f"HTTP 405 Method Not Allowed: use {' or '.join(handlers)}"
                )
            try:
                return handler, {
                    name: unquote(text, errors="strict") for name, text in found.groupdict().items()
                }
            except UnicodeDecodeError:
                raise Refusal(Code.BAD_REQUEST, "The path is not valid UTF-8") from None
    # Serializers probe /associations, which is not implemented, and expect this error code.
    raise Refusal(
        Code.NO_ROUTE,
        "HTTP 404 Not Found: no such route. This registry's base URL has no path after the port",
    )


async def _read_body(headers: dict[bytes, str], receive: Receive) -> bytes:
    if headers.get(b"content-type", MEDIA_TYPE).partition(";")[0].strip().lower() not in _BODY_TYPES:
        raise Refusal(
            Code.UNSUPPORTED_MEDIA_TYPE,
            "HTTP 415 Unsupported Media Type: send Content-Type: application/json",
        )
    body, announced = bytearray(), int(headers.get(b"content-length", 0))
    try:
        async with asyncio.timeout(BODY_SECONDS_MAX):
            while max(announced, len(body)) <= BODY_BYTES_MAX:
                message = await receive()
                body += message.get("body", b"")
                if message["type"] != "http.request":
                    raise Refusal(Code.BAD_REQUEST, "The request's body was cut off")
                if not message.get("more_body") and len(body) <= BODY_BYTES_MAX:
                    return bytes(body)
    except TimeoutError:
        raise Refusal(
            Code.REQUEST_TIMEOUT, f"The request body was not received within {BODY_SECONDS_MAX:g} s"
        ) from None
    raise Refusal(Code.TOO_LARGE, f"Schema is too large: a request cannot exceed {BODY_BYTES_MAX:,} bytes")


def _refusal_of(error: SchemaError) -> Refusal:
    if isinstance(error, InvalidSchema):
        return invalid_schema(error)
    if isinstance(error, SchemaTooLarge):
        return Refusal(Code.TOO_LARGE, f"Schema is too large: {error}")
    return Refusal(Code.INTERNAL, f"The schema cannot be parsed here: {error}")


def _response_of(refusal: Refusal, schemes: Sequence[str] = ()) -> Response:
    # Replace unpaired surrogates, which a parser's message may quote and which cannot be encoded as UTF-8.
    message = refusal.message.encode(errors="replace").decode()
    body = msgspec.json.encode({"error_code": refusal.code.value, "message": message})
    challenge = [
        (b"www-authenticate", f'{scheme} realm="kbroker"'.encode())
        for scheme in schemes
        if refusal.code is Code.NOT_AUTHENTICATED
    ]
    return Response(refusal.code.status, MEDIA_TYPE, body, challenge)


def _json(value: Any, status: int = 200) -> Response:
    return Response(status, MEDIA_TYPE, msgspec.json.encode(value))

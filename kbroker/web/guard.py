"""`Guard`: ASGI middleware that rejects cross-site requests and adds security headers to every response."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from kbroker.web.listening import is_loopback

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

# JSON responses need only this security header, and each extra header slows down a small request.
API_HEADERS = {b"x-content-type-options": b"nosniff"}
PAGE_HEADERS = API_HEADERS | {
    b"content-security-policy": b"default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    b"referrer-policy": b"same-origin",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
}


class Offence(Enum):
    """The reasons to refuse a request."""

    HOST = auto()  # the Host header is not one of the server's allowed host names
    SITE = auto()  # a page on another site triggered the request


@dataclass(frozen=True, slots=True)
class Response:
    """A minimal ASGI response with a fixed body. Importing starlette's class instead would slow the registry's startup."""

    status: int
    media_type: str
    body: bytes
    headers: Sequence[tuple[bytes, bytes]] = ()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response."""
        headers = [(b"content-type", self.media_type.encode()), (b"content-length", b"%d" % len(self.body))]
        await send(
            {"type": "http.response.start", "status": self.status, "headers": [*headers, *self.headers]}
        )
        await send({"type": "http.response.body", "body": self.body})


class Guard:
    """Blocks DNS rebinding and cross-site requests. Must be the outermost ASGI application."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        accepts_host: Callable[[str], bool],
        refusal: Callable[[Offence], ASGIApp],
        headers: Mapping[bytes, bytes] = PAGE_HEADERS,
        origin: str | None = None,
    ) -> None:
        """Wrap `app`. `accepts_host` returns whether a host name is allowed, and `refusal` builds the error response.

        `origin` is the server's public origin, if that differs from the listener's address.
        """
        self._app, self._accepts_host, self._refusal, self._origin = app, accepts_host, refusal, origin
        self._headers = list(headers.items())

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request to the application or reject it, and add the security and caching headers to the response."""
        is_static = scope["path"].startswith("/static/")

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                caching = (b"cache-control", b"no-cache" if is_static else b"no-store")
                message["headers"] = [*message["headers"], *self._headers, caching]
            await send(message)

        offence = self._offence({name: value.decode("latin-1") for name, value in reversed(scope["headers"])})
        app = self._app if offence is None else self._refusal(offence)
        # Route on the percent-encoded path, because a group or subject name may contain an encoded slash.
        await app({**scope, "path": scope["raw_path"].decode("latin-1")}, receive, send_guarded)

    def _offence(self, headers: dict[bytes, str]) -> Offence | None:
        host = headers.get(b"host", "").lower()
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            name = ""
        # Reject an unknown host name, because it may indicate DNS rebinding. The port is not checked, because tunnels and
        # containers remap it.
        if not self._accepts_host(name):
            return Offence.HOST
        if b"origin" in headers:
            own = [self._origin, f"https://{host}", f"http://{host}" if is_loopback(name) else None]
            if headers[b"origin"] not in own:
                return Offence.SITE
        is_foreign = headers.get(b"sec-fetch-site") in ("cross-site", "same-site")
        return Offence.SITE if is_foreign and headers.get(b"sec-fetch-dest") != "document" else None

"""`Guard`: refuses requests that another site has caused, and puts the security headers on every response."""

from __future__ import annotations

from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from kbroker.console.site import Site, is_loopback

_HEADERS = {
    b"content-security-policy": b"default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"same-origin",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
}


class Guard:
    """The outermost ASGI application."""

    def __init__(self, app: ASGIApp, site: Site) -> None:
        self._app, self._site = app, site

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        is_static = scope["path"].startswith("/static/")

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                caching = (b"cache-control", b"no-cache" if is_static else b"no-store")
                message["headers"] = [*message["headers"], *_HEADERS.items(), caching]
            await send(message)

        refusal = self._refusal(Headers(scope=scope))
        app = self._app if refusal is None else PlainTextResponse(refusal, 403)
        # Routes see the path with its escapes: a group's name may have a slash.
        await app({**scope, "path": scope["raw_path"].decode("latin-1")}, receive, send_guarded)

    def _refusal(self, headers: Headers) -> str | None:
        host = headers.get("host", "").lower()
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            name = ""
        # Another name that leads here is DNS rebinding. Any port will do: tunnels and containers change it.
        if not is_loopback(name) and name != self._site.url_host:
            return (
                "This console does not answer to this host name. Its operator names the address by --url, "
                "and a proxy must pass the Host header on.\n"
            )
        own = [self._site.origin, f"https://{host}", f"http://{host}" if is_loopback(name) else None]
        is_foreign = headers.get("sec-fetch-site") in ("cross-site", "same-site")
        is_link = headers.get("sec-fetch-dest") == "document"
        if ("origin" in headers and headers["origin"] not in own) or (is_foreign and not is_link):
            return "This console refuses requests from other sites. Open its own address.\n"
        return None

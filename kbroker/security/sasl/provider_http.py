"""Sends one blocking HTTP request to an OAuth identity provider, for its signing keys or for a token."""

from __future__ import annotations

import urllib.request
from collections.abc import Mapping
from typing import NamedTuple

from kbroker import __version__
from kbroker.config.tls import TlsOptions
from kbroker.security.tls import build_client_context

HTTP_SECONDS_MAX = 10.0


class Response(NamedTuple):
    """A provider's response, with any status."""

    status: int
    body: bytes
    retry_after: str  # the Retry-After header, or an empty string


def request(
    url: str, tls: TlsOptions, headers: Mapping[str, str], *, body: bytes | None = None, bytes_max: int
) -> Response:
    """Send a GET request, or a POST request if there is a `body`, and read at most `bytes_max` of the response.

    Redirects are not followed, because a redirect could lead from HTTPS to HTTP, or take the credentials to another
    host. Raises OSError, HTTPException or ValueError if the request fails, and StartError if `tls` is invalid.
    """
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(urllib.request.HTTPHandler())
    if url.startswith("https:"):
        opener.add_handler(urllib.request.HTTPSHandler(context=build_client_context(tls)))
    # The firewalls in front of some providers reject urllib's own User-Agent.
    sent = urllib.request.Request(url, body, {"User-Agent": f"kbroker/{__version__}", **headers})
    with opener.open(sent, timeout=HTTP_SECONDS_MAX) as response:
        return Response(response.status, response.read(bytes_max), response.headers.get("Retry-After", ""))

"""`Site` holds a console's address and token, and validates how the console is exposed. Imports no web framework."""

from __future__ import annotations

import os
import secrets
import socket
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote, urlsplit

from kbroker.client.errors import ClientError
from kbroker.web import listening
from kbroker.web.listening import LOOPBACK as LOOPBACK
from kbroker.web.listening import is_loopback, origin_of

DEFAULT_PORT = 9088  # not 8080, which a developer's own application often uses
TOKEN_VARIABLE = "KBROKER_CONSOLE_TOKEN"
# Token attempts are not rate-limited, so a shorter token could be guessed.
TOKEN_LENGTH_MIN = 16


def chosen_token() -> str:
    """Return the token from KBROKER_CONSOLE_TOKEN, or a random token if the variable is not set."""
    return _given_token() or secrets.token_urlsafe(24)


def _given_token() -> str:
    return os.environ.get(TOKEN_VARIABLE, "").strip()


@dataclass(frozen=True, slots=True)
class Site:
    """The settings for how browsers reach the console. Raises ClientError if they are invalid or insecure."""

    token: str = field(repr=False)
    host: str = LOOPBACK
    url: str | None = None  # the public URL, if it differs from the listening address
    behind_proxy: bool = False
    certificate: Path | None = None
    key: Path | None = None
    read_only: bool = False

    def __post_init__(self) -> None:
        if len(self.token) < TOKEN_LENGTH_MIN:
            raise ClientError(
                f"{TOKEN_VARIABLE} has fewer than {TOKEN_LENGTH_MIN} characters. Generate a token with "
                "`openssl rand -hex 16`"
            )
        if self.key is not None and self.certificate is None:
            raise ClientError("--https-key needs --https-cert FILE")
        if self.url is not None:
            _check_url(self.url, has_certificate=self.certificate is not None)
        if self.is_shared and not (self.certificate or self.behind_proxy):
            raise ClientError(
                "a non-loopback address requires TLS to protect passwords and records. Pass --https-cert "
                "FILE, or --behind-proxy if a proxy in front of the console terminates TLS"
            )
        if self.is_shared and self.url is None:
            raise ClientError(
                "the console's public address is missing. Set it with --url, such as --url "
                "https://kafka.example.com"
            )

    @property
    def is_shared(self) -> bool:
        """Whether people on other machines may reach the console."""
        return self.behind_proxy or not is_loopback(self.host) or not is_loopback(self.url_host or LOOPBACK)

    @property
    def url_host(self) -> str | None:
        """The host name in `url`."""
        return urlsplit(self.url or "").hostname

    @property
    def origin(self) -> str | None:
        """`url` as a browser writes it in the Origin header."""
        if self.url is None:
            return None
        parts = urlsplit(self.url)
        usual_port = ":443" if parts.scheme == "https" else ":80"
        return f"{parts.scheme}://{parts.netloc.lower().removesuffix(usual_port)}"

    @property
    def is_https(self) -> bool:
        """Whether browsers connect with TLS, either to the console or to its proxy."""
        return self.certificate is not None or (self.origin or "").startswith("https:")

    def accepts_host(self, name: str) -> bool:
        """Return whether the console accepts requests with this host name in the Host header."""
        return is_loopback(name) or name == self.url_host

    def link(self, port: int) -> str:
        """Return the console's URL with its token.

        A token from the environment is replaced with the variable's name, so that the token does not end up in logs.
        """
        origin = self.origin or origin_of(self.host, port, is_https=self.is_https)
        token = f"${TOKEN_VARIABLE}" if self.token == _given_token() else quote(self.token, safe="")
        return f"{origin}/?token={token}"


def listen(host: str, port: int | None) -> socket.socket:
    """Return a listening socket. If `port` is None, use the default port, or any free port if the default is in use."""
    try:
        return listening.listen(host, DEFAULT_PORT if port is None else port, "the console")
    except listening.PortTaken:
        if port is not None:
            raise
    return listen(host, 0)


def _check_url(url: str, *, has_certificate: bool) -> None:
    try:
        parts = urlsplit(url)
        is_address = parts.scheme in ("http", "https") and parts.port != 0 and parts.username is None
    except ValueError:
        is_address = False
    if not is_address or not parts.hostname or not url.isascii():
        raise ClientError(f"--url {url} is not of the form https://HOST or https://HOST:PORT")
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise ClientError(
            f"--url {url} has a path, but the console cannot be served under a path. Use a dedicated host "
            "name or port instead"
        )
    if parts.scheme == "http" and (has_certificate or not is_loopback(parts.hostname)):
        raise ClientError(f"--url {url} does not use TLS. Use https://{parts.netloc}")

"""`RegistrySettings`: the addresses, TLS options and login of a schema registry.

Error messages never include a password.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from kbroker.client.changes import Changes
from kbroker.client.errors import ClientError
from kbroker.client.settings import ClientSettings

DEFAULT_PORT = 8081
URL, PREFIX = "schema.registry.url", "schema.registry."
USER_INFO, SOURCE, TOKEN = "basic.auth.user.info", "basic.auth.credentials.source", "bearer.auth.token"
INHERIT = "SASL_INHERIT"  # as the credentials source or user info, reuses the Kafka SASL login
TOKEN_SOURCE, INHERIT_TOKEN = "bearer.auth.credentials.source", "SASL_OAUTHBEARER_INHERIT"

Login = tuple[str, str]  # a user and a password


class Endpoint(NamedTuple):
    """One address of a registry."""

    is_https: bool
    host: str
    port: int
    path: str  # the URL prefix of every route, as Apicurio and gateways use

    @property
    def authority(self) -> str:
        """The value of the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == (443 if self.is_https else 80) else f"{host}:{self.port}"

    def __str__(self) -> str:
        return f"{'https' if self.is_https else 'http'}://{self.authority}{self.path}"


@dataclass(frozen=True, slots=True)
class RegistrySettings:
    """The connection settings for a schema registry.

    The endpoints are instances of one registry, and are tried in order.
    """

    endpoints: tuple[Endpoint, ...]
    login: Login | None = field(default=None, repr=False)
    token: str = field(default="", repr=False)
    inherits_login: bool = False  # the user has asked that the SASL login go to the registry
    tls: ssl.SSLContext | None = None
    changes: Changes = field(default_factory=Changes, compare=False)

    def __str__(self) -> str:
        return ",".join(map(str, self.endpoints))


def registry_settings(
    settings: ClientSettings, url: str | None, *, by: str, user_info: str = ""
) -> RegistrySettings | None:
    """Return the settings for the registry at `url`, or else at schema.registry.url. Return None if neither is set.

    `by` is the option that supplied `url`, for error messages.
    """
    if settings.registry_fault:
        raise ClientError(settings.registry_fault)
    options = settings.registry_options
    if url is None:
        url, by = options.get(URL), URL
    if url is None:
        return None
    logins = endpoints_of(url, by)
    endpoints = tuple(logins)

    def option(name: str) -> str:
        return options.get(PREFIX + name, options.get(name, "")).strip()

    inherits = (user_info.strip() or option(SOURCE)).upper() == INHERIT
    if not user_info and option(TOKEN_SOURCE).upper() == INHERIT_TOKEN:
        inherits = settings.sasl is not None and settings.sasl.tokens is not None
    if not re.fullmatch(r"[!-~]*", option(TOKEN)):
        raise ClientError(f"{TOKEN} contains a space or a non-ASCII character. Specify only the token")
    login = next(filter(None, logins.values()), None)
    inherits = inherits and login is None
    login = login or (None if inherits else _login_of(user_info or option(USER_INFO)))
    tls = _context(settings) if any(each.is_https for each in endpoints) else None
    return RegistrySettings(endpoints, login, option(TOKEN), inherits, tls, settings.changes)


def endpoints_of(url: str, by: str) -> dict[Endpoint, Login | None]:
    """Parse a list of addresses, and return each with the login that it contains. Raises ClientError if one is invalid."""
    # A password may contain a comma. So if the URL has a login, split only at commas that precede a scheme.
    pieces = re.split(r",(?=\s*https?://)" if "@" in url else ",", url, flags=re.IGNORECASE)
    may_be_secret = any(mark in url for mark in "@?=")
    return dict(_endpoint_of(each.strip(), by, may_be_secret=may_be_secret) for each in pieces)


def _endpoint_of(text: str, by: str, *, may_be_secret: bool) -> tuple[Endpoint, Login | None]:
    if not text:
        raise ClientError(
            f"{by} is empty. Specify an address such as http://localhost:{DEFAULT_PORT}, or omit it"
        )
    has_scheme = "://" in text
    try:
        parts = urlsplit(text if has_scheme else f"http://{text}")
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
        is_address = parts.scheme in ("http", "https") and not (
            parts.query or parts.fragment or "@" in parts.path
        )
    except ValueError:
        is_address = False
    if not is_address or port == 0 or not re.fullmatch(r"[\w.:-]+", host):
        shown = "it" if may_be_secret else repr(text[:100])
        raise ClientError(
            f"{by}: {shown} is not of the form http://HOST:PORT or https://HOST. To include a login, put "
            "USER:PASSWORD@ before the host, with %-escapes"
        )
    is_https = parts.scheme == "https"
    port = port or (443 if is_https else 80 if has_scheme else DEFAULT_PORT)
    login = None if parts.username is None else (unquote(parts.username), unquote(parts.password or ""))
    return Endpoint(is_https, host, port, quote(parts.path.rstrip("/"), "/%", errors="replace")), login


def _login_of(user_info: str) -> Login | None:
    user, colon, password = user_info.partition(":")
    if user_info and not colon:
        raise ClientError(
            f"the login for the schema registry has no colon. Write it as USER:PASSWORD, or as {INHERIT}"
        )
    return (user, password) if user_info else None


def _context(settings: ClientSettings) -> ssl.SSLContext | None:
    """Return the TLS context for schema.registry.ssl.*.

    Without those options, use the Kafka TLS options and the system's CAs.
    """
    own: Mapping[str, str] = {
        name.removeprefix(PREFIX): value
        for name, value in settings.registry_options.items()
        if name.startswith(f"{PREFIX}ssl.")
    }
    check_host = own.get("ssl.endpoint.identification.algorithm", "https").strip().lower() not in ("", "none")
    typed = {name: PREFIX + name for name in own} if own else settings.typed
    context = ClientSettings(
        (), tls=True, check_host=check_host, ssl_options=own or settings.ssl_options, typed=typed
    ).context()
    if context is not None and not own:
        context.load_default_certs()
    return context

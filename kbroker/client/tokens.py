"""OAuth tokens for the client, from a file or by the client credentials grant (RFC 6749 4.4).

A file is read at each login, because another program may replace the token in it.

Identity providers limit and count the tokens that they issue, so `TokenEndpoint` keeps one token for all logins of a
process. It requests the next token when most of the lifetime has passed, or when a server has rejected the token. If
that request fails, the old token stays in use until it expires, unless it was rejected.

Invariants
----------
- At most one request to the provider is in progress. Other logins wait for its result.
- Consecutive failed requests and rejected tokens double the wait before the next request. During that wait, a login
  immediately gets the result of the last request.
"""

from __future__ import annotations

import json
import os
import re
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http.client import HTTPException
from math import inf
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, unquote, urlencode

from kbroker.client.errors import Cause, ClientError
from kbroker.config.text import decode_text
from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError
from kbroker.security.sasl import provider_http
from kbroker.text import base64url

URL, EXTENSIONS = "sasl.oauthbearer.token.endpoint.url", "sasl.oauthbearer.extensions"
RESPONSE_BYTES_MAX = 1 << 20
# The fraction of a token's lifetime for which it is reused. It is below `connection.RENEW_AFTER`, so that a connection
# that renews its session gets a new token.
REUSED_FRACTION = 0.75
# The assumed lifetime of a token for which the provider states none.
UNKNOWN_LIFETIME_SECONDS = 60.0
BACKOFF_SECONDS_MIN, BACKOFF_SECONDS_MAX = 1.0, 30.0
# A longer Retry-After is shortened to this, so that one wrong header cannot stop a service for hours.
RETRY_AFTER_SECONDS_MAX = 300.0
QUOTE_CHARACTERS_MAX = 500  # a provider's longer error is truncated

TOKEN = re.compile(r"[\w.~+/-]+=*", re.ASCII)  # RFC 6750 2.1
_NOT_A_TOKEN = "Specify a token endpoint, or a file that contains only the token"


@dataclass(frozen=True, slots=True)
class TokenFile:
    """A file that contains a token."""

    url: str

    def get(self) -> str:
        """Read the token. Raises ClientError if the file has none."""
        try:
            with Path(unquote(self.url.removeprefix("file:"))).open("rb") as file:
                token = decode_text(file.read(RESPONSE_BYTES_MAX)).strip()
        except (OSError, ValueError) as error:
            raise ClientError(_no_token(self.url, error)) from None
        if not TOKEN.fullmatch(token):
            raise ClientError(f"{URL}={self.url} returned no token. {_NOT_A_TOKEN}")
        return token

    def reject(self, token: str) -> bool:
        """Return False, because the rejected token has just been read from the file."""
        return False


class TokenEndpoint:
    """A provider's token endpoint, with the token that it last issued. Any thread may call its methods."""

    def __init__(
        self,
        url: str,
        client_id: str,
        client_secret: str,
        scope: str,
        tls: TlsOptions,
        *,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._url, self._client_id, self._client_secret = url, client_id, client_secret
        self._scope, self._tls, self._monotonic = scope, tls, monotonic
        self._requesting = threading.Lock()
        self._token = ""
        self._rejected: str | None = None
        self._failure = ""  # the error message of the last request, if it failed
        self._renew_at = self._expires_at = self._backoff_until = -inf
        self._backoff_seconds = 0.0

    def get(self) -> str:
        """Return a token, and block if one must be requested. Raises ClientError if no token is available."""
        with self._requesting:
            now = self._monotonic()
            if now >= self._backoff_until and (now >= self._renew_at or self._token == self._rejected):
                self._renew()
            if self._failure and (self._monotonic() >= self._expires_at or self._token == self._rejected):
                raise ClientError(self._failure)
            return self._token

    def reject(self, token: str) -> bool:
        """Note that a server has rejected `token`, and tell whether `get` may now return another one.

        This method takes no lock, so the event loop can call it during a request.
        """
        if token != self._token:
            return True
        self._rejected = token
        return self._monotonic() >= self._backoff_until

    def _renew(self) -> None:
        longer = min(max(2 * self._backoff_seconds, BACKOFF_SECONDS_MIN), BACKOFF_SECONDS_MAX)
        asked_at, retry_after_seconds = self._monotonic(), 0.0
        try:
            response = self._request()
            retry_after_seconds = min(_seconds(response.retry_after), RETRY_AFTER_SECONDS_MAX)
            token, lifetime_seconds = self._token_in(response)
        except (OSError, HTTPException, ValueError, StartError) as error:
            self._failure, self._backoff_seconds = _no_token(self._url, error), longer
            self._backoff_until = self._monotonic() + max(longer, retry_after_seconds)
            return
        self._backoff_seconds = longer if self._token == self._rejected else BACKOFF_SECONDS_MIN
        self._token, self._rejected, self._failure = token, None, ""
        self._renew_at = asked_at + REUSED_FRACTION * lifetime_seconds
        self._expires_at = asked_at + lifetime_seconds
        self._backoff_until = min(self._monotonic() + self._backoff_seconds, self._renew_at)

    def _request(self) -> provider_http.Response:
        form = {"grant_type": "client_credentials"} | ({"scope": self._scope} if self._scope else {})
        login = b64encode(f"{self._client_id}:{self._client_secret}".encode()).decode()
        headers = {"Accept": "application/json", "Authorization": f"Basic {login}"}
        return provider_http.request(
            self._url, self._tls, headers, body=urlencode(form).encode(), bytes_max=RESPONSE_BYTES_MAX
        )

    def _token_in(self, response: provider_http.Response) -> tuple[str, float]:
        """Return the token and its lifetime in seconds. Raises ValueError with the provider's reason if there is none."""
        fields = _json_object(response.body)
        token = fields.get("access_token")
        if response.status // 100 == 2 and isinstance(token, str) and TOKEN.fullmatch(token):
            # A provider that caches tokens may repeat the original expires_in, so the token's own expiry counts too.
            lifetimes = (_seconds(fields.get("expires_in")), seconds_left(token) or 0.0)
            return token, min((each for each in lifetimes if each > 0), default=UNKNOWN_LIFETIME_SECONDS)
        # The first two fields are from RFC 6749 5.2, and the others are Okta's.
        names = ("error", "error_description", "errorCode", "errorSummary")
        reason = ": ".join(each for each in map(fields.get, names) if each and isinstance(each, str))
        if self._client_secret:
            reason = re.sub(rf"(?<!\w){re.escape(self._client_secret)}(?!\w)", "[hidden]", reason)
        words = f"HTTP status {response.status}"
        if reason:
            raise ValueError(f"{words} ({' '.join(reason.split())[:QUOTE_CHARACTERS_MAX]})")
        if response.status in (400, 401):
            raise ValueError(f"{words}. Check the client id, its secret and the scope")
        raise ValueError(f"{words}. {_NOT_A_TOKEN}" if response.status < 400 else words)


def claim(token: str, name: str) -> Any:
    """Return a claim of a JWT without verifying its signature, or None if the token does not have the claim."""
    try:
        return _json_object(base64url.decode(token.split(".")[1])).get(name)
    except (ValueError, IndexError):
        return None


def seconds_left(token: str) -> float | None:
    """Return the time until a JWT expires, or None if the token does not say."""
    expires_at = _seconds(claim(token, "exp"))
    return expires_at - time.time() if expires_at else None


def _json_object(data: bytes) -> dict[str, Any]:
    try:
        value = json.loads(data)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def _seconds(value: Any) -> float:
    """Return a positive number, which some providers send as a string, or 0 for any other value."""
    try:
        seconds = float(value)
    except (ValueError, TypeError, OverflowError):
        return 0.0
    return seconds if 0 < seconds < inf else 0.0


def _no_token(url: str, error: Exception) -> str:
    why = getattr(error, "strerror", None) or getattr(error, "reason", error)
    return f"{URL}={url.partition('?')[0]} returned no token: {why}"


def extensions_of(properties: Mapping[str, str], jaas: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the SASL extensions (KIP-342) from Java's extension_NAME options and from librdkafka's list."""
    extensions = {
        name.removeprefix("extension_"): value
        for name, value in jaas.items()
        if name.startswith("extension_")
    }
    for pair in filter(str.strip, re.split(r"(?<!\\),", properties.get(EXTENSIONS, ""))):
        name, equals, value = pair.replace("\\,", ",").partition("=")
        if not equals:
            raise ClientError(f"{EXTENSIONS} has an entry without a value. Expected NAME=VALUE,NAME=VALUE")
        extensions[name.strip()] = value.strip()
    for name, value in extensions.items():  # RFC 7628 3.1
        if name == "auth" or not re.fullmatch(r"[A-Za-z]+", name):
            raise ClientError(
                f"{name[:60]!r} is not a valid name for a SASL extension. Use only letters, and not the name auth"
            )
        if not re.fullmatch(r"[ -~\t\r\n]*", value):
            raise ClientError(f"the SASL extension {name} has an invalid value. Use only printable ASCII")
    return tuple(extensions.items())


def source_of(properties: Mapping[str, str], jaas: Mapping[str, str]) -> TokenFile | TokenEndpoint:
    """Return the token source that a client's properties specify, under either Java's or librdkafka's option names."""

    def option(name: str, in_jaas: str) -> str:
        names = (f"sasl.oauthbearer.client.credentials.{name}", f"sasl.oauthbearer.{name}")
        return next(filter(None, map(properties.get, names)), jaas.get(in_jaas, "")).strip()

    url = properties.get(URL, "").strip()
    if not url.startswith(("https://", "http://", "file:")):
        raise ClientError(f"OAUTHBEARER needs {URL}", Cause.TOKEN_ENDPOINT_MISSING)
    if url.startswith("file:"):
        return TokenFile(url)
    if re.match(r"https?://[^/]*@", url):
        raise ClientError(
            f"{URL} contains a username. Set sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret"
        )
    client_id, secret = option("client.id", "clientId"), option("client.secret", "clientSecret")
    if properties.get("sasl.oauthbearer.header.urlencode", "").strip().lower() == "true":  # RFC 6749 2.3.1
        client_id, secret = quote_plus(client_id), quote_plus(secret)
    ca_file = properties.get("https.ca.location", "")
    of_librdkafka = {
        "ssl.truststore.location": "" if ca_file == "probe" or os.path.isdir(ca_file) else ca_file,
        "ssl.truststore.certificates": properties.get("https.ca.pem", ""),
    }
    tls = TlsOptions.of_client({**of_librdkafka, **jaas}, store_type="PEM")
    return TokenEndpoint(url, client_id, secret, option("scope", "scope"), tls)

"""`TokenSource`: OAuth tokens for the client, from a file or by the client credentials grant (RFC 6749 4.4). Blocking."""

from __future__ import annotations

import json
import re
import urllib.request
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from urllib.parse import unquote, urlencode

from kbroker.client.errors import Cause, ClientError
from kbroker.config.text import decode_text

URL = "sasl.oauthbearer.token.endpoint.url"
HTTP_SECONDS_MAX = 10.0
ANSWER_BYTES_MAX = 1 << 20

_TOKEN = re.compile(r"[\w.~+/-]+=*", re.ASCII)  # RFC 6750 2.1


@dataclass(frozen=True, slots=True)
class TokenSource:
    """The place from which each login takes a token."""

    url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str

    def get(self) -> str:
        """Return a token. ClientError says why there is none."""
        try:
            token = self._read() if self.url.startswith("file:") else self._request()
        except (OSError, HTTPException, ValueError) as error:
            why = getattr(error, "strerror", None) or error
            raise ClientError(f"{URL}={self.url} gives no token: {why}") from None
        if not (isinstance(token, str) and _TOKEN.fullmatch(token)):
            raise ClientError(
                f"{URL}={self.url} gives no token: name a token endpoint, or a file with the token alone"
            )
        return token

    def _read(self) -> str:
        with Path(unquote(self.url.removeprefix("file:"))).open("rb") as file:
            return decode_text(file.read(ANSWER_BYTES_MAX)).strip()

    def _request(self) -> object:
        form = {"grant_type": "client_credentials"} | ({"scope": self.scope} if self.scope else {})
        request = urllib.request.Request(self.url, urlencode(form).encode(), {"Accept": "application/json"})
        secret = b64encode(f"{self.client_id}:{self.client_secret}".encode()).decode()
        request.add_unredirected_header("Authorization", f"Basic {secret}")
        try:
            with urllib.request.urlopen(request, timeout=HTTP_SECONDS_MAX) as response:
                answer = json.loads(response.read(ANSWER_BYTES_MAX))
        except urllib.error.HTTPError as error:
            error.close()
            raise ValueError(
                f"HTTP status {error.code}; check the client id, its secret and the scope"
            ) from None
        return answer.get("access_token") if isinstance(answer, dict) else None


def source_of(properties: Mapping[str, str], jaas: Mapping[str, str]) -> TokenSource:
    """Return the source that a client's options name, by Java's names or by librdkafka's."""

    def option(name: str, in_jaas: str) -> str:
        names = (f"sasl.oauthbearer.client.credentials.{name}", f"sasl.oauthbearer.{name}")
        return next(filter(None, map(properties.get, names)), jaas.get(in_jaas, "")).strip()

    url = properties.get(URL, "").strip()
    if not url.startswith(("https://", "http://", "file:")):
        raise ClientError(f"OAUTHBEARER needs {URL}", Cause.TOKEN_ENDPOINT_MISSING)
    return TokenSource(
        url,
        option("client.id", "clientId"),
        option("client.secret", "clientSecret"),
        option("scope", "scope"),
    )

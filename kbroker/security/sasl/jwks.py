"""`KeySet`: an identity provider's public keys (JWKS, RFC 7517), read from a file or a URL by a thread and kept fresh.

The location comes from the broker's configuration alone, never from a token.
"""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from math import inf
from typing import Any
from urllib.parse import unquote

from joserfc.errors import JoseError
from joserfc.jwk import Key, import_key

from kbroker.config import TlsOptions
from kbroker.config.sasl import KeySource
from kbroker.config.text import decode_text
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock, Threads, Timer
from kbroker.security.tls import build_client_context

logger = logs.get_logger("security")

# Larger key sets are refused: providers publish a few keys of some KB.
JWKS_BYTES_MAX = 1 << 20
HTTP_SECONDS_MAX = 10.0
# Tokens with unknown keys cause one reading in this time at most, so that no client can flood the provider.
REFRESH_SECONDS_MIN = 5.0
BACKOFF_SECONDS_MIN = 0.1
RSA_MODULUS_LETTERS_MIN = 342  # 2048 bits in base64 (RFC 7518 3.3)


class KeySet:
    """The keys of one source. After a reading that failed the keys before stay, and it is tried again."""

    def __init__(self, source: KeySource, *, clock: Clock, threads: Threads) -> None:
        """Read a file at once: StartError if it cannot be used. A provider that is down does not stop the start."""
        self._source = source
        self._clock = clock
        self._threads = threads
        self._is_file = source.url.startswith("file:")
        self._keys = read_keys(source) if self._is_file else []
        self._waiting: list[Callable[[], None]] | None = None  # None: no reading is under way
        self._asked_at = -inf
        self._backoff_seconds = 0.0
        self._logged_failure = ""
        self._stopped = False
        self._timer: Timer = clock.call_at(clock.monotonic(), self._read)

    def find(self, key_id: str | None) -> Sequence[Key]:
        """Return the keys with this id; all keys for None."""
        return [key for key in self._keys if key_id in (None, key.kid)]

    def refresh(self, done: Callable[[], None]) -> None:
        """Read the keys again unless a token has just caused that, then call `done`."""
        if self._waiting is not None:
            self._waiting.append(done)
        elif self._clock.monotonic() - self._asked_at < REFRESH_SECONDS_MIN:
            done()
        else:
            self._asked_at = self._clock.monotonic()
            self._read(done)

    def stop(self) -> None:
        """Stop reading the keys."""
        self._stopped = True
        self._timer.cancel()

    def _read(self, *waiting: Callable[[], None]) -> None:
        self._timer.cancel()
        self._waiting = list(waiting)
        self._threads.run(partial(read_keys, self._source), self._on_read)

    def _on_read(self, keys: list[Key] | None, error: BaseException | None) -> None:
        seconds = self._fail(str(error)) if keys is None else self._take(keys)
        if not self._stopped:
            self._timer = self._clock.call_at(self._clock.monotonic() + seconds, self._read)
        waiting, self._waiting = self._waiting, None
        for done in waiting or ():
            done()

    def _take(self, keys: list[Key]) -> float:
        """Use these keys. Return the seconds until the next reading."""
        key_ids = [key.kid for key in keys]
        if self._logged_failure or key_ids != [key.kid for key in self._keys]:
            logger.info("keys for tokens loaded", key_ids=",".join(map(str, key_ids)))
        self._keys, self._backoff_seconds, self._logged_failure = keys, 0.0, ""
        return (
            REFRESH_SECONDS_MIN if self._is_file else max(self._source.refresh_ms / 1000, BACKOFF_SECONDS_MIN)
        )

    def _fail(self, why: str) -> float:
        """Log a new failure. Return the seconds until the next attempt."""
        if why != self._logged_failure:
            self._logged_failure = why
            logger.warning("keys for tokens not loaded, trying again", keys_kept=len(self._keys), why=why)
        longer = max(2 * self._backoff_seconds, self._source.backoff_ms / 1000)
        self._backoff_seconds = max(min(longer, self._source.backoff_max_ms / 1000), BACKOFF_SECONDS_MIN)
        return self._backoff_seconds


def read_keys(source: KeySource) -> list[Key]:
    """Read the signing keys of a source. Blocks. StartError names the cause and the cure."""
    where = f"sasl.oauthbearer.jwks.endpoint.url={source.url.partition('?')[0]}"
    try:
        data = _read_file(source.url) if source.url.startswith("file:") else _download(source)
    except (OSError, HTTPException, ValueError) as error:
        why = getattr(error, "strerror", None) or getattr(error, "reason", error)
        raise StartError(f"{where} cannot be read ({why}): check that the broker can reach it") from None
    try:
        return parse_keys(data)
    except ValueError as error:
        raise StartError(f"{where} is {error}") from None


def parse_keys(data: bytes) -> list[Key]:
    """Return the signing keys of a JWKS, without those of unknown kinds. ValueError ends the sentence "FILE is ..."."""
    cure = "name the provider's jwks_uri, or a copy of that document"
    if len(data) > JWKS_BYTES_MAX:
        raise ValueError(f"larger than {JWKS_BYTES_MAX >> 20} MiB: {cure}")
    text = decode_text(data)
    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not JSON ({error}): {cure}") from None
    entries = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise ValueError(f'JSON without a list "keys": {cure}')
    keys = [key for entry in entries if (key := _signing_key(entry)) is not None]
    if entries and not keys:
        raise ValueError(f"without a signing key of RSA (2048 bits or more), EC or Ed25519: {cure}")
    return keys


def _signing_key(entry: Any) -> Key | None:
    with suppress(JoseError, ValueError, TypeError, KeyError):
        is_strong_rsa = entry["kty"] == "RSA" and len(entry["n"]) >= RSA_MODULUS_LETTERS_MIN
        is_curve = entry["kty"] == "EC" or (entry["kty"], entry.get("crv")) == ("OKP", "Ed25519")
        if (is_strong_rsa or is_curve) and entry.get("use", "sig") == "sig":
            return import_key(entry)
    return None


def _read_file(url: str) -> bytes:
    with open(unquote(url.removeprefix("file:").removeprefix("//localhost")), "rb") as file:
        return file.read(JWKS_BYTES_MAX + 1)


def _download(source: KeySource) -> bytes:
    """Get the document. Redirects are not followed: one could lead from https to http."""
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(urllib.request.HTTPHandler())
    if source.url.startswith("https:"):
        opener.add_handler(urllib.request.HTTPSHandler(context=build_client_context(_trust(source))))
    request = urllib.request.Request(
        source.url, headers={"Accept": "application/json", "User-Agent": "kbroker"}
    )
    with opener.open(request, timeout=HTTP_SECONDS_MAX) as response:
        if response.status != 200:
            raise ValueError(f"HTTP status {response.status}")
        return bytes(response.read(JWKS_BYTES_MAX + 1))


def _trust(source: KeySource) -> TlsOptions:
    return TlsOptions(
        client_auth="none",
        enabled_protocols=("TLSv1.2", "TLSv1.3"),
        cipher_suites=(),
        keystore_type="PEM",
        keystore_location=None,
        truststore_type="PEM",
        truststore_location=source.truststore_location,
        truststore_certificates=None,
        keystore_password=None,
        keystore_key=None,
        keystore_certificate_chain=None,
        key_password=None,
        truststore_password=None,
    )

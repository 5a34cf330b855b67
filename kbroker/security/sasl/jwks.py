"""`KeySet` holds an identity provider's public keys (JWKS, RFC 7517), which a thread reloads from a file or URL.

The location comes only from the broker's configuration, never from a token.
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from functools import partial
from http.client import HTTPException
from math import inf
from typing import Any
from urllib.parse import unquote

from joserfc.errors import JoseError
from joserfc.jwk import Key, import_key

from kbroker import nesting
from kbroker.config.sasl import KeySource
from kbroker.config.sasl_users import no_warning
from kbroker.config.text import decode_text, read_text
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.seams import Clock, Threads, Timer
from kbroker.security.sasl import provider_http
from kbroker.text import base64url

logger = logs.get_logger("security")

# Larger key sets are rejected, because providers publish only a few keys of a few KB each.
JWKS_BYTES_MAX = 1 << 20
# The minimum interval between reloads caused by tokens with unknown keys, so that clients cannot flood the provider.
REFRESH_SECONDS_MIN = 5.0
BACKOFF_SECONDS_MIN = 0.1
# The minimum RSA key size (RFC 7518 3.3).
RSA_BITS_MIN = 2048
# The maximum number of unusable keys that one message lists.
FAULTS_SHOWN_MAX = 20
ACCEPT = "application/jwk-set+json, application/json, */*;q=0.1"  # RFC 7517 8.5


class KeySet:
    """The public keys from one JWKS source. If a reload fails, the previous keys stay in use and it is retried."""

    def __init__(self, source: KeySource, *, clock: Clock, threads: Threads) -> None:
        """Load a file immediately, and raise StartError if it is unusable.

        A URL is loaded in the background, so that an unreachable provider does not prevent startup.
        """
        self._source = source
        self._clock = clock
        self._threads = threads
        self._is_file = source.url.startswith("file:")
        self._left_out = ""
        self._keys = read_keys(source, self._log_left_out) if self._is_file else []
        # Callbacks that wait for the current reload, or None if no reload is in progress.
        self._waiting: list[Callable[[], None]] | None = None
        self._asked_at = -inf
        self._backoff_seconds = 0.0
        self._logged_failure = ""
        self._stopped = False
        self._timer: Timer = clock.call_at(clock.monotonic(), self._read)

    def find(self, key_id: str | None) -> Sequence[Key]:
        """Return the keys with this id, or all keys if `key_id` is None."""
        return [key for key in self._keys if key_id in (None, key.kid)]

    def refresh(self, done: Callable[[], None]) -> None:
        """Reload the keys, unless a token caused a reload within `REFRESH_SECONDS_MIN`. Then call `done`."""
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
        self._threads.run(partial(read_keys, self._source, self._log_left_out), self._on_read)

    def _log_left_out(self, why: str) -> None:
        if why and why != self._left_out:
            logger.info("keys for tokens left out", why=why)
        self._left_out = why

    def _on_read(self, keys: list[Key] | None, error: BaseException | None) -> None:
        seconds = self._fail(str(error)) if keys is None else self._take(keys)
        if not self._stopped:
            self._timer = self._clock.call_at(self._clock.monotonic() + seconds, self._read)
        waiting, self._waiting = self._waiting, None
        for done in waiting or ():
            done()

    def _take(self, keys: list[Key]) -> float:
        """Switch to these keys, and return the seconds until the next reload."""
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


def read_keys(source: KeySource, on_left_out: Callable[[str], None] = no_warning) -> list[Key]:
    """Read the signing keys of a source, blocking the thread. Raises StartError if the source is unusable."""
    where = f"sasl.oauthbearer.jwks.endpoint.url={source.url.partition('?')[0]}"
    try:
        data = _read_file(source.url) if source.url.startswith("file:") else _download(source)
    except (OSError, HTTPException, ValueError) as error:
        why = getattr(error, "strerror", None) or getattr(error, "reason", error)
        raise StartError(f"{where} cannot be read ({why}). Check that the broker can reach it") from None
    try:
        return parse_keys(data, on_left_out)
    except ValueError as error:
        raise StartError(f"{where} is {error}") from None


def parse_keys(data: bytes, on_left_out: Callable[[str], None] = no_warning) -> list[Key]:
    """Return the signing keys of a JWKS, and pass a description of the unusable keys to `on_left_out`.

    Raises ValueError with a message that completes the sentence "FILE is ...".
    """
    cure = "Specify the provider's jwks_uri, or a copy of that document"
    if len(data) > JWKS_BYTES_MAX:
        raise ValueError(f"larger than {JWKS_BYTES_MAX >> 20} MiB. {cure}")
    text = decode_text(data)
    try:
        document = json.loads(nesting.checked(text))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not JSON ({error}). {cure}") from None
    entries = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        raise ValueError(f'JSON without a "keys" list. {cure}')
    keys, faults = [], []
    for number, entry in enumerate(entries, 1):
        try:
            keys.append(_signing_key(entry))
        except (JoseError, ValueError, TypeError) as error:
            faults.append(
                f"key {entry.get('kid', number) if isinstance(entry, dict) else number!r:.80}: {error}"
            )
    left_out = "; ".join(faults[:FAULTS_SHOWN_MAX])
    if entries and not keys:
        raise ValueError(f"missing a usable signing key ({left_out}). {cure}")
    on_left_out(left_out)
    return keys


def _signing_key(entry: Any) -> Key:
    """Return the public key of a JWKS entry. As in Kafka, fields that verification does not need are ignored."""
    if not isinstance(entry, dict):
        raise ValueError("it is not a JSON object")
    if (entry.get("use") or "sig") != "sig" or "verify" not in (entry.get("key_ops") or ["verify"]):
        raise ValueError("it is not a signing key")
    if entry.get("kty") not in ("RSA", "EC") and (entry.get("kty"), entry.get("crv")) != ("OKP", "Ed25519"):
        raise ValueError("it is neither RSA, EC nor Ed25519")
    # Some providers write padding, or base64 with + and /, so the numbers are decoded leniently and encoded again.
    texts = {name: entry[name] for name in ("n", "e", "x", "y") if entry.get(name)}
    if not all(isinstance(each, str) for each in texts.values()):
        raise ValueError("its numeric parameters are not base64 strings")
    numbers = {name: base64url.decode(each) for name, each in texts.items()}
    if entry["kty"] == "RSA" and len(numbers.get("n", b"").lstrip(b"\0")) < RSA_BITS_MIN // 8:
        raise ValueError(f"it has fewer than {RSA_BITS_MIN} bits")
    members = {name: entry[name] for name in ("kty", "kid", "alg", "crv") if entry.get(name)}
    try:
        return import_key(
            members | {name: urlsafe_b64encode(each).rstrip(b"=").decode() for name, each in numbers.items()}
        )
    except KeyError:
        raise ValueError("its curve is unknown") from None


def _read_file(url: str) -> bytes:
    with open(unquote(url.removeprefix("file:").removeprefix("//localhost")), "rb") as file:
        return file.read(JWKS_BYTES_MAX + 1)


def _download(source: KeySource) -> bytes:
    headers = {"Accept": ACCEPT}
    if source.bearer_token_file:
        token = read_text(source.bearer_token_file).strip()
        # Check the token here, because http.client would include an invalid token in its error message.
        if not (token.isascii() and token.isprintable()):
            raise StartError(
                f"{source.bearer_token_file} contains more than a token. Specify a file that contains only the token"
            )
        headers["Authorization"] = f"Bearer {token}"
    response = provider_http.request(source.url, source.tls, headers, bytes_max=JWKS_BYTES_MAX + 1)
    if response.status != 200:
        raise ValueError(f"HTTP status {response.status}")
    return response.body

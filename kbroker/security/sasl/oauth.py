"""OAUTHBEARER (RFC 7628): the server's side, for JSON Web Tokens that an identity provider has signed."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import msgspec
from joserfc import jws
from joserfc.errors import JoseError
from joserfc.jwk import Key

from kbroker import nesting
from kbroker.config.sasl import OAuthOptions
from kbroker.security.sasl.exchange import (
    OTHER_AUTHZID,
    SASLNAME,
    Accepted,
    Deferred,
    Outcome,
    Refused,
    malformed,
    unescape_name,
)
from kbroker.text import base64url

# Only asymmetric algorithms are allowed. With "none" or HMAC, anyone who knows the public key could forge a token.
ALGORITHMS = (
    "RS256",
    "RS384",
    "RS512",
    "PS256",
    "PS384",
    "PS512",
    "ES256",
    "ES384",
    "ES512",
    "EdDSA",
    "Ed25519",
)
# A larger JWT header is rejected without parsing. The limit leaves room for a certificate chain.
HEADER_BYTES_MAX = 16 << 10
# The end of the year 9999, in seconds. A later claim is rejected, because it was probably written in milliseconds and
# the token would never expire.
TIME_MAX = 253_402_300_800
INVALID_TOKEN = '{"status":"invalid_token"}'

# The characters that Java's String.trim() removes. Stripping them gives the same user name, and so the same ACLs, as Kafka.
_TRIMMED = "".join(map(chr, range(0x21)))
_MESSAGE = re.compile(rf"[ny],(?:a=({SASLNAME}))?,\x01((?:[A-Za-z]++=[^\x01]*+\x01){{1,100}})\x01")
_BEARER = re.compile(r"(?:\A|\x01)auth=(?i:bearer) ++([^\x01]++)")
_JWT = re.compile(rf"([\w-]{{1,{HEADER_BYTES_MAX}}}+)\.([\w-]++)\.([\w-]*+)", re.ASCII)


class Keys(Protocol):
    """The public keys of an identity provider."""

    def find(self, key_id: str | None) -> Sequence[Key]:
        """Return the keys with this id, or all keys if `key_id` is None."""

    def refresh(self, done: Callable[[], None]) -> None:
        """Reload the keys, unless they were just reloaded. Then call `done`."""


class _Header(msgspec.Struct):
    alg: str
    kid: str | None = None
    crit: list[str] = []


class OAuthServer:
    """The server's side of one login."""

    def __init__(self, options: OAuthOptions, keys: Keys, wall_ms: Callable[[], int]) -> None:
        self._options = options
        self._keys = keys
        self._wall_ms = wall_ms

    def step(self, message: bytes) -> Outcome:
        """Process the client's only message. SASL extensions (KIP-342) are ignored."""
        found = _MESSAGE.fullmatch(message.decode("utf-8", "replace"))
        if found is None or (bearer := _BEARER.search(found[2])) is None:
            return malformed("the OAUTHBEARER message is malformed or has no bearer token")
        token = _JWT.fullmatch(bearer[1])
        header = None if token is None else _decode(token[1], _Header)
        if token is None or header is None or header.crit:
            return _invalid(
                "the token is not a signed JWT", "configure the identity provider to issue JWT access tokens"
            )
        if header.alg not in ALGORITHMS:
            return _invalid(
                f"the token's algorithm is {header.alg!r:.40}",
                f"sign tokens with one of {', '.join(ALGORITHMS)}",
            )
        authzid = unescape_name(found[1] or "")
        if self._keys.find(header.kid):
            return self._verify(token, header, authzid)
        # The key id is unknown. Reload the keys before verifying, because the provider may have rotated them.
        return Deferred(lambda done: self._keys.refresh(lambda: done(self._verify(token, header, authzid))))

    def _verify(self, token: re.Match[str], header: _Header, authzid: str) -> Accepted | Refused:
        cure = "check that sasl.oauthbearer.jwks.endpoint.url can be read and belongs to the token's issuer"
        keys = self._keys.find(header.kid)
        if not keys:
            return _invalid(f"the token's key {header.kid!r:.80} is unknown", cure)
        if not any(_is_signed(token, header.alg, key) for key in keys):
            return _invalid("the token's signature is wrong", cure)
        claims = _decode(token[2], dict) or {}
        user = claims.get(self._options.subject_claim)
        if not isinstance(user, str) or not (user := user.strip(_TRIMMED)).strip():
            return _invalid(
                f"the token has no claim {self._options.subject_claim!r} with a string value",
                "set sasl.oauthbearer.sub.claim.name to the claim that contains the user name",
            )
        if refusal := self._check_times(claims) or self._check_parties(claims):
            return refusal._replace(user=user)
        if authzid not in ("", user):
            return OTHER_AUTHZID._replace(user=user)
        expires_ms = int(claims["exp"] * 1000)
        # A token that has expired may still be accepted within the allowed clock skew. Extend its expiry by the skew, or
        # the session would end immediately.
        if expires_ms <= self._wall_ms():
            expires_ms += self._options.clock_skew_seconds * 1000
        return Accepted(user, expires_ms=expires_ms)

    def _check_times(self, claims: dict[str, Any]) -> Refused | None:
        begins, ends = claims.get("nbf") or 0, claims.get("exp", -1)
        if not all(type(each) in (int, float) and 0 <= each < TIME_MAX for each in (begins, ends)):
            return _invalid(
                "the token has no valid exp or nbf claim",
                "issue tokens with an expiration time, in seconds since 1970",
            )
        now, skew = self._wall_ms() / 1000, self._options.clock_skew_seconds
        if ends + skew <= now:
            return _invalid(
                f"the token expired {now - ends:.0f} s ago", "get a new token, or synchronize the clocks"
            )
        if begins - skew > now:
            return _invalid(
                f"the token is not valid for another {begins - now:.0f} s", "synchronize the clocks"
            )
        return None

    def _check_parties(self, claims: dict[str, Any]) -> Refused | None:
        options, issuer, audience = self._options, claims.get("iss"), claims.get("aud")
        if options.issuer not in (None, issuer):
            return _invalid(
                f"the token's issuer is {issuer!r:.200}", "check sasl.oauthbearer.expected.issuer"
            )
        if options.audiences is None:
            return None
        audiences = [] if audience is None else audience if isinstance(audience, list) else [audience]
        # A token that names an audience is valid only for that audience, even if the broker expects none (RFC 7519 4.1.3).
        if (audiences or options.audiences) and not any(each in options.audiences for each in audiences):
            return _invalid(
                f"the token's audience is {audience!r:.200}",
                "get a token for this cluster, or add that audience to sasl.oauthbearer.expected.audience",
            )
        return None


def _is_signed(token: re.Match[str], algorithm_name: str, key: Key) -> bool:
    algorithm = jws.JWSRegistry.algorithms[algorithm_name]
    try:
        algorithm.check_key(key)
        return algorithm.verify(f"{token[1]}.{token[2]}".encode(), base64url.decode(token[3]), key)
    except (JoseError, ValueError):
        return False


def _decode(part: str, kind: type[Any]) -> Any:
    try:
        return msgspec.json.decode(nesting.checked(base64url.decode(part)), type=kind)
    except (ValueError, msgspec.DecodeError, RecursionError):
        return None


def _invalid(why: str, cure: str) -> Refused:
    return Refused("token", why, cure, message=INVALID_TOKEN, as_challenge=True)

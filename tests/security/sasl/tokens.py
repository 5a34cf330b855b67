"""An OAUTHBEARER server with one key and a fixed time."""

import json
from base64 import urlsafe_b64encode
from dataclasses import replace
from types import SimpleNamespace

from kbroker.config.sasl import OAuthOptions
from kbroker.security.sasl.jwks import parse_keys
from kbroker.security.sasl.oauth import OAuthServer
from tests.support.identity_provider import AUDIENCE, ISSUER, jwks_of, new_key

NOW = 1_700_000_000
KEY = new_key("k")
OPTIONS = OAuthOptions(None, (AUDIENCE,), ISSUER, "sub", 30)


def outcome(message, key=KEY, **options):
    keys = SimpleNamespace(find=lambda key_id: parse_keys(jwks_of(key)))
    return OAuthServer(replace(OPTIONS, **options), keys, lambda: NOW * 1000).step(message)


def part(value):
    return urlsafe_b64encode(json.dumps(value).encode()).rstrip(b"=").decode()

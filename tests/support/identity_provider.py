"""An OAuth identity provider on loopback: its keys as a file and over HTTP, and tokens by the client credentials grant."""

from __future__ import annotations

import json
import threading
import time
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from joserfc import jwt
from joserfc.jwk import ECKey

ISSUER, AUDIENCE = "https://issuer.test", "kafka"
CLIENT_SECRET = "client-secret"


def new_key(key_id):
    return ECKey.generate_key("P-256", {"kid": key_id, "alg": "ES256"})


def jwks_of(*keys):
    return json.dumps({"keys": [key.as_dict(private=False) for key in keys]}).encode()


def token_of(key, user="ann", *, now=None, **claims):
    """Return a token for an hour. A claim of None is left out."""
    now = int(time.time()) if now is None else now
    claims = {"sub": user, "iss": ISSUER, "aud": AUDIENCE, "iat": now, "exp": now + 3600} | claims
    claims = {name: value for name, value in claims.items() if value is not None}
    return jwt.encode({"alg": key.alg, "kid": key.kid}, claims, key, [key.alg])


class IdentityProvider(ThreadingHTTPServer):
    """Serves from `with` on. The client id of a token request becomes the token's subject."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"http{'s' * bool(tls)}://127.0.0.1:{self.server_port}"
        self.key = new_key("first")
        self.status = 200  # of requests for the keys
        self.key_requests = 0
        self.token_requests = 0
        self.token_response = None  # if set, the status and the JSON value for every token request
        self.retry_after = None
        self.last_headers = None

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    @property
    def options(self):
        """The options of a broker that accepts its tokens."""
        return {
            "sasl.oauthbearer.jwks.endpoint.url": f"{self.url}/jwks",
            "sasl.oauthbearer.expected.audience": AUDIENCE,
            "sasl.oauthbearer.expected.issuer": ISSUER,
        }


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.key_requests += 1
        self._respond(self.server.status, jwks_of(self.server.key))

    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.token_requests += 1
        if self.server.token_response is not None:
            status, value = self.server.token_response
            return self._respond(status, json.dumps(value).encode())
        user, _, secret = b64decode(self.headers["Authorization"].split()[1]).decode().partition(":")
        if secret != CLIENT_SECRET or b"grant_type=client_credentials" not in form:
            return self._respond(401, b"{}")
        self._respond(200, json.dumps({"access_token": token_of(self.server.key, user)}).encode())

    def _respond(self, status, body):
        self.server.last_headers = self.headers
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Type", "application/json")
        if self.server.retry_after is not None:
            self.send_header("Retry-After", self.server.retry_after)
        if status == 302:
            self.send_header("Location", f"{self.server.url}/moved")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

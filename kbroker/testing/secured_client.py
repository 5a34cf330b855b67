"""Opens the connections through which the methods of a secured `Cluster` reach its brokers.

A secured cluster has no plaintext listener, so each connection does a TLS handshake and a SCRAM login as the
administrator. `Connector` keeps the TLS context and the salted password for the next connection.
"""

from __future__ import annotations

import secrets
import ssl
from functools import cache, partial

from kbroker.config.client_files import ClientAccess
from kbroker.protocol.messages.security import SaslAuthenticateRequest, SaslHandshakeRequest
from kbroker.security.sasl import scram
from kbroker.testing.contents import Address
from kbroker.testing.external import Wire
from kbroker.testing.text import raise_if_refused

SASL_HANDSHAKE, SASL_AUTHENTICATE = 1, 1  # API versions


class Connector:
    """Opens authenticated connections."""

    def __init__(self, access: ClientAccess) -> None:
        assert access.login is not None
        self._login = access.login
        self._tls = ssl.create_default_context(cafile=access.ca_file)
        self._mechanism = scram.BY_NAME[self._login.mechanism]
        self._salted_password = cache(partial(self._mechanism.salted_password, self._login.password))

    def connect(self, at: Address) -> Wire:
        """Connect and log in. Raise KafkaError if the broker refuses the login."""
        wire = Wire(at, self._tls)

        def send(message: bytes) -> bytes:
            response = wire.ask(SaslAuthenticateRequest(auth_bytes=message), SASL_AUTHENTICATE)
            raise_if_refused(response)
            wire.has_expiring_login = response.session_lifetime_ms > 0
            return bytes(response.auth_bytes)

        try:
            wire.ask(SaslHandshakeRequest(mechanism=self._login.mechanism), SASL_HANDSHAKE)
            client = scram.ScramClient(self._mechanism, self._login.user, secrets.token_hex(16))
            challenge = send(client.first())
            client.verify(send(client.final(challenge, self._salted_password)))
        except BaseException:
            wire.close()
            raise
        return wire

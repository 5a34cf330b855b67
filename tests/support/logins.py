"""SASL logins of a raw client, and a SASL listener on fake sockets with a clock that stands still."""

from __future__ import annotations

import asyncio
from functools import cache, partial

from kbroker.net.buffers import Budget, Buffers
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.messages.security import SaslAuthenticateRequest, SaslHandshakeRequest
from kbroker.security.sasl import scram
from kbroker.server.apis import APIS
from kbroker.server.connections import ConnectionLimits, Connections
from kbroker.server.dispatch import Dispatcher
from tests.support.fake_net import FakeNet, FakeSocket
from tests.support.in_memory_broker import InMemoryBroker

salted_password = cache(scram.Mechanism.salted_password)


def handshake(client, mechanism, version=1):
    return client.ask(SaslHandshakeRequest(mechanism=mechanism), version)


def authenticate(client, message, version=2):
    return client.ask(SaslAuthenticateRequest(auth_bytes=message), version)


def bearer(token, authzid=""):
    return f"n,{authzid},\x01auth=Bearer {token}\x01\x01".encode()


def log_in(client, mechanism="SCRAM-SHA-256", user="ann", secret="secret", version=2):
    """Return the last response of a login with a password or a token."""
    assert 0 == handshake(client, mechanism).error_code
    if mechanism not in scram.BY_NAME:
        return authenticate(
            client, f"\0{user}\0{secret}".encode() if mechanism == "PLAIN" else bearer(secret), version
        )
    ours = scram.ScramClient(scram.BY_NAME[mechanism], user, "nonce")
    challenge = authenticate(client, ours.first(), version).auth_bytes
    return authenticate(
        client, ours.final(challenge, partial(salted_password, scram.BY_NAME[mechanism], secret)), version
    )


def request_bytes(message, version):
    return b"".join(encode_request(message, version, 1, "raw"))


class SaslListener:
    """The connections, the authenticator and the dispatcher of a broker whose user is ann."""

    NAME = "SASL_PLAINTEXT"

    def __init__(self, options=None, *, environment=None):
        usual = {
            "listeners": f"{self.NAME}://localhost:0",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "kbroker.sasl.users": "ann=secret,bob=secret",
        }
        self.house = house = InMemoryBroker(usual | (options or {}))
        house.settings.environment = environment or {}
        self.net, self.turn, self.threads = FakeNet(), house.broker.turn, house.broker.threads
        self.authenticator = house.services.authenticator
        self.dispatcher = Dispatcher(house.services, APIS)
        self.connections = Connections(
            ConnectionLimits(house.settings),
            net=self.net,
            turn=self.turn,
            buffers=Buffers(Budget(-1)),
            clock=house.clock,
            threads=self.threads,
        )
        self.connections.authenticate_with(self.authenticator)
        asyncio.run(self._start())

    async def _start(self):
        asyncio.get_running_loop().call_soon(self.wait, 0)
        await self.authenticator.start()

    def connect(self, ip="10.0.0.1"):
        client = FakeClient(self)
        self.connections.add(client, (ip, 1234), self.NAME, self.dispatcher, None)
        return client

    def wait(self, ms):
        """Let the time pass, and the threads finish."""
        self.house.clock.advance(ms)
        while self.threads.step():
            pass
        self.house.clock.advance(0)
        self.turn.run()

    @property
    def failures(self):
        return {reason: count for (_, reason), count in self.authenticator.reports.failures.items() if count}


class FakeClient(FakeSocket):
    """The client's end of a fake socket."""

    def __init__(self, listener):
        super().__init__()
        self._listener = listener

    def write(self, *pieces):
        self.arrive(*pieces)
        while self.arriving and self._listener.net.reads(self):
            self._listener.net.watched[self][0]()
            self._listener.turn.run()

    def ask(self, message, version):
        """Return the response; None if there is none yet."""
        self._expected = RESPONSES[message.API_KEY], version
        self.write(request_bytes(message, version))
        return self.receive_after(0)

    def receive_after(self, ms):
        self._listener.wait(ms)
        frame, self.sent = self.sent, bytearray()
        return decode_response(*self._expected, memoryview(frame)[4:])[1] if frame else None

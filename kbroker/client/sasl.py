"""The client's side of SASL: credentials from Java's or librdkafka's options, and the messages of a login."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from kbroker.client.errors import Cause, ClientError
from kbroker.config.jaas import parse_line
from kbroker.config.login_modules import LOGIN_MODULES, OAUTHBEARER, PLAIN
from kbroker.config.sasl import MECHANISMS
from kbroker.security.sasl import scram

if TYPE_CHECKING:
    from kbroker.client.tokens import TokenSource

DEFAULT_MECHANISM = scram.SHA_512.name

# Sends one SASL message, and returns the broker's.
Send = Callable[[bytes], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class Credentials:
    """A mechanism with a user and a password, or with a source of tokens."""

    mechanism: str
    user: str = ""
    password: str = field(default="", repr=False)
    tokens: TokenSource | None = None

    async def exchange(self, send: Send) -> None:
        """Send the messages of one login. ValueError says what is wrong with the broker's."""
        if self.tokens is not None:
            token = await asyncio.to_thread(self.tokens.get)
            if await send(f"n,,\x01auth=Bearer {token}\x01\x01".encode()):
                # acknowledges the error, which the broker then sends again (RFC 7628 3.2.3)
                await send(b"\x01")
                raise ValueError("it has refused the token")
        elif self.mechanism == PLAIN:
            await send(f"\0{self.user}\0{self.password}".encode())
        else:
            mechanism = scram.BY_NAME[self.mechanism]
            client = scram.ScramClient(mechanism, self.user, secrets.token_hex(16))
            challenge = await send(client.first())
            client.verify(
                await send(client.final(challenge, partial(mechanism.salted_password, self.password)))
            )


def credentials_of(properties: Mapping[str, str]) -> Credentials:
    """Return the credentials in a client's options. ClientError names what is missing."""
    module, jaas = "", {}
    if line := properties.get("sasl.jaas.config"):
        try:
            parsed = parse_line(line)
        except ValueError as error:
            raise ClientError(f"sasl.jaas.config: {error}") from None
        module, jaas = parsed.name, parsed.options
    implied = next(
        (name for name in (PLAIN, OAUTHBEARER) if LOGIN_MODULES[name] == module), DEFAULT_MECHANISM
    )
    mechanism = (
        (properties.get("sasl.mechanism") or properties.get("sasl.mechanisms") or implied).strip().upper()
    )
    if mechanism not in MECHANISMS:
        raise ClientError(
            f"sasl.mechanism={mechanism} is not supported: choose among {', '.join(MECHANISMS)}"
        )
    if mechanism == OAUTHBEARER:
        from kbroker.client.tokens import source_of

        return Credentials(mechanism, tokens=source_of(properties, jaas))
    user = properties.get("sasl.username", "").strip() or jaas.get("username")
    password = properties.get("sasl.password") or jaas.get("password")
    if not (user and password):
        raise ClientError(f"{mechanism} needs a {'password' if user else 'user'}", Cause.CREDENTIALS_MISSING)
    try:
        (user + password).encode()
    except UnicodeEncodeError:
        raise ClientError(
            "the user or the password is not in UTF-8: is the terminal set to another encoding?"
        ) from None
    return Credentials(mechanism, user, password)

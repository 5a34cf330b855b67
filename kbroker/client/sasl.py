"""The client's side of SASL: credentials from Java's or librdkafka's options, and the messages of a login."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from kbroker.client.errors import Cause, ClientError, LoginRefused, StaleToken
from kbroker.config.jaas import parse_line
from kbroker.config.login_modules import LOGIN_MODULES, OAUTHBEARER, PLAIN
from kbroker.config.sasl import MECHANISMS
from kbroker.config.text import decode_text
from kbroker.security.sasl import scram

DEFAULT_MECHANISM = scram.SHA_512.name
PASSWORD_BYTES_MAX = 4096

# Sends one SASL message, and returns the broker's.
Send = Callable[[bytes], Awaitable[bytes]]


class Tokens(Protocol):
    """A source of OAuth tokens, which is asked at each login."""

    def get(self) -> str:
        """Return a token. May block, and raises ClientError if no token is available."""

    def reject(self, token: str) -> bool:
        """Note that a server has rejected `token`, and tell whether `get` may now return another one."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """A mechanism with a user and a password, or with a source of tokens."""

    mechanism: str
    user: str = ""
    password: str = field(default="", repr=False)
    tokens: Tokens | None = None
    # Reread at each login, because the password may change while a server runs.
    password_file: Path | None = None
    # The SASL extensions that are sent with a token, as names and values.
    extensions: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    def current_password(self) -> str:
        """Return the password for a login now."""
        return self.password if self.password_file is None else password_in(self.password_file)

    async def exchange(self, send: Send) -> None:
        """Exchange the SASL messages of one login.

        Raises ValueError if the broker's message is invalid or rejects the token.
        """
        if self.tokens is not None:
            await self._send_token(self.tokens, send)
        elif self.mechanism == PLAIN:
            await send(f"\0{self.user}\0{self.current_password()}".encode())
        else:
            mechanism = scram.BY_NAME[self.mechanism]
            client = scram.ScramClient(mechanism, self.user, secrets.token_hex(16))
            challenge = await send(client.first())
            client.verify(
                await send(
                    client.final(challenge, partial(mechanism.salted_password, self.current_password()))
                )
            )

    async def _send_token(self, tokens: Tokens, send: Send) -> None:
        try:
            token = await asyncio.to_thread(tokens.get)
        except ClientError as error:
            raise LoginRefused(str(error)) from None
        extensions = "".join(f"{name}={value}\x01" for name, value in self.extensions)
        try:
            if await send(f"n,,\x01auth=Bearer {token}\x01{extensions}\x01".encode()):
                # Acknowledge the error challenge, so that the broker fails the login with its error (RFC 7628 3.2.3).
                await send(b"\x01")
                raise ValueError("it rejected the token")
        except LoginRefused as error:
            if tokens.reject(token):
                raise StaleToken(str(error), error.cause) from None
            raise


def password_in(file: Path) -> str:
    """Return the password in a file, without its line ending. Raises LoginRefused if the file is unreadable or invalid."""
    try:
        with file.open("rb") as opened:
            data = opened.read(PASSWORD_BYTES_MAX + 1)
        password = "" if len(data) > PASSWORD_BYTES_MAX else decode_text(data, may_quote=False).rstrip("\r\n")
    except OSError as error:
        raise LoginRefused(f"the password file {file} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise LoginRefused(f"the password file {file} is {error}") from None
    if not password or "\n" in password:
        raise LoginRefused(f"the password file {file} must contain only the password, on one line")
    return password


def credentials_of(properties: Mapping[str, str], password_file: Path | None = None) -> Credentials:
    """Return the credentials in a client's properties. Raises ClientError if a required option is missing or invalid."""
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
        raise ClientError(f"sasl.mechanism={mechanism} is not supported. Choose from {', '.join(MECHANISMS)}")
    if mechanism == OAUTHBEARER:
        from kbroker.client.tokens import extensions_of, source_of

        return Credentials(
            mechanism, tokens=source_of(properties, jaas), extensions=extensions_of(properties, jaas)
        )
    user = properties.get("sasl.username", "").strip() or jaas.get("username")
    password = properties.get("sasl.password") or jaas.get("password")
    if password_file is not None:
        password = password_in(password_file)
    if not (user and password):
        raise ClientError(f"{mechanism} needs a {'password' if user else 'user'}", Cause.CREDENTIALS_MISSING)
    try:
        (user + password).encode()
    except UnicodeEncodeError:
        raise ClientError(
            "the user or the password is not in UTF-8. Is the terminal set to another encoding?"
        ) from None
    # Reread only a regular file at each login. A pipe can be read only once, and on macOS so can /dev/stdin or
    # /dev/fd/N.
    is_read_anew = (
        password_file and password_file.is_file() and str(password_file.parent) not in ("/dev", "/dev/fd")
    )
    return Credentials(mechanism, user, password, password_file=password_file if is_read_anew else None)

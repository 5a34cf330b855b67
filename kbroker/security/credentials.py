"""`ScramCredential`: a user's password as the cluster's state keeps it. Imports no cryptography: every broker loads it."""

from __future__ import annotations

import msgspec


class ScramCredential(msgspec.Struct, frozen=True, array_like=True):
    """The values with which a server checks a SCRAM proof (RFC 5802). They are not enough to log in."""

    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"ScramCredential(iterations={self.iterations})"

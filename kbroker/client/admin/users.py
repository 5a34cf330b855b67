"""Admin calls for SCRAM users. A password never leaves the client: the broker gets a key that is derived from it."""

from __future__ import annotations

import secrets

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.sasl import PASSWORD_BYTES_MAX
from kbroker.config.text import decode_text
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.security import (
    AlterUserScramCredentialsRequest,
    DescribeUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
    UserName,
)
from kbroker.security.sasl.scram import BY_CODE, BY_NAME, salt_of

ITERATIONS_MIN = 4096  # also the default, as in Kafka


def new_password_in(data: bytes) -> str:
    """Return the password in the bytes of a file or variable. Raises ValueError if it looks like a mistake."""
    if len(data) > PASSWORD_BYTES_MAX:
        raise ValueError(f"the password is longer than {PASSWORD_BYTES_MAX} bytes. Is it the right file?")
    try:
        password = decode_text(data, may_quote=False).rstrip("\r\n")
    except ValueError as error:
        raise ValueError(f"the password is {error}") from None
    if not password:
        raise ValueError("the password is empty")
    if not password.isprintable() or password != password.strip():
        raise ValueError(
            "the password contains a line break, an invisible character, or a leading or trailing space: remove it"
        )
    return password


async def describe_users(cluster: Cluster, name: str | None = None) -> dict[str, dict[str, int]]:
    """Return the SCRAM iteration counts by user and mechanism, for all users or only for `name`."""
    # Request all users with an empty list instead of null, because Apache Kafka fails to respond to a null list when it
    # denies the request.
    request = DescribeUserScramCredentialsRequest(users=[] if name is None else [UserName(name=name)])
    response = await cluster.send(request)
    raise_error(response)
    users = {}
    for result in sorted(response.results, key=lambda result: result.user):
        if result.error_code != ErrorCode.RESOURCE_NOT_FOUND:
            raise_error(result)
            known = (info for info in result.credential_infos if info.mechanism in BY_CODE)
            users[result.user] = dict(
                sorted((BY_CODE[info.mechanism].name, info.iterations) for info in known)
            )
    return users


async def set_password(cluster: Cluster, user: str, mechanism: str, password: str, iterations: int) -> None:
    """Create or replace one credential. Apache Kafka accepts only one credential per user in a request."""
    salt = salt_of(secrets.token_bytes(32))
    upsertion = ScramCredentialUpsertion(
        name=user,
        mechanism=BY_NAME[mechanism].code,
        iterations=iterations,
        salt=salt,
        salted_password=BY_NAME[mechanism].salted_password(password, salt, iterations),
    )
    await _alter(cluster, AlterUserScramCredentialsRequest(upsertions=[upsertion]))


async def delete_credential(cluster: Cluster, user: str, mechanism: str) -> None:
    """Remove one credential."""
    deletion = ScramCredentialDeletion(name=user, mechanism=BY_NAME[mechanism].code)
    await _alter(cluster, AlterUserScramCredentialsRequest(deletions=[deletion]))


async def _alter(cluster: Cluster, request: AlterUserScramCredentialsRequest) -> None:
    raise_error((await cluster.send(request)).results[0])

"""The security of a deployment: a listener with TLS and SCRAM, a user, and ACLs that allow it one prefix."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from bench import client, frames
from bench.brokers import Certificate
from bench.client import Address
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import security
from kbroker.security.sasl.scram import SHA_512

LISTENER, PROTOCOL = "SCRAM_TLS", "SASL_SSL"
USER, PASSWORD, SALT, ITERATIONS = "bench", "secret", b"salt", 4096
JAAS = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
CREATE_ACLS, TOPIC, GROUP, PREFIXED, ALL, ALLOW, ANY = 30, 2, 3, 4, 2, 3, 1

Acl = tuple[int, str, int, str]  # resource type, name, pattern type, user


def login_options(certificate: Certificate) -> dict[str, str]:
    """Return the options of LISTENER. The broker trusts its own certificate."""
    return {
        "sasl.enabled.mechanisms": SHA_512.name,
        f"listener.name.{LISTENER.lower()}.scram-sha-512.sasl.jaas.config": JAAS,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(certificate.chain),
    }


def options(certificate: Certificate) -> dict[str, str]:
    """Return the options of a deployed broker. The benchmark sets it up as the super user of the plain listener."""
    return login_options(certificate) | {"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}


def create_user(address: Address) -> None:
    """Create USER."""
    salted = SHA_512.salted_password(PASSWORD, SALT, ITERATIONS)
    credential = security.ScramCredentialUpsertion(
        name=USER, mechanism=SHA_512.code, iterations=ITERATIONS, salt=SALT, salted_password=salted
    )
    request = security.AlterUserScramCredentialsRequest(upsertions=[credential])
    client.ask(address, b"".join(encode_request(request, 0, 1, "bench")))


def allow(address: Address, acls: Sequence[Acl]) -> None:
    """Create ACLs that allow all operations."""
    body = b"".join(
        bytes([kind])
        + frames.string(name.encode())
        + bytes([pattern])
        + frames.string(f"User:{user}".encode())
        + frames.string(b"*")
        + bytes([ALL, ALLOW])
        for kind, name, pattern, user in acls
    )
    client.ask(address, frames.frame(CREATE_ACLS, 1, struct.pack(">i", len(acls)) + body, flexible=False))


def count_acls(address: Address) -> int:
    """Return the number of ACLs that a broker has applied. A broker without an authorizer has none."""
    request = security.DescribeAclsRequest(
        resource_type_filter=ANY,
        resource_name_filter=None,
        pattern_type_filter=ANY,
        principal_filter=None,
        host_filter=None,
        operation=ANY,
        permission_type=ANY,
    )
    frame = client.ask(address, b"".join(encode_request(request, 1, 1, "bench")))
    _, response = decode_response(security.DescribeAclsResponse, 1, memoryview(frame)[4:])
    return sum(len(resource.acls) for resource in response.resources)

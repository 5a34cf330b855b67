"""The security setup that `init --secure`, `dev --secure` and secured test brokers share.

Clients log in with SCRAM over TLS, brokers authenticate each other with certificates, and ACLs deny everything to
everyone but the administrator. The functions return broker options for a directory with this layout, and do no I/O:

    users.txt            the administrator's password
    certs/ca.pem         the CA's certificate
    certs/broker-N.pem   the key and certificate of broker N
"""

from __future__ import annotations

ADMIN = "admin"
MECHANISM = "SCRAM-SHA-512"
PASSWORD_BYTES = 20
USERS_FILE = "users.txt"
CERTS = "certs"
CA_FILE = f"{CERTS}/ca.pem"
LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
ACL_OPTIONS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "false",
    "super.users": f"User:{ADMIN}",
}


def keystore_file(node_id: int) -> str:
    """Return the path of a broker's keystore, relative to the directory."""
    return f"{CERTS}/broker-{node_id}.pem"


def tls_options(folder: str, node_id: int, *, has_peers: bool) -> dict[str, str]:
    """Return a broker's TLS options. In a cluster, the listener named BROKER requires a client certificate."""
    options = {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": f"{folder}/{keystore_file(node_id)}",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": f"{folder}/{CA_FILE}",
    }
    if has_peers:
        options["listener.name.broker.ssl.client.auth"] = "required"
    return options


def sasl_options(folder: str) -> dict[str, str]:
    """Return the options that let the administrator log in."""
    return {"sasl.enabled.mechanisms": MECHANISM, "kbroker.sasl.users.file": f"{folder}/{USERS_FILE}"}

"""The settings that `kbroker init` writes for brokers and clients. Pure: returns the texts of the files."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from kbroker.config.listeners import is_loopback
from kbroker.config.properties import properties_text
from kbroker.model import host_port
from kbroker.security.authority import broker_name

ADMIN = "admin"
MECHANISM = "SCRAM-SHA-512"
USERS_FILE = "users.txt"
CERTS = "certs"
DEFAULT_FOLDER = "kafka"
# Brokers with lower ids found the cluster.
# More voters make every change of metadata slower, and few need to survive three losses.
VOTERS_MAX = 5

# Stock producers wait 30 to 60 s on the connection to a leader that has gone silent. These give it up about when the
# cluster has a new leader. A request that is only slow is sent again, which idempotence makes harmless.
JAVA_PRODUCER = {
    "enable.idempotence": "true",
    "acks": "all",
    "request.timeout.ms": "3000",
    "socket.connection.setup.timeout.ms": "2000",
    "socket.connection.setup.timeout.max.ms": "3000",
}
LIBRDKAFKA_PRODUCER = {
    "enable.idempotence": "true",
    "acks": "all",
    "request.timeout.ms": "3000",
    "socket.timeout.ms": "3000",
    "socket.connection.setup.timeout.ms": "2000",
    # With a connection to the silent broker alone, librdkafka asks for the new leader one time-out later.
    "enable.sparse.connections": "false",
}
KAFKA_PYTHON_PRODUCER = {
    "enable_idempotence": True,
    "acks": "all",
    "request_timeout_ms": 3000,
    "metadata_max_age_ms": 3000,
}


class Member(NamedTuple):
    """One broker. In a cluster, the others reach it on the port after that of its clients."""

    node_id: int
    host: str
    port: int

    @property
    def peer_port(self) -> int:
        return self.port + 1

    @property
    def names(self) -> list[str]:
        """The hosts in its certificate."""
        return [self.host, "localhost", "127.0.0.1", "::1"]


def members_of(hosts: Sequence[str], port: int) -> list[Member]:
    """Place one broker on each host. Brokers that share a machine get the next ports."""
    machines = ["localhost" if is_loopback(host) else host for host in hosts]
    return [Member(at, host, port + 2 * machines[:at].count(machines[at])) for at, host in enumerate(hosts)]


@dataclass(frozen=True, slots=True)
class Layout:
    """A deployment in a folder."""

    folder: Path  # absolute
    members: Sequence[Member]
    secure: bool

    def server_file(self, member: Member) -> str:
        return f"server{self._suffix(member)}.properties"

    def server_text(self, member: Member) -> str:
        """Return a broker's server.properties."""
        own = {"node.id": str(member.node_id), "log.dirs": str(self.folder / f"data{self._suffix(member)}")}
        sections = [
            properties_text(
                f"kbroker start --config {self.server_file(member)}", own | self._listeners(member)
            )
        ]
        if len(self.members) > 1:
            sections.append(properties_text("The cluster: equal on all brokers.", self._cluster()))
        if self.secure:
            sections += self._security(member)
        return "\n".join(sections)

    def client_texts(self, password: str) -> dict[str, str]:
        """Return the clients' settings by file name. The password must need no escaping."""
        servers = [host_port(member.host, member.port) for member in self.members]
        java = {"bootstrap.servers": ",".join(servers)}
        librdkafka = dict(java)
        python: dict[str, object] = {"bootstrap_servers": servers}
        if self.secure:
            common = {"security.protocol": "SASL_SSL", "sasl.mechanism": MECHANISM}
            module = "org.apache.kafka.common.security.scram.ScramLoginModule"
            java |= common | self._truststore()
            java["sasl.jaas.config"] = f'{module} required username="{ADMIN}" password="{password}";'
            librdkafka |= common | {
                "sasl.username": ADMIN,
                "sasl.password": password,
                "ssl.ca.location": self._trusted(),
                "ssl.endpoint.identification.algorithm": "https",  # the default only since librdkafka 2.0
            }
            python |= {
                "security_protocol": "SASL_SSL",
                "sasl_mechanism": MECHANISM,
                "sasl_plain_username": ADMIN,
                "sasl_plain_password": password,
                "ssl_cafile": self._trusted(),
            }
        return {
            "client.properties": properties_text(
                "For Java clients, Kafka's tools and kbroker --command-config.", java
            ),
            "kcat.conf": "".join(f"{name}={value}\n" for name, value in librdkafka.items()),
            "librdkafka.json": _json(librdkafka),
            "kafka-python.json": _json(python),
            "java-producer.properties": properties_text(
                "For Java producers that soon leave a silent broker: docs/clients.md has the price.",
                java | JAVA_PRODUCER,
            ),
            "librdkafka-producer.json": _json(librdkafka | LIBRDKAFKA_PRODUCER),
            "kafka-python-producer.json": _json(python | KAFKA_PYTHON_PRODUCER),
        }

    def _suffix(self, member: Member) -> str:
        return f"-{member.node_id}" if len(self.members) > 1 else ""

    def _listeners(self, member: Member) -> dict[str, str]:
        rows = [("CLIENT", member.port, "SASL_SSL")]
        if len(self.members) > 1:
            rows.append(("BROKER", member.peer_port, "SSL"))
        bound = member.host if is_loopback(member.host) else ""
        return {
            "listeners": ",".join(f"{name}://{host_port(bound, port)}" for name, port, _ in rows),
            "advertised.listeners": ",".join(
                f"{name}://{host_port(member.host, port)}" for name, port, _ in rows
            ),
            "listener.security.protocol.map": ",".join(
                f"{name}:{protocol if self.secure else 'PLAINTEXT'}" for name, _, protocol in rows
            ),
        }

    def _cluster(self) -> dict[str, str]:
        count = min(len(self.members), VOTERS_MAX)
        voters = self.members[: count if count % 2 else count - 1]
        return {
            "default.replication.factor": "3",
            "inter.broker.listener.name": "BROKER",
            "kbroker.cluster.voters": ",".join(
                f"{each.node_id}@{host_port(each.host, each.peer_port)}" for each in voters
            ),
        }

    def _security(self, member: Member) -> list[str]:
        keystore = self.folder / CERTS / f"{broker_name(member.node_id)}.pem"
        tls = {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(keystore), **self._truststore()}
        if len(self.members) > 1:
            tls["listener.name.broker.ssl.client.auth"] = "required"
        users = {
            "sasl.enabled.mechanisms": MECHANISM,
            "kbroker.sasl.users.file": str(self.folder / USERS_FILE),
        }
        rights = {
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "allow.everyone.if.no.acl.found": "false",
            "super.users": f"User:{ADMIN}",
        }
        return [
            properties_text(
                "`kbroker certs renew` in this folder replaces the keystore, without a restart.", tls
            ),
            properties_text("`kbroker user` adds further users.", users),
            properties_text("Other users may do only what `kbroker acl` allows them.", rights),
        ]

    def _truststore(self) -> dict[str, str]:
        return {"ssl.truststore.type": "PEM", "ssl.truststore.location": self._trusted()}

    def _trusted(self) -> str:
        return str(self.folder / CERTS / "ca.pem")


def _json(options: Mapping[str, object]) -> str:
    return json.dumps(options, indent=2) + "\n"

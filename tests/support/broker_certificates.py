"""An authority in a folder, and the TLS options of brokers that it has issued certificates to."""

from __future__ import annotations

import contextlib
import itertools
from datetime import UTC, datetime, timedelta
from pathlib import Path

from kbroker.security.authority import Identity, new_authority
from kbroker.testing import Broker

HOSTS = ["127.0.0.1", "localhost"]


class BrokerCertificates:
    """Each method returns a broker's ssl.* options: a keystore of that kind, and this authority as truststore."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._numbers = itertools.count()
        self._now = datetime.now(UTC)
        self._authority = new_authority(now=self._now - timedelta(days=30))
        self.truststore = folder / "ca.pem"
        self.truststore.write_bytes(self._authority.pem())

    def of_broker(self, node_id: int | None = None) -> dict[str, str]:
        return self._options(self._authority.issue_broker(HOSTS, now=self._now, node_id=node_id))

    def of_client(self, name: str = "alice") -> dict[str, str]:
        return self._options(self._authority.issue_client(name, now=self._now))

    def expired(self) -> dict[str, str]:
        return self._options(self._authority.issue_broker(HOSTS, now=self._now - timedelta(days=9), days=1))

    def of_another_authority(self) -> dict[str, str]:
        return self._options(new_authority(now=self._now).issue_broker(HOSTS, now=self._now))

    def _options(self, identity: Identity) -> dict[str, str]:
        keystore = self._folder / f"keystore-{next(self._numbers)}.pem"
        keystore.write_bytes(identity.pem())
        return {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(keystore),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.truststore),
        }


def identity_of(authority, tmp_path, *names, **options):
    path = tmp_path / f"{'-'.join(names)}.pem"
    authority.issue_cert(*names, **options).private_key_and_cert_chain_pem.write_to_path(str(path))
    return path


@contextlib.contextmanager
def tls_broker(keystore, **options):
    settings = {
        "listeners": "SSL://127.0.0.1:0",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keystore),
    }
    with Broker({**settings, **options}) as broker:
        yield broker

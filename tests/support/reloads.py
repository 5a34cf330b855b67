"""Stores that a listener reloads: a chain of authorities, their revocation lists, and a clock that moves by days."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from kbroker.config import Settings
from kbroker.security.watched_tls import WatchedTls
from tests.support.trust import issue
from tests.support.waiting import LIMIT_S

NOW = datetime.now(UTC)
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000007 0000")


class Calendar:
    """A clock with one timer, which a test moves by days."""

    def __init__(self):
        self._seconds, self.timer = NOW.timestamp(), None

    def wall_ms(self):
        return int(self._seconds * 1000)

    def monotonic(self):
        return self._seconds

    def call_at(self, when, call):
        self.timer = call
        return self

    def cancel(self):
        self.timer = None

    def advance(self, days):
        self._seconds += days * 86_400
        self.timer()


def refusal(caplog):
    deadline = time.monotonic() + LIMIT_S
    while not (lines := [line for line in caplog.messages if "connection closed: TLS" in line]):
        assert time.monotonic() < deadline, "no refusal was logged"
        time.sleep(0.01)
    (line,) = lines
    assert "peer=127.0.0.1:" in line
    return line


ROOT, STRANGER = issue("root", ca=True), issue("stranger", ca=True)
MIDDLE = issue("middle", ROOT, ca=True)
ISSUING = issue("issuing", MIDDLE, ca=True)
BROKER = issue("broker", ROOT)
CLIENTS = {
    "ann": (issue("ann", ROOT),),
    "bob": (issue("bob", ROOT),),
    "cy": (issue("cy", ISSUING), ISSUING, MIDDLE),
    "di": (issue("di", STRANGER),),
}
BOB = CLIENTS["bob"][0]


def crl(ca, *revoked, hours=(-24, 240), signer=None):
    begins, ends = (NOW + timedelta(hours=each) for each in hours)
    entries = [
        x509.RevokedCertificateBuilder(each.certificate.serial_number, begins).build() for each in revoked
    ]
    builder = x509.CertificateRevocationListBuilder(ca.certificate.subject, begins, ends, [], entries)
    return builder.sign((signer or ca).key, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


class Files:
    """The two stores of a listener that requires client certificates."""

    def __init__(self, folder):
        self.keystore, self.truststore = folder / "broker.pem", folder / "ca.pem"
        self.show(BROKER)
        self.options = {
            "listeners": "SSL://localhost:0",
            "ssl.client.auth": "required",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(self.keystore),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.truststore),
        }

    def show(self, *chain):
        self.keystore.write_text(chain[0].key_pem + "".join(each.pem for each in chain))

    def trust(self, *entries):
        self.truststore.write_text("".join(getattr(each, "pem", each) for each in entries))

    def watch(self, *trusted, options=None, kind=WatchedTls):
        self.trust(*trusted)
        return kind(Settings(self.options | (options or {})), "SSL", Calendar())

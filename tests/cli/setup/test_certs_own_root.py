"""`kbroker certs` on a root CA that openssl made: a renewal changes neither who is accepted nor who is refused."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path

import pytest

from kbroker.cli.setup.store import certificates, revocation_lists
from kbroker.config import Settings
from tests.support import clients
from tests.support.tls import build_server_context, shake_hands

CA = "basicConstraints=critical,CA:true"
TRUSTED = Path("ca.pem")


@pytest.fixture
def certs(cli, tmp_path, monkeypatch):
    clients.require("openssl", "apt-get install openssl")
    monkeypatch.chdir(tmp_path)
    return lambda *words, **options: cli("certs", *words, "--dir", ".", **options)


def make(name, *extensions, issuer=None, subject=None, serial=7):
    """Write NAME.key and NAME.pem, and return their content."""
    Path("extensions").write_text("\n".join(extensions))
    signer = f"-CA {issuer}.pem -CAkey {issuer}.key" if issuer else f"-signkey {name}.key"
    lines = f"""
        openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={subject or name} \
            -keyout {name}.key -out request
        openssl x509 -req -in request -days 30 -set_serial {serial} {signer} {"-extfile extensions" * bool(extensions)} \
            -out {name}.pem
    """
    subprocess.run(["sh", "-ec", lines], check=True, capture_output=True, timeout=60)
    return Path(f"{name}.key").read_text() + Path(f"{name}.pem").read_text()


def accepted(keystore):
    options = {"listeners": "SSL://localhost:9093", "ssl.client.auth": "required"}
    for store, file in (("keystore", "broker.pem"), ("truststore", str(TRUSTED))):
        options |= {f"ssl.{store}.type": "PEM", f"ssl.{store}.location": file}
    Path("keystore").write_text(keystore)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(TRUSTED)
    client.load_cert_chain("keystore")
    try:
        return all(shake_hands(build_server_context(Settings.load(options).tls("SSL")), client))
    except ssl.SSLCertVerificationError:
        return False


def test_a_renewed_root_keeps_its_extensions_its_clients_and_its_name_constraints(certs):
    constraints = "nameConstraints=critical,permitted;DNS:localhost"
    make("ca", CA, constraints, "subjectKeyIdentifier=0102030405", "1.2.3.4=ASN1:UTF8String:ours")
    make("issuing", CA, issuer="ca", serial=8)
    certs("broker", "localhost")
    keystores = [
        make("below", issuer="issuing") + Path("issuing.pem").read_text(),
        make("by-serial", "authorityKeyIdentifier=keyid,issuer:always", issuer="ca", serial=9),
        make("outside", "subjectAltName=DNS:example.com", issuer="ca", serial=10),
    ]
    (before,) = certificates(TRUSTED)
    assert [True, True, False] == list(map(accepted, keystores))

    certs("renew", "ca", "--days", 900)

    (after,) = certificates(TRUSTED)
    assert [True, True, False] == list(map(accepted, keystores))
    assert list(before.extensions) == list(after.extensions)
    assert 870 == (after.not_valid_after_utc - before.not_valid_after_utc).days


def test_a_root_without_extensions_stays_a_ca(certs):
    make("ca")
    if certificates(TRUSTED)[0].extensions:
        pytest.skip("this openssl makes no certificates of version 1")
    certs("broker", "localhost")

    certs("renew", "ca")

    assert accepted(make("app", issuer="ca", serial=8))


def test_a_renewal_leaves_the_rest_of_the_truststore_as_it_is(certs):
    make("ca", CA)
    rest = "# the root before its key was changed\n" + make("earlier", CA, subject="ca", serial=6)
    TRUSTED.write_text(rest + TRUSTED.read_text())

    certs("renew", "ca")

    assert TRUSTED.read_text().startswith(rest)
    assert 2 == len(certificates(TRUSTED))


@pytest.mark.parametrize("signer, digest, lists", [("ca", "sha1", [[9]]), ("earlier", "sha256", [[9], []])])
def test_a_renewal_keeps_the_revocations_of_the_root_and_of_a_namesake(certs, signer, digest, lists):
    make("ca", CA)
    make("earlier", CA, subject="ca", serial=6)
    Path("index").write_text("R\t400101000000Z\t200101000000Z\t09\tunknown\t/CN=app\n")
    Path("config").write_text(
        "[ours]\ndatabase=index\ncrl_extensions=list\n[list]\nauthorityKeyIdentifier=keyid\n"
    )
    signing = f"-config config -name ours -crldays 9 -md {digest} -cert {signer}.pem -keyfile {signer}.key"
    lines = f"cat earlier.pem >> ca.pem; openssl ca -gencrl {signing} >> ca.pem"
    subprocess.run(["sh", "-ec", lines], check=True, capture_output=True, timeout=60)

    certs("renew", "ca")

    assert lists == [[entry.serial_number for entry in each] for each in revocation_lists(TRUSTED)]


def test_a_renewed_keystore_keeps_its_chain(certs):
    make("root", CA)
    make("ca", CA, issuer="root", serial=8)
    certs("client", "app")
    keystore = Path("app.pem")
    keystore.write_text(keystore.read_text() + TRUSTED.read_text())

    certs("renew", "app")

    assert certificates(TRUSTED) == certificates(keystore)[1:]


def test_a_root_that_may_sign_no_revocation_list_revokes_nothing(certs):
    make("ca", CA, "keyUsage=critical,keyCertSign")
    certs("client", "app")
    before = TRUSTED.read_text()

    assert "cRLSign" in certs("revoke", "app", code=1).err
    assert before == TRUSTED.read_text()

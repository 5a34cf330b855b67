"""JKS and PKCS12 stores as keytool and OpenSSL write them."""

from __future__ import annotations

import os
import ssl
from pathlib import Path

import pytest

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.security import tls
from kbroker.security.certificates import der_of
from kbroker.security.principals import subject_of
from kbroker.security.stores import read_keystore, read_truststore
from kbroker.security.tls import build_client_context
from kbroker.security.watched_tls import WatchedTls
from tests.support.java_stores import STORES, store_options
from tests.support.python_runs import run_python
from tests.support.storage import ManualClock
from tests.support.tls import build_server_context, handshake, pem, refusal


def options_of(*stores, changed=None):
    return Settings({"ssl.client.auth": "required"} | store_options(*stores) | (changed or {})).tls("SSL")


def served_by(server):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return subject_of(handshake(server, context).getpeercert(binary_form=True))


@pytest.mark.parametrize(
    ("keystore", "truststore"),
    [
        ("broker.jks", "trust.jks"),
        ("key-only.jks", "broker.jks"),
        ("broker.p12", "trust.p12"),
        ("java-8.p12", "java-8.p12"),
        ("openssl-1.p12", "trust.jks"),
        ("ec.jks", "ec.jks"),
    ],
)
def test_both_ends_of_mutual_tls_read_the_stores_as_they_are(keystore, truststore):
    options = options_of(keystore, truststore)

    assert "TLSv1.3" == handshake(build_server_context(options), build_client_context(options)).version()


def test_a_client_outside_the_truststore_stays_out():
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(build_server_context(options_of()), build_client_context(options_of("ec.jks")))


@pytest.mark.parametrize("ending", ["jks", "p12"])
@pytest.mark.parametrize(
    ("name", "trusted"), [("broker", {"CN=broker", "CN=test CA"}), ("key-only", {"CN=broker"})]
)
def test_the_chain_of_a_key_is_trusted_only_if_it_has_an_entry_of_its_own(name, ending, trusted):
    truststore = read_truststore(options_of("broker.jks", f"{name}.{ending}"))

    assert trusted == {subject_of(der_of(each)) for each in truststore.certificates}


def test_a_jks_truststore_needs_no_password():
    assert 1 == len(read_truststore(options_of(changed={"ssl.truststore.password": ""})).certificates)


@pytest.mark.parametrize(
    ("keystore", "changed", "why"),
    [
        ("broker.jks", {"ssl.keystore.password": "hunter2"}, "Check ssl.keystore.password"),
        ("broker.p12", {"ssl.keystore.password": "hunter2"}, "Check ssl.keystore.password"),
        ("broker.jks", {"ssl.key.password": "hunter2"}, "Set ssl.key.password"),
        ("key-only.jks", {"ssl.keystore.password": ""}, "needs a password. Set ssl.keystore.password"),
        ("broker.p12", {"ssl.keystore.password": ""}, "needs a password. Set ssl.keystore.password"),
        ("trust.jks", {}, "contains no private key"),
        ("trust.p12", {}, "contains no private key"),
        ("two-keys.jks", {}, "contains 2 private keys"),
        ("two-keys.p12", {}, "contains 2 private keys"),
        ("dsa.jks", {}, "contains a DSA key"),
        ("broker.jceks", {}, "is a JCEKS store. Convert it"),
        ("make.sh", {}, "is not in JKS, PKCS12 or PEM format"),
    ],
)
def test_an_unusable_keystore_is_refused_in_one_line_without_a_password(keystore, changed, why):
    sentence = refusal(options_of(keystore, changed=changed))

    assert sentence.startswith(f"ssl.keystore.location={STORES / keystore} ")
    assert why in sentence
    assert not any(each in sentence for each in ("\n", "hunter2", "-secret"))


@pytest.mark.parametrize("truststore", ["trust.jks", "trust.p12"])
def test_a_wrong_password_of_a_truststore_names_its_option(truststore):
    options = options_of("broker.jks", truststore, changed={"ssl.truststore.password": "hunter2"})

    assert (
        f"{truststore} cannot be opened because the password is wrong or the file is damaged. "
        "Check ssl.truststore.password" in refusal(options)
    )


@pytest.mark.parametrize("name", ["key-only.jks", "broker.p12"])
def test_a_store_that_is_cut_off_anywhere_says_so(tmp_path, name):
    data, options = (STORES / name).read_bytes(), options_of(tmp_path / name)
    for size in (*range(40), *range(40, len(data), 97), len(data) - 1):
        (tmp_path / name).write_bytes(data[:size])

        assert "is truncated. Copy the complete file again" in refusal(options), size


def test_a_replaced_store_is_taken_once_it_is_whole(tmp_path):
    path, renewed = tmp_path / "store", (STORES / "broker.p12").read_bytes()
    path.write_bytes((STORES / "ec.jks").read_bytes())
    watched = WatchedTls(
        Settings({"listeners": "SSL://localhost:9093"} | store_options(path)), "SSL", ManualClock()
    )

    path.write_bytes(renewed[:-1])
    with pytest.raises(StartError, match="is truncated"):
        watched.reload()
    assert "CN=localhost" == served_by(watched.context())

    path.write_bytes(renewed)
    watched.reload()
    assert "CN=broker" == served_by(watched.context())


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="only Linux has files in memory")
def test_a_key_needs_no_folder_on_a_disk(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))

    assert "CN=broker" == served_by(build_server_context(options_of(changed={"ssl.client.auth": "none"})))


def test_without_files_in_memory_a_stores_key_reaches_the_disk_only_encrypted(tmp_path, monkeypatch):
    removed = []
    with monkeypatch.context() as patched:
        patched.setattr(tls, "_has_memory_files", lambda: False)
        patched.setattr("tempfile.tempdir", str(tmp_path))
        patched.setattr(os, "unlink", removed.append)
        build_server_context(options_of())

    assert [Path(each) for each in removed] == list(tmp_path.iterdir())
    assert Path(removed[0]).read_text().startswith("-----BEGIN ENCRYPTED PRIVATE KEY-----")


@pytest.fixture
def converted(tmp_path):
    """A PEM file that begins with the CA, as `openssl pkcs12` writes it from a store with the alias CARoot."""
    keystore = read_keystore(options_of())
    (tmp_path / "broker.pem").write_text("".join([keystore.key, keystore.chain[1], *keystore.chain]))
    return str(tmp_path / "broker.pem")


def test_a_pem_keystore_may_begin_with_the_ca(converted):
    assert "CN=broker" == served_by(build_server_context(pem(converted)))


def test_a_listener_with_pem_files_imports_no_reader_of_other_formats(converted):
    options = {"ssl.keystore.type": "PEM", "ssl.keystore.location": converted}
    unwanted = ("cryptography", "java_stores", "jks", "revocation", "tls_trials")

    done = run_python(
        "import sys, time, types\n"
        "from kbroker.config import Settings\n"
        "from kbroker.server.tls_listener import TlsListener\n"
        "clock = types.SimpleNamespace(monotonic=time.monotonic, wall_ms=lambda: time.time() * 1000)\n"
        f"TlsListener(Settings({options!r}), 'SSL', clock).reload()\n"
        f"print([name for name in sys.modules if name.endswith({unwanted!r})])\n"
    )

    assert "[]\n" == done.stdout, done.stderr

"""TLS contexts from Kafka's options: which clients can connect, and the error for each wrong option."""

from __future__ import annotations

import ssl
import time
from dataclasses import replace

import pytest
import trustme

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.security.certificates import validity
from kbroker.security.java_stores import encrypt_key
from kbroker.security.stores import read_keystore
from kbroker.security.tls import build_client_context, openssl_suite
from tests.support.tls import NOTHING_SET, build_server_context, handshake, pem, refusal


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture(scope="module")
def identity(authority):
    return authority.issue_cert("localhost")


@pytest.fixture
def keystore(identity, tmp_path):
    path = tmp_path / "broker.pem"
    identity.private_key_and_cert_chain_pem.write_to_path(path)
    return str(path)


@pytest.fixture
def truststore(authority, tmp_path):
    path = tmp_path / "trusted.pem"
    authority.cert_pem.write_to_path(path)
    return str(path)


def client_context(authority, identity=None, *, versions=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    if identity is not None:
        identity.configure_cert(context)
    if versions is not None:
        context.minimum_version = context.maximum_version = versions
    return context


def test_a_client_that_trusts_the_authority_gets_tls_13(authority, keystore):
    session = handshake(build_server_context(pem(keystore)), client_context(authority))

    assert "TLSv1.3" == session.version()


def test_a_keystore_may_be_a_folder_as_kubernetes_mounts_a_secret(authority, identity, tmp_path):
    identity.private_key_pem.write_to_path(tmp_path / "tls.key")
    for certificate in identity.cert_chain_pems:
        certificate.write_to_path(tmp_path / "tls.crt", append=True)

    options = pem(str(tmp_path))

    assert "TLSv1.3" == handshake(build_server_context(options), client_context(authority)).version()
    assert validity(read_keystore(options).chain[0]).holds(time.time())


def test_a_folder_without_a_key_is_refused_by_the_missing_files_name(tmp_path):
    with pytest.raises(StartError, match=r"cannot be read: No such file or directory: .*tls\.key"):
        build_server_context(pem(str(tmp_path)))


def test_the_enabled_protocols_limit_the_version(authority, keystore):
    server = build_server_context(pem(keystore, enabled_protocols=("TLSv1.2",)))

    assert "TLSv1.2" == handshake(server, client_context(authority)).version()


def test_cipher_suites_may_have_javas_names(authority, keystore):
    server = build_server_context(pem(keystore, cipher_suites=("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",)))

    session = handshake(server, client_context(authority))

    assert ("ECDHE-ECDSA-AES256-GCM-SHA384", "TLSv1.2") == session.cipher()[:2]


@pytest.mark.parametrize(
    ("iana", "openssl"),
    [
        ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
        ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-RSA-CHACHA20-POLY1305"),
        ("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA384", "ECDHE-ECDSA-AES256-SHA384"),
        ("TLS_DHE_RSA_WITH_AES_256_GCM_SHA384", "DHE-RSA-AES256-GCM-SHA384"),
        ("TLS_RSA_WITH_AES_128_CBC_SHA", "AES128-SHA"),
        ("ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
    ],
)
def test_openssl_suite_translates_ianas_names(iana, openssl):
    assert openssl == openssl_suite(iana)
    if not openssl.startswith("DHE"):  # some systems turn these off
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).set_ciphers(openssl)


def test_required_refuses_a_client_without_a_certificate(authority, keystore, truststore):
    server = build_server_context(pem(keystore, truststore_location=truststore, client_auth="required"))
    client = client_context(authority, versions=ssl.TLSVersion.TLSv1_2)

    with pytest.raises(ssl.SSLError):
        handshake(server, client)


def test_required_accepts_a_client_with_a_trusted_certificate(authority, keystore, truststore):
    server = build_server_context(pem(keystore, truststore_location=truststore, client_auth="required"))
    client = client_context(authority, authority.issue_cert("somebody"))

    assert "TLSv1.3" == handshake(server, client).version()


def test_requested_accepts_a_client_without_a_certificate_but_not_one_with_an_untrusted_one(
    authority, keystore, truststore
):
    server = build_server_context(pem(keystore, truststore_location=truststore, client_auth="requested"))
    stranger = client_context(authority, trustme.CA().issue_cert("stranger"), versions=ssl.TLSVersion.TLSv1_2)

    assert "TLSv1.3" == handshake(server, client_context(authority)).version()
    with pytest.raises(ssl.SSLError):
        handshake(server, stranger)


def test_key_and_chain_may_stand_in_the_configuration_on_one_line(authority, identity):
    """A properties file joins the lines of a continued value."""
    options = replace(
        NOTHING_SET,
        keystore_type="PEM",
        keystore_key=identity.private_key_pem.bytes().decode().replace("\n", " "),
        keystore_certificate_chain="".join(pem.bytes().decode() for pem in identity.cert_chain_pems).replace(
            "\n", " "
        ),
    )

    assert "TLSv1.3" == handshake(build_server_context(options), client_context(authority)).version()


@pytest.fixture
def encrypted(identity, tmp_path):
    path = tmp_path / "encrypted.pem"
    key = encrypt_key(identity.private_key_pem.bytes().decode(), "secret").encode()
    path.write_bytes(key + b"".join(pem.bytes() for pem in identity.cert_chain_pems))
    return str(path)


def test_an_encrypted_key_opens_with_its_password(authority, encrypted):
    server = build_server_context(pem(encrypted, key_password="secret"))

    assert "TLSv1.3" == handshake(server, client_context(authority)).version()


def test_a_listener_without_a_certificate_says_what_to_set():
    assert "ssl.keystore.location" in refusal(NOTHING_SET)


def test_a_missing_file_is_named(tmp_path):
    expected = f"ssl.keystore.location={tmp_path}/gone.pem cannot be read: No such file or directory. "
    assert refusal(pem(f"{tmp_path}/gone.pem")).startswith(expected)


def test_a_pem_file_without_its_type_asks_for_the_type(keystore):
    assert "Set ssl.keystore.type=PEM" in refusal(replace(NOTHING_SET, keystore_location=keystore))


def test_an_encrypted_key_without_a_password_asks_for_it_and_not_on_the_terminal(encrypted):
    assert "is encrypted. Set ssl.key.password." in refusal(pem(encrypted))


def test_a_wrong_password_says_so(encrypted):
    assert "Check ssl.key.password" in refusal(pem(encrypted, key_password="wrong"))


def test_a_key_of_another_certificate_says_so(authority, identity, tmp_path):
    path = tmp_path / "mixed.pem"
    other = authority.issue_cert("localhost")
    path.write_bytes(other.private_key_pem.bytes() + identity.cert_chain_pems[0].bytes())

    assert "does not match its first certificate" in refusal(pem(str(path)))


@pytest.mark.parametrize("kept", ["PRIVATE KEY", "CERTIFICATE"])
def test_the_error_names_the_missing_key_or_certificate(identity, tmp_path, kept):
    path = tmp_path / "half.pem"
    key = kept == "PRIVATE KEY"
    path.write_bytes(identity.private_key_pem.bytes() if key else identity.cert_chain_pems[0].bytes())

    assert f"contains no {'certificate' if key else 'private key'} in PEM" in refusal(pem(str(path)))


def test_damaged_pem_names_the_file(identity, tmp_path):
    path = tmp_path / "damaged.pem"
    path.write_bytes(identity.private_key_and_cert_chain_pem.bytes().replace(b"M", b"N"))

    assert f"ssl.keystore.location={path} cannot be loaded" in refusal(pem(str(path)))


def test_required_without_a_truststore_says_what_to_set(keystore):
    assert "requires a truststore" in refusal(pem(keystore, client_auth="required"))


def test_an_empty_truststore_is_refused(keystore, tmp_path):
    empty = tmp_path / "empty.pem"
    empty.write_bytes(b"")

    assert "contains no certificate" in refusal(
        pem(keystore, truststore_location=str(empty), client_auth="required")
    )


@pytest.mark.parametrize("names", [("TLSv1.1",), ("TLS1.3", "TLSv1.2"), ()])
def test_old_protocols_are_refused(keystore, names):
    assert "kbroker supports only TLSv1.2 and TLSv1.3" in refusal(pem(keystore, enabled_protocols=names))


def test_old_protocols_beside_a_newer_one_stay_off(keystore):
    server = build_server_context(pem(keystore, enabled_protocols=("TLSv1.2", "TLSv1.1", "TLSv1")))

    assert ssl.TLSVersion.TLSv1_2 == server.minimum_version == server.maximum_version


def test_suites_of_no_enabled_version_are_refused(keystore):
    options = pem(keystore, enabled_protocols=("TLSv1.2",), cipher_suites=("TLS_AES_128_GCM_SHA256",))

    assert "works with a version in ssl.enabled.protocols" in refusal(options)


def test_unknown_suites_are_refused(keystore):
    suites = ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_MOON_WITH_CHEESE")

    assert "does not offer MOON-CHEESE. " in refusal(pem(keystore, cipher_suites=suites))


def test_options_of_a_listener_override_the_brokers(authority, keystore):
    settings = Settings.load(
        {
            "listeners": "INNER://localhost:9093",
            "listener.security.protocol.map": "INNER:SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": "/nowhere",
            "listener.name.inner.ssl.keystore.location": keystore,
        }
    )

    session = handshake(build_server_context(settings.tls("INNER")), client_context(authority))

    assert "TLSv1.3" == session.version()


def test_a_client_trusts_its_truststore_alone(keystore, truststore):
    options = replace(NOTHING_SET, truststore_type="PEM", truststore_location=truststore)

    context = build_client_context(options)

    assert (ssl.CERT_REQUIRED, True, 1) == (
        context.verify_mode,
        context.check_hostname,
        len(context.get_ca_certs()),
    )


def test_a_client_without_a_truststore_trusts_the_systems_authorities(monkeypatch):
    loaded = []
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda self, *_: loaded.append(self))

    context = build_client_context(NOTHING_SET, check_host=False)

    assert ([context], ssl.CERT_REQUIRED, False) == (loaded, context.verify_mode, context.check_hostname)


def test_a_clients_own_certificate_must_have_its_key(truststore):
    with pytest.raises(StartError, match="contains no private key"):
        build_client_context(pem(truststore))

"""From flags and a client.properties to an address and a TLS context."""

from __future__ import annotations

import os
import ssl
from pathlib import Path

import pytest
import trustme

from kbroker.cli.connecting.client_settings import build_settings, load_properties
from kbroker.client.connection import Address
from kbroker.client.errors import Cause, ClientError
from kbroker.client.options import meant_by
from kbroker.client.tls_trust import why_not_accepted
from tests.support.reloads import BROKER, ROOT, crl
from tests.support.tls import build_server_context, handshake, pem


def made(properties=None, **flags):
    flags = {"bootstrap": None, "tls": False, "ca": None, "cert": None, "key": None, **flags}
    return build_settings(properties=properties or {}, **flags)


@pytest.fixture
def of_file(tmp_path):
    """What a client.properties with this text leads to."""

    def read(text, **flags):
        path = tmp_path / "client.properties"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return made(load_properties(path), file=path, **flags)

    return read


def test_the_default_is_plain_text_on_localhost():
    found = made()

    assert ((Address("localhost", 9092),), None) == (found.bootstrap, found.context())


def test_flags_override_the_file():
    found = made({"bootstrap.servers": "there:1", "client.id": "me"}, bootstrap="here:2")

    assert ((Address("here", 2),), "me") == (found.bootstrap, found.client_id)
    assert (Address("there", 1),) == made({"bootstrap.servers": "there:1"}).bootstrap


@pytest.mark.parametrize("empty", ["", " "])
def test_servers_that_were_given_empty_are_not_the_default(empty):
    """A shell makes it of "$UNSET": what was meant for another cluster must not go to this machine's."""
    with pytest.raises(
        ClientError, match=r"--bootstrap-server is empty\. Specify HOST:PORT, or omit it to use"
    ):
        made({"bootstrap.servers": "there:1"}, bootstrap=empty)


@pytest.mark.parametrize("protocol", ["SASL", "TLS"])
def test_protocols_that_are_not_spoken_are_named(protocol):
    with pytest.raises(ClientError, match=f"security.protocol={protocol}"):
        made({"security.protocol": protocol})


@pytest.mark.parametrize(
    "text",
    [
        "bootstrap.servers=there:1\n",
        "bootstrap.servers : there:1 \r\nsecurity.protocol=PLAINTEXT \r\n",
        "bootstrap.servers=PLAINTEXT://there:1",
        'bootstrap.servers="there:1"',
        "bootstrap.servers=there:1\nbootstrap.server=elsewhere:1\ngroup.id=billing\nschema.registry.url=http://x",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_names_the_cluster(of_file, text, encoding):
    found = of_file(text.encode(encoding))

    assert ((Address("there", 1),), False) == (found.bootstrap, found.tls)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "bootstrap.server=there:1",
            "'bootstrap.server' is not a Kafka client option. Did you mean bootstrap.servers?",
        ),
        ("bootstrap_servers=there:1", "Did you mean bootstrap.servers?"),
        ("BOOTSTRAP.SERVERS=there:1", "Did you mean bootstrap.servers?"),
        (
            "brokers=there:1\nssl.protocol=TLS",
            "has no bootstrap.servers, and 'brokers' is not a Kafka client option",
        ),
        ('{"bootstrap.servers": "there:1"}', "is JSON. Use one NAME=VALUE"),
        ('{\n  "security.protocol": "SSL"\n}'.encode("utf-16"), "is JSON"),
        ("kafka:\n  servers: there:1", "has no bootstrap.servers, and line 1 is not a Kafka client option"),
        (
            "listeners=PLAINTEXT://:9092",
            "has no bootstrap.servers, and 'listeners' is not a Kafka client option",
        ),
        ("bootstrap.controllers=there:1", "has no bootstrap.servers"),
        (
            "bootstrap.servers=",
            "bootstrap.servers is empty. Add bootstrap.servers=HOST:PORT to the file, or pass -b",
        ),
        ("bootstrap.servers=,", "bootstrap.servers: the list of bootstrap servers is empty"),
        (
            "",
            "contains no options, so it does not specify a cluster. "
            "Add bootstrap.servers=HOST:PORT to the file, or pass -b",
        ),
        ("# bootstrap.servers=there:1\n", "contains no options, so it does not specify a cluster"),
        ("hunter2", "and line 1 is not a Kafka client option"),
        ("x" * 200 + "=1", f"and '{'x' * 60}...' is not a Kafka client option"),
        (b"# ours\n" + "bootstrap.servers=there:1".encode("utf-16-le"), "mixes several encodings"),
        ("#" * (5 << 20), "is larger than 4 MiB. Is it the right file?"),
    ],
)
def test_a_file_that_was_meant_to_name_a_cluster_never_means_this_machines(of_file, text, said):
    with pytest.raises(ClientError) as refused:
        of_file(text)

    assert said in str(refused.value)


def test_a_file_of_options_for_tls_alone_goes_with_the_default_address(of_file):
    found = of_file("security.protocol=SSL\nssl.truststore.type=PEM\nssl.ca.location=ca.pem\nclient.id=me\n")

    assert ((Address("localhost", 9092),), True) == (found.bootstrap, found.tls)


def test_no_file_at_all_may_be_called_dev_null():
    null = Path(os.devnull)

    assert (Address("localhost", 9092),) == made(load_properties(null), file=null).bootstrap


@pytest.mark.parametrize("text", ["", "bootstrap.server=there:1", "anything=1"])
def test_an_address_beside_the_file_needs_none_in_it(of_file, text):
    assert (Address("here", 2),) == of_file(text, bootstrap="here:2").bootstrap


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (
            "secuirty.protocol=SSL",
            "'secuirty.protocol' is not a Kafka client option. Did you mean security.protocol?",
        ),
        ("ssl.trustore.location=ca.pem", "Did you mean ssl.truststore.location?"),
        (
            'security.protocol="SSL"',
            'the quotes around security.protocol="SSL" are read as part of the value. Remove them',
        ),
    ],
)
def test_a_mistyped_option_does_not_mean_plain_text(of_file, line, said):
    with pytest.raises(ClientError) as refused:
        of_file(f"bootstrap.servers=there:1\n{line}\n")

    assert said in str(refused.value)


def test_quotes_around_a_private_key_are_refused_without_showing_it(of_file):
    with pytest.raises(ClientError) as refused:
        of_file(
            'bootstrap.servers=there:1\nssl.keystore.key="-----BEGIN PRIVATE KEY----- MIIE -----END PRIVATE KEY-----"\n'
        )

    assert "the quotes around ssl.keystore.key=[hidden]" in str(refused.value)
    assert "MIIE" not in str(refused.value)


@pytest.mark.parametrize(
    ("name", "meant"),
    [("ssl.key.location", None), ("group.id", None), ("sasl.password", None), ("client_id", "client.id")],
)
def test_an_option_of_another_client_is_not_taken_for_a_mistyped_one(name, meant):
    assert meant == meant_by(name)


def test_a_protocol_before_the_address_means_tls():
    assert made(bootstrap="SSL://there:1").tls
    assert not made(bootstrap="PLAINTEXT://there:1").tls
    assert made(bootstrap="PLAINTEXT://there:1", tls=True).tls
    with pytest.raises(ClientError, match=r"^SCRAM-SHA-512 needs a user$"):
        made(bootstrap="SASL_SSL://there:1")


@pytest.fixture
def files(tmp_path):
    authority = trustme.CA()
    identity = authority.issue_cert("localhost")
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    identity.private_key_pem.write_to_path(str(tmp_path / "key.pem"))
    identity.cert_chain_pems[0].write_to_path(str(tmp_path / "cert.pem"))
    identity.private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "both.pem"))
    return tmp_path


def test_kafkas_client_properties_are_read(files):
    (files / "client.properties").write_text(
        "bootstrap.servers=localhost:9093\nsecurity.protocol=SSL\nssl.truststore.type=PEM\n"
        f"ssl.truststore.location={files}/ca.pem\nssl.keystore.type=PEM\nssl.keystore.location={files}/both.pem\n"
        "ssl.endpoint.identification.algorithm=\n"
    )

    found = made(load_properties(files / "client.properties"))
    context = found.context()

    assert (True, False) == (found.tls, found.check_host)
    assert (False, 1) == (context.check_hostname, len(context.get_ca_certs()))


@pytest.mark.parametrize("flags", [("cert", "key"), ("both", "both"), ("both", None)])
def test_flags_with_files(files, flags):
    cert, key = (None if name is None else files / f"{name}.pem" for name in flags)

    context = made(ca=files / "ca.pem", cert=cert, key=key).context()

    assert (True, 1) == (context.check_hostname, len(context.get_ca_certs()))


def said(**flags):
    with pytest.raises(ClientError) as error:
        made(**flags).context()
    return str(error.value)


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (
            {"ca": "nowhere.pem"},
            "--ca {}/nowhere.pem cannot be read (No such file or directory). Check the path and its permissions",
        ),
        (
            {"ca": "key.pem"},
            "--ca {}/key.pem contains no PEM certificate. Specify the CA certificate file",
        ),
        (
            {"cert": "nowhere.pem"},
            "--cert {}/nowhere.pem cannot be read (No such file or directory). Check the path and its permissions",
        ),
        (
            {"cert": "cert.pem"},
            "--cert {}/cert.pem contains no PEM private key. Pass the key with --key FILE",
        ),
        (
            {"key": "key.pem"},
            "--key {}/key.pem contains no PEM certificate. Pass the certificate with --cert FILE",
        ),
        ({"cert": "cert.pem", "key": "ca.pem"}, "--key {}/ca.pem contains no PEM private key"),
        ({"cert": "key.pem", "key": "key.pem"}, "--cert {}/key.pem contains no PEM certificate"),
    ],
)
def test_files_that_do_not_fit_are_one_sentence(files, flags, words):
    assert words.format(files) == said(**{name: files / value for name, value in flags.items()})


@pytest.mark.parametrize(
    ("flags", "blamed"),
    [
        ({"ca": "broken.pem"}, "--ca {0}/broken.pem cannot be loaded"),
        (
            {"cert": "broken.pem", "key": "key.pem"},
            "--cert {0}/broken.pem and --key {0}/key.pem cannot be loaded",
        ),
        ({"cert": "ca.pem", "key": "key.pem"}, "the private key of --cert {0}/ca.pem and --key {0}/key.pem "),
        (
            {"cert": "sealed.pem"},
            "the private key of --cert {0}/sealed.pem is encrypted. Set ssl.key.password in the --command-config file.",
        ),
    ],
)
def test_an_error_in_a_file_given_by_a_flag_names_the_flag(files, flags, blamed):
    whole = (files / "cert.pem").read_text()
    (files / "broken.pem").write_text(whole[: len(whole) // 2] + "-----END CERTIFICATE-----\n")
    (files / "sealed.pem").write_text(
        (files / "both.pem").read_text().replace("EC PRIVATE", "ENCRYPTED PRIVATE")
    )

    sentence = said(**{name: files / value for name, value in flags.items()})

    assert sentence.startswith(blamed.format(files)), sentence
    assert "ssl.truststore" not in sentence
    assert "ssl.keystore" not in sentence


def test_an_authority_in_another_form_is_told_how_it_becomes_pem(files):
    (files / "ca.der").write_bytes(ssl.PEM_cert_to_DER_cert((files / "ca.pem").read_text()))

    sentence = said(ca=files / "ca.der")

    assert sentence.startswith(f"--ca {files}/ca.der contains no PEM certificate. ")
    assert f"run `openssl x509 -in {files}/ca.der" in sentence


def test_the_ca_flag_overrides_the_truststore_of_the_file(files):
    given = {"security.protocol": "SSL", "ssl.truststore.location": "nowhere.jks"}

    assert 1 == len(made(given, ca=files / "ca.pem").context().get_ca_certs())


def test_an_error_in_a_client_file_names_kafkas_option(files):
    given = {
        "security.protocol": "SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": "nowhere.pem",
    }

    with pytest.raises(ClientError, match=r"^ssl\.truststore\.location=nowhere\.pem cannot be read"):
        made(given).context()


def test_a_password_is_in_no_repr(files):
    assert "swordfish" not in repr(made({"security.protocol": "SSL", "ssl.key.password": "swordfish"}))


def test_a_file_that_is_not_there(tmp_path):
    with pytest.raises(ClientError, match=r"^--command-config .*none\.properties cannot be read"):
        load_properties(tmp_path / "none.properties")


def test_pem_is_read_in_the_encodings_that_editors_save(files):
    text = "# Autorit\xe9 de Z\xfcrich\n" + (files / "ca.pem").read_text()
    for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "latin-1"):
        (files / "saved.pem").write_text(text, encoding=encoding)

        assert 1 == len(made(ca=files / "saved.pem").context().get_ca_certs()), encoding

    (files / "saved.pem").write_bytes(b"# ours\n" + text.encode("utf-16-le"))
    assert "saved.pem is not a text file, or mixes several encodings" in said(ca=files / "saved.pem")


@pytest.mark.parametrize("form", ["location", "pem"])
def test_librdkafkas_certificate_key_and_ca_are_used(files, form):
    paths = {"ssl.ca": files / "ca.pem", "ssl.certificate": files / "cert.pem", "ssl.key": files / "key.pem"}
    given = {
        f"{name}.{form}": path.read_text() if form == "pem" else str(path) for name, path in paths.items()
    }
    server = build_server_context(
        pem(str(files / "both.pem"), truststore_location=str(files / "ca.pem"), client_auth="required")
    )

    assert "TLSv1.3" == handshake(server, made(given, tls=True).context()).version()


def test_librdkafkas_revocation_list_is_obeyed(tmp_path):
    (tmp_path / "crl.pem").write_text(crl(ROOT, BROKER))
    (tmp_path / "broker.pem").write_text(BROKER.key_pem + BROKER.pem)
    client = made({"ssl.ca.pem": ROOT.pem, "ssl.crl.location": str(tmp_path / "crl.pem")}, tls=True).context()

    with pytest.raises(ssl.SSLCertVerificationError, match="revoked") as refusal:
        handshake(build_server_context(pem(str(tmp_path / "broker.pem"))), client)
    assert Cause.BROKER_CERTIFICATE_REVOKED is why_not_accepted("a:1", refusal.value)[1]


def test_the_file_of_kcat_names_its_cluster(of_file):
    assert (Address("there", 1),) == of_file("metadata.broker.list=there:1").bootstrap


@pytest.fixture
def listener(tmp_path):
    """The TLS context of a broker whose certificate ROOT has signed."""
    (tmp_path / "broker.pem").write_text(BROKER.key_pem + BROKER.pem)
    return build_server_context(pem(str(tmp_path / "broker.pem")))


def test_a_folder_of_cas_is_trusted_by_its_hashed_names_and_with_its_revocation_list(tmp_path, listener):
    (tmp_path / "root.pem").write_text(ROOT.pem)
    (tmp_path / "crl.pem").write_text(crl(ROOT, BROKER))
    (tmp_path / "0123abcd.0").symlink_to("root.pem")
    (tmp_path / "4567abcd.0").symlink_to("removed.pem")
    folder = {"ssl.ca.location": str(tmp_path)}

    client = made(folder, tls=True).context()

    handshake(listener, client)
    assert 1 == client.cert_store_stats()["x509"]
    with pytest.raises(ssl.SSLCertVerificationError, match="revoked"):
        handshake(listener, made(folder | {"ssl.crl.location": f"{tmp_path}/crl.pem"}, tls=True).context())


def test_a_folder_of_cas_without_hashed_names_is_refused_by_its_option(tmp_path):
    (tmp_path / "root.pem").write_text(ROOT.pem)

    with pytest.raises(ClientError, match=r"ssl\.ca\.location=.* `openssl rehash /.+`"):
        made({"ssl.ca.location": str(tmp_path)}, tls=True)


@pytest.mark.parametrize("false", ["False", "0"])
def test_kcats_file_turns_verification_off_unless_a_flag_names_a_ca(of_file, tmp_path, listener, false):
    text = f"security.protocol=ssl\nenable.ssl.certificate.verification={false}"
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")

    handshake(listener, of_file(text).context())

    for verifying in (of_file(text, ca=tmp_path / "other.pem"), of_file(text.replace(false, "true"))):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(listener, verifying.context())


def test_a_comment_behind_the_switch_of_verification_is_named(of_file):
    with pytest.raises(ClientError, match="verification is 'false # test'"):
        of_file("security.protocol=ssl\nenable.ssl.certificate.verification=false # test")

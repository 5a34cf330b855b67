"""`kbroker doctor`: every typical fault is named, with its cure."""

from __future__ import annotations

import contextlib
import datetime
import ipaddress
import socket
import threading
import time

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from kbroker.children.ports import reserve_port
from kbroker.cli.diagnosis import probe, walk
from kbroker.client.admin import survey
from kbroker.client.connection import Address
from kbroker.protocol.frames import encode_response
from kbroker.protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from kbroker.testing import Broker, Cluster
from tests.cli.conftest import checks, failure
from tests.support.broker_certificates import identity_of, tls_broker
from tests.support.peers import free_ports

pytestmark = pytest.mark.slow

LIMIT_S = 60


# -- all is well


def test_a_healthy_cluster_passes_the_checks(cli, broker):
    found = checks(cli("doctor"))

    assert {"ok"} == {row[0] for row in found.values()}
    assert {"bootstrap: connection", "bootstrap: Kafka", "metadata", "partitions", "coordinator"} <= set(
        found
    )
    assert {"create topic", "produce", "clock", "consume", "delete topic"} <= set(found)
    assert not [name for name in broker.topics() if name.startswith("kbroker-doctor-")]


def test_an_existing_topic_is_used_and_none_is_created(cli, broker, topic):
    found = checks(cli("doctor", "--topic", topic))

    assert ("ok", True) == (found["consume"][0], "create topic" not in found)
    assert 1 == len(broker.records(topic, 0))


def test_a_record_goes_through_each_broker_and_one_that_leads_nothing_is_named(cli):
    with Cluster(3) as cluster:
        cluster.create_topic("single", 1, replication_factor=1)
        doctor = ("doctor", "-b", cluster.bootstrap_servers, "--each-broker")

        found, given = checks(cli(*doctor)), checks(cli(*doctor, "--topic", "single"))

        assert ["ok"] * 3 == [found[f"broker {id}: consume"][0] for id in range(3)]
        assert ["ok", "warning", "warning"] == sorted(given[f"broker {id}: produce"][0] for id in range(3))
        assert "ok" == found["delete topic"][0]
        cluster.kill()


def test_a_listener_is_tested_through_another_address_than_it_advertises(cli):
    (port,) = free_ports(1)
    with reserve_port() as unused:
        told = f"127.0.0.1:{unused.getsockname()[1]}"
        with Broker(
            {"listeners": f"PLAINTEXT://127.0.0.1:{port}", "advertised.listeners": f"PLAINTEXT://{told}"}
        ):
            assert "nothing is listening" in failure(cli("doctor", "-b", told, code=1))[1]

            found = checks(cli("doctor", "-b", told, "--connect-to", f"{told}=127.0.0.1:{port}"))

    assert "ok" == found["consume"][0]


@pytest.mark.parametrize("route", ["a:1", "a:1=", "a:1=b:2=c:3", "a:1,b:1=c:1", "a:x=b:1"])
def test_a_malformed_route_is_refused(cli, route):
    assert "is not HOST:PORT=HOST:PORT" in cli("doctor", "--connect-to", route, code=2).err


def test_json_is_one_document(cli):
    told = cli("doctor", "-o", "json").json

    assert (True, {"check", "status", "detail", "cure"}) == (told["ok"], set(told["checks"][0]))


# -- what is wrong with the address

CLOSED_PORT_CURE = (
    "start the broker and wait until it is ready, or specify the port of its listener. A running broker may keep "
    "this port closed while it waits for a majority of its voters. If its log says so, start the missing voters"
)


def test_an_address_without_a_listener_fails_the_check(cli, nobody):
    done = cli("doctor", "-b", nobody, code=1)

    assert ["bootstrap: connection", f"nothing is listening at {nobody}", CLOSED_PORT_CURE] == failure(done)


@pytest.mark.parametrize(
    ("port", "cure"),
    [
        (9092, CLOSED_PORT_CURE.replace("its listener", "its listener (the default is 9092)")),
        (9093, CLOSED_PORT_CURE),
    ],
)
def test_the_cure_for_a_refused_connection_depends_on_the_port(port, cure, monkeypatch):
    def refuse(address, timeout):
        raise ConnectionRefusedError(111, "Connection refused")

    monkeypatch.setattr(socket, "create_connection", refuse)

    found = probe.probe(Address("localhost", port), probe.AddressSource("bootstrap", False), None, None)

    assert cure == found.findings[-1].cure


def test_json_tells_of_failures_too(cli, nobody):
    told = cli("doctor", "-b", nobody, "-o", "json", code=1).json

    assert (False, "failed") == (told["ok"], told["checks"][-1]["status"])


def test_a_name_that_does_not_resolve(cli):
    check, detail, cure = failure(cli("doctor", "-b", "nowhere.invalid:9092", code=1))

    assert ("bootstrap: name", True) == (check, detail.startswith("nowhere.invalid cannot be resolved"))
    assert "--bootstrap-server" in cure


@pytest.mark.parametrize(
    ("advertised", "check"),
    [("nowhere.invalid:9092", "broker 7: name"), ("127.0.0.1:1", "broker 7: connection")],
)
def test_an_advertised_address_that_clients_cannot_use(cli, advertised, check):
    options = {"node.id": 7, "advertised.listeners": f"PLAINTEXT://{advertised}"}
    with Broker(options) as wrong:
        found = failure(cli("doctor", "-b", wrong.bootstrap_servers, code=1))

    assert check == found[0]
    assert "advertised.listeners on broker 7" in found[2]


# -- TLS


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
def ca(authority, tmp_path):
    path = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(path))
    return path


def test_a_healthy_tls_listener_passes_the_checks(cli, authority, ca, tmp_path):
    with tls_broker(identity_of(authority, tmp_path, "127.0.0.1")) as broker:
        found = checks(cli("doctor", "-b", broker.bootstrap_servers, "--ca", ca))

    status, detail = found["bootstrap: TLS"]
    assert ("ok", True) == (status, detail.startswith("TLSv1.3, certificate accepted, valid for "))
    assert ("ok", False) == (found["consume"][0], "bootstrap: strict TLS" in found)


@pytest.mark.parametrize("trusted", ["the authority that issued it", "the certificate itself"])
def test_a_certificate_is_trusted_without_the_root_and_clients_that_want_one_are_named(
    cli, authority, tmp_path, trusted
):
    issuing = authority.create_child_ca()
    identity = issuing.issue_cert("127.0.0.1")
    keystore, ca = tmp_path / "broker.pem", tmp_path / "trusted.pem"
    identity.private_key_and_cert_chain_pem.write_to_path(str(keystore))
    ca.write_bytes((identity.cert_chain_pems[0] if "itself" in trusted else issuing.cert_pem).bytes())

    with tls_broker(keystore) as broker:
        found = checks(cli("doctor", "-b", broker.bootstrap_servers, "--ca", ca))

    status, detail, cure = found.pop("bootstrap: TLS from the root")
    assert {"ok"} == {status for status, *_ in found.values()}
    assert ("warning", True) == (
        status,
        detail.startswith("kcat and other librdkafka clients do not accept"),
    )
    assert "the root CA" in cure


@pytest.fixture
def plain_authority(tmp_path):
    """As `openssl req -x509` makes one: without keyUsage. Files of its certificate, and of a broker's that it signed."""
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(2)]
    names = [x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]) for name in ("ca", "broker")]
    now = datetime.datetime.now(datetime.UTC)
    own = x509.SubjectKeyIdentifier.from_public_key(keys[0].public_key())
    extensions = [
        [(own, False), (x509.BasicConstraints(ca=True, path_length=None), True)],
        [
            (x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own), False),
            (x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), False),
        ],
    ]
    pems = []
    for key, name, added in zip(keys, names, extensions, strict=True):
        builder = (
            x509.CertificateBuilder(names[0], name, key.public_key(), x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=100))
        )
        for extension, critical in added:
            builder = builder.add_extension(extension, critical)
        pems.append(builder.sign(keys[0], hashes.SHA256()).public_bytes(Encoding.PEM))
    key = keys[1].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    paths = tmp_path / "plain-ca.pem", tmp_path / "plain-broker.pem"
    for path, content in zip(paths, (pems[0], key + pems[1]), strict=True):
        path.write_bytes(content)
    return paths


def test_an_authority_that_new_pythons_do_not_accept_is_a_warning(cli, plain_authority, caplog):
    ca, keystore = plain_authority
    with tls_broker(keystore) as broker:
        found = checks(cli("doctor", "-b", broker.bootstrap_servers, "--ca", ca))

    status, detail, cure = found["bootstrap: strict TLS"]
    assert ("warning", "ok") == (status, found["consume"][0])
    assert detail.startswith("clients on Python 3.13 and newer do not accept the certificate of 127.0.0.1:")
    assert "keyUsage=critical,keyCertSign,cRLSign" in cure
    assert "connection closed" not in caplog.text  # the broker has no reason to wonder


def test_plain_text_to_a_tls_port(cli, authority, tmp_path):
    with tls_broker(identity_of(authority, tmp_path, "127.0.0.1")) as broker:
        check, detail, cure = failure(cli("doctor", "-b", broker.bootstrap_servers, code=1))
        other = cli("topic", "list", "-b", broker.bootstrap_servers, code=1)

    assert ("bootstrap: Kafka", f"{broker_at(detail)} uses TLS, not plaintext") == (check, detail)
    assert cure.startswith("pass --tls")
    assert "If it is a TLS listener, pass --tls" in other.err
    assert "cut off from the controller" in other.err  # which a client cannot tell from it


def broker_at(detail):
    return detail.split()[0]


def test_tls_to_a_plain_port(cli, broker):
    check, detail, cure = failure(cli("doctor", "--tls", code=1))
    other = cli("topic", "list", "--tls", code=1)

    assert ("bootstrap: TLS", f"{broker.bootstrap_servers} uses plaintext, not TLS") == (check, detail)
    assert cure.startswith("remove --tls")
    assert (
        "If the listener does not use TLS, remove --tls and the options that imply it (--ca, --cert and --key"
        in other.err
    )


@pytest.mark.parametrize(
    ("names", "expires", "trusted", "said", "cured"),
    [
        (["elsewhere.example"], None, True, "does not match the host name", "subjectAltName"),
        (["127.0.0.1"], None, False, "an unknown CA|does not chain to a trusted CA", "--ca FILE"),
        (["127.0.0.1"], -1, True, "has expired", "renew the certificate"),
    ],
)
def test_certificates_that_are_not_accepted(
    cli, authority, ca, tmp_path, names, expires, trusted, said, cured
):
    import re

    day = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=expires or 90)
    keystore = identity_of(authority, tmp_path, *names, not_after=day)
    flags = ["--ca", ca] if trusted else ["--tls"]
    with tls_broker(keystore) as broker:
        check, detail, cure = failure(cli("doctor", "-b", broker.bootstrap_servers, *flags, code=1))
        other = cli("topic", "list", "-b", broker.bootstrap_servers, *flags, code=1)

    assert "bootstrap: TLS" == check
    assert re.search(said, detail), detail
    assert cured in cure
    assert re.search(said, other.err), other.err
    assert cured.replace("renew", "Renew") in other.err


def test_a_certificate_that_ends_soon_is_a_warning(cli, authority, ca, tmp_path):
    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=5)
    with tls_broker(identity_of(authority, tmp_path, "127.0.0.1", not_after=soon)) as broker:
        status, detail, cure = checks(cli("doctor", "-b", broker.bootstrap_servers, "--ca", ca))[
            "bootstrap: TLS"
        ]

    assert ("warning", True, True) == (
        status,
        "valid for 4 days" in detail,
        cure.startswith("renew the certificate"),
    )


@pytest.fixture(params=["TLSv1.2", "TLSv1.3"])
def strict(request, authority, ca, tmp_path):
    """`with strict() as flags`: a broker that lets nobody in without a certificate, and how to reach it."""
    options = {
        "ssl.client.auth": "required",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(ca),
        "ssl.enabled.protocols": request.param,
    }

    @contextlib.contextmanager
    def running():
        with tls_broker(identity_of(authority, tmp_path, "127.0.0.1"), **options) as broker:
            yield ["-b", broker.bootstrap_servers, "--ca", ca]

    return running


@pytest.fixture
def asking(strict):
    """That broker, while the test runs."""
    with strict() as flags:
        yield flags


def test_a_missing_client_certificate_is_reported_with_its_flag(cli, asking, authority, tmp_path):
    _, detail, cure = failure(cli("doctor", *asking, code=1))
    other = cli("topic", "list", *asking, code=1)
    well = cli("doctor", *asking, "--cert", identity_of(authority, tmp_path, "client"))

    assert "require" in detail
    assert "a client certificate" in detail
    assert cure.startswith("pass a certificate with --cert FILE")
    assert "requires a client certificate. Pass a certificate with --cert FILE" in other.err
    assert "failed" not in well.out
    assert ["ok", "our certificate"] == well.rows[0][:2]


def test_our_own_certificate_that_has_expired(cli, asking, authority, tmp_path):
    gone = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=2)
    certificate = identity_of(authority, tmp_path, "client", not_after=gone)

    done = cli("doctor", *asking, "--cert", certificate, code=1)
    other = cli("topic", "list", *asking, "--cert", certificate, code=1)

    assert ["failed", "our certificate", f"it has expired on {gone:%Y-%m-%d}"] == done.rows[0][:3]
    assert "the client certificate has expired" in done.rows[-1][2]
    assert "the client certificate has expired. Renew the certificate in --cert" in other.err


def test_a_certificate_of_ours_that_is_signed_by_somebody_else(cli, strict, tmp_path, caplog):
    certificate = identity_of(trustme.CA(), tmp_path, "client")

    with strict() as flags:
        _, detail, cure = failure(cli("doctor", *flags, "--cert", certificate, code=1))

    # the broker says it after the alert, and may do so after we have gone: it is stopped now
    assert "it does not trust the client certificate's CA" in detail
    assert "in the broker's ssl.truststore" in cure
    assert "the client's certificate is not accepted: unable to get local issuer certificate" in caplog.text
    assert "add the client's certificate or its CA certificate to ssl.truststore.*" in caplog.text


def test_a_key_or_a_certificate_that_is_not_in_the_file(cli, authority, tmp_path):
    both = identity_of(authority, tmp_path, "client").read_text()
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    at = both.index("-----BEGIN CERTIFICATE")
    key.write_text(both[:at])
    certificate.write_text(both[at:])

    no_key = cli("topic", "list", "--cert", certificate, code=1)
    no_certificate = cli("topic", "list", "--key", key, code=1)

    assert f"--cert {certificate} contains no PEM private key. Pass the key with --key FILE" in no_key.err
    assert (
        f"--key {key} contains no PEM certificate. Pass the certificate with --cert FILE"
        in no_certificate.err
    )


# -- what listens there is something else


@contextlib.contextmanager
def responding(reply):
    """A server that reads something and answers with these bytes, None: nothing at all; as often as it is asked."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(LIMIT_S)
        held = []

        def serve():
            while True:
                try:
                    one, _ = server.accept()
                except OSError:
                    return
                one.settimeout(LIMIT_S)
                held.append(one)
                if reply is not None:
                    with contextlib.suppress(OSError):
                        one.recv(65_536)
                        one.sendall(reply)
                        one.close()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"127.0.0.1:{server.getsockname()[1]}"
        server.shutdown(socket.SHUT_RDWR)
        thread.join(LIMIT_S)
        for one in held:
            one.close()


OLD = encode_response(
    ApiVersionsResponse(
        api_keys=[ApiVersion(api_key=key, min_version=0, max_version=2) for key in (0, 1, 3, 18, 19)]
    ),
    0,
    1,
)


@pytest.mark.parametrize(
    ("reply", "said"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "a web server is listening at"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "is not Kafka"),
        (b"\x00\x00\x00\x10" + b"\xff" * 16, "sent an invalid Kafka"),
        (b"", "closed the connection on the first request"),
        (OLD, "the broker supports Produce up to version 2, but version 3 is required"),
    ],
)
def test_a_server_that_is_no_kafka_or_too_old_fails_the_check(cli, reply, said):
    with responding(reply) as address:
        check, detail, _ = failure(cli("doctor", "-b", address, code=1))

    assert ("bootstrap: Kafka", True) == (check, said in detail), detail


def test_a_listener_that_says_nothing(cli, monkeypatch):
    monkeypatch.setattr("kbroker.cli.diagnosis.probe.STEP_SECONDS_MAX", 0.2)
    with responding(None) as address:
        _, detail, _ = failure(cli("doctor", "-b", address, code=1))
        _, by_tls, _ = failure(cli("doctor", "-b", address, "--tls", code=1))

    assert f"{address} accepts connections but did not respond within 0 s" == detail == by_tls


async def test_what_was_found_is_told_while_the_next_step_waits(monkeypatch):
    told = threading.Event()

    def probe(address, way, tls, any_tls, tell):
        tell(walk.ok("connection", "it takes connections"))
        assert told.wait(LIMIT_S)
        tell(walk.failed("Kafka", "it says nothing", "look there"))

    monkeypatch.setattr(walk, "probe", probe)
    found = []
    async for finding in walk._probe_live(
        Address("host", 1), walk.AddressSource("bootstrap", False), None, None
    ):
        found.append(finding.check)
        told.set()

    assert ["connection", "Kafka"] == found


def test_a_broker_that_accepts_and_never_answers_is_reported_as_such(cli, monkeypatch):
    monkeypatch.setattr("kbroker.client.connection.CONNECT_SECONDS_MAX", 0.2)
    with responding(None) as address:
        failed = cli("topic", "list", "-b", address, code=1)

    assert failed.err.startswith(f"Error: {address} accepts connections but did not respond within 0 s. ")


# -- what only numbers show


@pytest.mark.parametrize(
    ("broker_s", "status", "said"),
    [
        (100.0, "ok", "agree"),
        (101.9, "ok", "agree"),
        (110.0, "warning", "9 s ahead of"),
        (40.0, "warning", "60 s behind"),
        (3700.0, "failed", "3599 s ahead of"),
        (0.0, "failed", "100 s behind"),
    ],
)
def test_the_brokers_clock_is_compared_with_the_local_one(broker_s, status, said):
    found = walk._clock(broker_s, 100.0, 101.0)

    assert (status, True) == (found.status, said in found.detail), found.detail


def test_an_address_is_written_as_it_is_typed():
    assert ["host:1", "[::1]:2"] == [str(Address("host", 1)), str(Address("::1", 2))]


def test_the_survivor_of_a_lost_majority_has_no_controller(cli, monkeypatch):
    monkeypatch.setattr(survey, "ELECTION_SECONDS", 0.1)
    with Cluster(3) as cluster:
        survivor = cluster.bootstrap_servers.split(",")[0]
        cluster.kill(1, 2)

        deadline = time.monotonic() + LIMIT_S
        while "controller" not in (found := checks(cli("doctor", "-b", survivor, code=1))):
            assert time.monotonic() < deadline, found
            time.sleep(0.1)
        assert (
            "no controller, so start the missing voters"
            in cli("cluster", "status", "-b", survivor, code=1).err
        )
        cluster.kill(0)

    status, detail, cure = found["controller"]
    assert "failed" == status
    assert "cannot reach a majority" in detail
    assert "kbroker recover" in cure
    assert "partitions" not in found

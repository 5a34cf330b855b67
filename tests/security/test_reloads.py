"""Revocation along a chain, and the parts of replaced stores that are taken or held back."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from functools import partial

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.security.principals import subject_of
from kbroker.security.tls_trials import check_options
from kbroker.security.watched_tls import WatchedTls
from kbroker.server.tls_listener import TlsListener
from tests.support.inside import Broker
from tests.support.reloads import (
    API_VERSIONS,
    BOB,
    CLIENTS,
    ISSUING,
    MIDDLE,
    NOW,
    ROOT,
    STRANGER,
    Files,
    crl,
    refusal,
)
from tests.support.tls import handshake, shaken
from tests.support.trust import client_that_sends, issue
from tests.support.waiting import LIMIT_S

CLUSTER = {
    "kbroker.cluster.voters": "0@localhost:9093,1@localhost:9094,2@localhost:9095",
    "kbroker.cluster.certificate.names": "broker,renewed",
}


@pytest.fixture
def files(tmp_path):
    return Files(tmp_path)


def admitted(watched):
    names = set()
    for name, chain in CLIENTS.items():
        with suppress(ssl.SSLCertVerificationError):
            handshake(watched.context(), client_that_sends(chain))
            names.add(name)
    return names


def shown(watched):
    return subject_of(handshake(watched.context(), client_that_sends(CLIENTS["ann"])).getpeercert(True))


@pytest.mark.parametrize("trusted", [(ROOT,), (ROOT, MIDDLE), (ROOT, MIDDLE, ISSUING)], ids=len)
@pytest.mark.parametrize("lists", [(crl(ROOT, MIDDLE),), (crl(ROOT), crl(MIDDLE, ISSUING))], ids=len)
def test_a_client_below_a_revoked_ca_stays_out(files, trusted, lists):
    assert {"ann", "bob", "cy"} == admitted(files.watch(*trusted, crl(ISSUING), crl(ROOT)))
    assert {"ann", "bob"} == admitted(files.watch(*trusted, crl(ISSUING), *lists))


@pytest.mark.slow
def test_a_running_broker_answers_no_client_below_a_revoked_ca(files, caplog):
    files.trust(ROOT, crl(ROOT, MIDDLE), crl(ISSUING))

    def connect(name):
        with socket.create_connection(("127.0.0.1", port), timeout=LIMIT_S) as plain:
            return client_that_sends(CLIENTS[name]).wrap_socket(plain)

    def response_to(name):
        with suppress(ssl.SSLError, ConnectionError), connect(name) as connection:
            connection.sendall(API_VERSIONS)
            return connection.recv(4)

    with Broker(files.options) as broker:
        port = broker.call(lambda node: node.endpoints[0].port)

        assert not response_to("cy")
        assert "certificate revoked: cn=middle" in refusal(caplog)
        assert response_to("ann")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize(("name", "accepted"), [("ann", True), ("cy", False)])
def test_a_resumed_session_is_accepted_only_if_its_first_handshake_was(files, version, name, accepted):
    server = files.watch(ROOT, crl(ROOT, MIDDLE), crl(ISSUING)).context()
    client, session = client_that_sends(CLIENTS[name]), None
    client.maximum_version = version

    for resumed in (False, True):
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        served = server.wrap_bio(to_server, to_client, server_side=True)
        asking, established = client.wrap_bio(to_client, to_server, session=session), False
        with suppress(ssl.SSLCertVerificationError):
            established = [shaken(side) for side in (asking, served) * 3][-1]
        with suppress(ssl.SSLWantReadError):
            asking.read()  # the session ticket
        session = asking.session

        assert (resumed, accepted) == (served.session_reused, established)


def test_a_missing_list_of_a_higher_ca_is_a_warning(files, caplog):
    assert {"cy"} == admitted(files.watch(ROOT, crl(ISSUING)))

    files.watch(ROOT, crl(ISSUING), kind=TlsListener)

    assert ["cn=root" in line for line in caplog.messages if "no revocation list" in line] == [True]


@pytest.mark.parametrize(("hours", "warns"), [((-24, 1), True), ((-48, -24), True), ((-1, 167), False)])
def test_the_end_of_a_list_has_a_metric_and_a_warning(files, caplog, hours, warns):
    listener = files.watch(ROOT, crl(ROOT, hours=hours), kind=TlsListener)

    assert int(NOW.timestamp()) + hours[1] * 3600 == listener.expiries()["crl"]
    assert warns == ("a revocation list in ssl.truststore.*" in caplog.text)


def test_the_chain_and_a_truststore_that_only_links_use_have_a_metric_and_a_warning(files, caplog):
    short = issue("short", ROOT, ca=True, ends_in_days=3)
    files.show(issue("broker", short), short)

    ends = files.watch(short, options=CLUSTER | {"ssl.client.auth": "none"}, kind=TlsListener).expiries()

    assert short.certificate.not_valid_after_utc.timestamp() == ends["chain"] == ends["truststore"]
    assert "a certificate in the chain of ssl.keystore.* expires" in caplog.text
    assert "a certificate in ssl.truststore.* expires" in caplog.text


@pytest.mark.parametrize("before", [(), (crl(ROOT), crl(STRANGER))], ids=["first list", "next list"])
@pytest.mark.parametrize(
    ("fault", "why"),
    [
        ({"hours": (-48, -24)}, "has expired"),
        ({"hours": (24, 48)}, "is not valid before"),
        ({"signer": STRANGER}, "is not signed by that CA"),
    ],
)
def test_an_unusable_list_locks_nobody_out_while_revocations_and_a_removed_ca_take_effect(
    files, before, fault, why
):
    watched = files.watch(ROOT, STRANGER, *before)
    assert {"ann", "bob", "di"} <= admitted(watched)

    files.trust(ROOT, crl(ROOT, BOB, **fault), crl(ISSUING))
    for _ in range(2):
        with pytest.raises(StartError, match=f"the revocation list of cn=root {why}"):
            watched.reload()

        assert {"ann", "cy"} == admitted(watched)


def test_an_expired_copy_of_a_ca_does_not_replace_the_valid_one(files):
    watched = files.watch(ROOT, STRANGER)

    files.trust(issue("root", ca=True, key=ROOT.key, ends_in_days=-1))
    with pytest.raises(StartError, match="a renewed certificate has expired"):
        watched.reload()

    assert {"ann", "bob", "cy"} == admitted(watched)


@pytest.mark.parametrize("name, key", [("stranger", None), ("other", STRANGER.key)], ids=["key", "subject"])
def test_an_expired_certificate_of_another_key_or_subject_does_not_keep_a_removed_ca(files, name, key):
    watched = files.watch(ROOT, STRANGER)

    files.trust(ROOT, issue(name, ca=True, key=key, ends_in_days=-1))
    watched.reload()

    assert {"ann", "bob", "cy"} == admitted(watched)


def test_an_unusable_list_does_not_undo_the_revocations_of_the_former_one(files):
    watched = files.watch(ROOT, crl(ROOT, BOB))

    files.trust(ROOT, crl(ROOT, signer=STRANGER))
    with pytest.raises(StartError, match="is not signed by that CA"):
        watched.reload()

    assert {"ann"} == admitted(watched)


@pytest.mark.parametrize("client_auth, mutual", [("requested", False), ("none", True)])
def test_revocations_apply_wherever_a_certificate_is_verified(files, client_auth, mutual):
    lists = crl(ROOT, BOB, MIDDLE), crl(ISSUING)
    kind = partial(WatchedTls, mutual=mutual)

    assert {"ann"} == admitted(files.watch(ROOT, *lists, options={"ssl.client.auth": client_auth}, kind=kind))


def test_an_unusable_keystore_does_not_hold_back_a_revocation(files):
    watched = files.watch(ROOT)

    files.keystore.write_text("")
    files.trust(ROOT, crl(ROOT, BOB))
    with pytest.raises(StartError, match="contains no private key"):
        watched.reload()

    assert {"ann"} == admitted(watched)


def test_an_unusable_truststore_does_not_hold_back_a_renewal(files):
    watched = files.watch(ROOT)

    files.show(issue("renewed", ROOT))
    files.trust(ROOT, crl(ROOT)[:100])
    with pytest.raises(StartError, match="ends inside a PEM block"):
        watched.reload()

    assert "CN=renewed" == shown(watched)


def test_a_list_that_is_cut_off_stops_the_start(files):
    with pytest.raises(StartError, match="a truncated revocation list"):
        files.watch(ROOT, crl(ROOT, BOB)[:100])


def test_the_brokers_own_ca_can_be_removed_with_a_warning(files, caplog):
    watched = files.watch(ROOT, STRANGER, options=CLUSTER)

    files.trust(STRANGER)
    watched.reload()

    assert {"di"} == admitted(watched)
    assert "new links between brokers will fail" in caplog.text


ENDED_CA = issue("ended", ROOT, ca=True, ends_in_days=-1)
SERVER_ONLY = issue("renewed", ROOT, purposes=[ExtendedKeyUsageOID.SERVER_AUTH])


@pytest.mark.parametrize(
    ("options", "chain", "why"),
    [
        ({}, [issue("renewed", ROOT, purposes=[ExtendedKeyUsageOID.CLIENT_AUTH])], "refused by clients"),
        ({}, [issue("renewed", ENDED_CA), ENDED_CA], "certificate has expired"),
        ({}, [issue("renewed", ROOT, host="elsewhere")], "is not valid for localhost"),
        (CLUSTER, [SERVER_ONLY], "serverAuth,clientAuth"),
        (CLUSTER, [issue("unlisted", ROOT)], "is not a broker certificate"),
        (CLUSTER, [issue("renewed", STRANGER)], "refused by the other brokers"),
        (CLUSTER, [issue("renewed", ISSUING)], "refused by the other brokers"),
    ],
)
def test_a_keystore_that_fails_in_one_of_its_uses_is_held_back(files, options, chain, why):
    watched = files.watch(ROOT, options=options)

    files.show(*chain)
    with pytest.raises(StartError, match=why):
        watched.reload()

    assert "CN=broker" == shown(watched)


@pytest.mark.parametrize(
    ("options", "chain"),
    [
        ({}, [SERVER_ONLY]),
        ({}, [issue("renewed", STRANGER)]),
        ({"advertised.listeners": "SSL://in-neither:9093"}, [issue("renewed", ROOT, host="elsewhere")]),
        (CLUSTER, [issue("renewed", ISSUING), ISSUING, MIDDLE]),
    ],
)
def test_a_keystore_that_works_wherever_the_former_did_is_taken(files, options, chain):
    watched = files.watch(ROOT, options=options)

    files.show(*chain)
    watched.reload()

    assert "CN=renewed" == shown(watched)


def test_a_dynamic_option_cannot_name_a_keystore_that_would_fail_after_a_restart(files, tmp_path):
    files.trust(ROOT)
    (tmp_path / "new.pem").write_text(SERVER_ONLY.key_pem + SERVER_ONLY.pem)
    settings = Settings(files.options | CLUSTER)
    options = settings.tls("SSL", {"listener.name.ssl.ssl.keystore.location": str(tmp_path / "new.pem")})

    with pytest.raises(StartError, match="serverAuth,clientAuth"):
        check_options(settings, "SSL", options)

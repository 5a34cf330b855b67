"""SCRAM and PLAIN, with the examples of their RFCs."""

import random
from functools import partial

import pytest

from kbroker.cluster.commands import AlterScramUsers
from kbroker.cluster.state import ClusterState
from kbroker.security.sasl.exchange import Accepted, Challenge
from kbroker.security.sasl.scram import SHA_256, SHA_512, ScramClient, ScramServer
from kbroker.security.sasl.users import Users
from tests.security.sasl.passwords import (
    CLIENT_FINAL,
    CLIENT_FIRST,
    CLIENT_NONCE,
    CREDENTIAL,
    SERVER_FINAL,
    SERVER_FIRST,
    plain_server,
    scram_server,
)

PENCIL = partial(SHA_256.salted_password, "pencil")


def test_the_server_follows_the_example_of_rfc_7677():
    server = scram_server()

    assert Challenge(SERVER_FIRST) == server.step(CLIENT_FIRST)
    assert Accepted("user", SERVER_FINAL) == server.step(CLIENT_FINAL)


def test_the_client_trusts_no_server_that_skips_the_challenge():
    with pytest.raises(ValueError, match="signature"):
        ScramClient(SHA_256, "user", CLIENT_NONCE).verify(b"")


def test_the_client_follows_the_example_of_rfc_7677_and_checks_the_server():
    client = ScramClient(SHA_256, "user", CLIENT_NONCE)

    assert (CLIENT_FIRST, CLIENT_FINAL) == (client.first(), client.final(SERVER_FIRST, PENCIL))
    client.verify(SERVER_FINAL)
    with pytest.raises(ValueError, match="signature"):
        client.verify(SERVER_FINAL.replace(b"6", b"7"))


@pytest.mark.parametrize("old, new", [(b"i=4096", b"i=1"), (b"i=4096", b"i=999999999"), (b"r=r", b"r=x")])
def test_the_client_refuses_a_weak_costly_or_foreign_challenge(old, new):
    with pytest.raises(ValueError):
        ScramClient(SHA_256, "user", CLIENT_NONCE).final(SERVER_FIRST.replace(old, new), PENCIL)


@pytest.mark.parametrize("user", ["a,b=c", "=2C", "jürgen"])
def test_a_name_arrives_unchanged(user):
    server, client = scram_server(), ScramClient(SHA_256, user, "nonce")

    assert user == server.step(client.final(server.step(client.first()).data, PENCIL)).user


@pytest.mark.parametrize(
    "message, why",
    [
        (b"p=tls-unique,,n=user,r=a", "channel binding"),
        (b"n,a=admin,n=user,r=a", "another user"),
        (b"n,,n=user,r=a,tokenauth=true", "delegation tokens"),
        (b"n,,m=mandatory,n=user,r=a", "malformed"),
        (b"n,,n=us=er,r=a", "malformed"),
        (b"n,,n=,r=a", "malformed"),
        (b"n,,n=\xff,r=a", "UTF-8"),
        (CLIENT_FINAL, "malformed"),
    ],
)
def test_a_wrong_first_message_is_refused(message, why):
    assert why in scram_server().step(message).why


@pytest.mark.parametrize(
    "old, new, why",
    [
        (b"biws", b"eSws", "channel binding"),
        (b"p=dHzb", b"p=AHzb", "wrong password"),
        (b"p=dHzb", b"p=", "malformed"),
        (b",p=", b",x=", "malformed"),
    ],
)
def test_a_wrong_final_message_is_refused(old, new, why):
    server = scram_server()
    server.step(CLIENT_FIRST)

    assert why in server.step(CLIENT_FINAL.replace(old, new)).why


def test_a_recorded_login_cannot_be_replayed_cve_2024_56128():
    server = ScramServer(SHA_256, lambda user, mechanism: (CREDENTIAL, True), "fresh")
    server.step(CLIENT_FIRST)

    assert "nonce" in server.step(CLIENT_FINAL).why


def test_a_decoy_lets_nobody_in_even_with_a_right_proof():
    server = scram_server(known=False)
    server.step(CLIENT_FIRST)

    assert "no such user" in server.step(CLIENT_FINAL).why


def test_an_unknown_user_has_one_salt_on_all_brokers_and_after_restarts():
    def salt(state, seed, user="nobody", mechanism=SHA_256):
        return (
            Users(state, dict, on_deleted=None, clock=None, threads=None, random=random.Random(seed))
            .find(user, mechanism)[0]
            .salt
        )

    state = ClusterState()
    state.apply(AlterScramUsers([], b"first"))
    other = ClusterState.restore(state.snapshot())
    other.apply(AlterScramUsers([], b"second"))

    assert salt(state, 1) == salt(other, 2)
    assert 3 == len({salt(state, 1), salt(state, 1, "other"), salt(state, 1, mechanism=SHA_512)})


@pytest.mark.parametrize("authzid", [b"", b"tim"])
def test_plain_follows_the_example_of_rfc_4616(authzid):
    assert Accepted("tim") == plain_server().step(authzid + b"\0tim\0tanstaaftanstaaf")


def test_plain_refuses_another_authzid_cve_2017_12610():
    assert "another user" in plain_server().step(b"Ursel\0Kurt\0xipj3plmq").why


@pytest.mark.parametrize(
    "message", [b"", b"\0tim", b"\0empty\0", b"\0\0x", b"\0tim\0tanstaaftanstaaf\0", b"\0\xff\0x"]
)
def test_plain_refuses_a_malformed_message(message):
    assert "protocol" == plain_server().step(message).reason

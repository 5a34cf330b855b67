"""Stored users on a real broker: their changes, a restart, and the metrics of logins."""

import urllib.request

import pytest

from kbroker.cluster.commands import AlterScramUsers, ScramChange
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, StartError
from kbroker.protocol.messages import security as s
from kbroker.security.sasl.scram import SHA_256
from kbroker.testing import Broker
from tests.support.logins import log_in
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of

OPTIONS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "kbroker.sasl.users": "ann=secret",
    "connection.failed.authentication.delay.ms": "0",
}
SALTED = SHA_256.salted_password("secret", b"salt", 4096)


def upsertion(name, salt=b"salt"):
    return s.ScramCredentialUpsertion(
        name=name, mechanism=1, iterations=4096, salt=salt, salted_password=SALTED
    )


def alter(broker, *upsertions, deletions=()):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        log_in(client)
        response = client.ask(
            s.AlterUserScramCredentialsRequest(upsertions=upsertions, deletions=deletions), 0
        )
    return {result.user: result.error_code for result in response.results}


def logs_in(broker, user):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        return 0 == log_in(client, user=user).error_code


def test_a_user_survives_a_restart_and_the_disk_holds_nothing_to_log_in_with(tmp_path):
    with Broker(config=OPTIONS, data_dir=tmp_path) as broker:
        alter(broker, upsertion("bob"))

    with Broker(config=OPTIONS, data_dir=tmp_path) as broker:
        assert logs_in(broker, "bob")
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert [True, False, False] == [each in stored for each in (b"bob", b"secret", SALTED)]


def test_a_snapshot_brings_its_users_and_removes_others():
    credentials = {1: SHA_256.credential(SALTED, b"salt", 4096)}
    ahead, behind = ClusterState(), ClusterState()
    ahead.apply(AlterScramUsers([ScramChange("new", credentials)], b"key"))
    behind.apply(AlterScramUsers([ScramChange("deleted", credentials)], b"key"))

    behind.install(ahead.snapshot())

    assert {"new": credentials} == behind.scram_users


def test_the_changes_of_one_user_count_together_and_apart_from_those_of_others():
    with Broker(config=OPTIONS) as broker:
        codes = alter(
            broker,
            upsertion("bob"),
            upsertion("cy"),
            deletions=[s.ScramCredentialDeletion(name="bob", mechanism=2)],
        )

        assert {"bob": ErrorCode.RESOURCE_NOT_FOUND, "cy": 0} == codes
        assert (False, True) == (logs_in(broker, "bob"), logs_in(broker, "cy"))


def test_names_salts_and_requests_are_bounded():
    with Broker(config=OPTIONS) as broker:
        wrong = alter(broker, upsertion("a" * 256), upsertion("b", bytes(256)), upsertion("c", b""))
        many = alter(broker, *(upsertion(str(number)) for number in range(1001)))

    assert ({ErrorCode.UNACCEPTABLE_CREDENTIAL}, {ErrorCode.POLICY_VIOLATION}) == (
        {*wrong.values()},
        {*many.values()},
    )


def test_a_missing_users_file_stops_the_start(tmp_path):
    with pytest.raises(StartError, match="none cannot be read"):
        Broker(config=OPTIONS | {"kbroker.sasl.users.file": str(tmp_path / "none")}).start()


def test_logins_and_failures_are_metrics():
    [port] = free_ports(1)
    with Broker(config=OPTIONS | {"kbroker.admin.port": str(port)}) as broker:
        assert [True, True, False] == [logs_in(broker, user) for user in ("ann", "ann", "bob")]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
            page = response.read().decode()

    assert 'kbroker_authentications_total{listener="SASL_PLAINTEXT",mechanism="SCRAM-SHA-256"} 2' in page
    assert 'kbroker_authentication_failures_total{listener="SASL_PLAINTEXT",reason="credentials"} 1' in page

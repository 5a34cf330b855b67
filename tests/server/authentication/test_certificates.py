"""Principals of client certificates, and the limits on TLS handshakes, on a real broker."""

import ssl

import pytest
import trustme

from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.security import DescribeAclsRequest
from tests.support.inside import Broker
from tests.support.logins import log_in
from tests.support.raw_client import RawClient, address_of

AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ann",
}
RULES = {"ssl.principal.mapping.rules": "RULE:^CN=(A[^,]*),.*$/$1/L"}


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
def options(authority, tmp_path):
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "broker.pem")
    return {
        "listeners": "SSL://127.0.0.1:0",
        "ssl.client.auth": "requested",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(tmp_path / "broker.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.certificates": authority.cert_pem.bytes().decode(),
    }


@pytest.fixture
def connect(authority):
    def to(broker, common_name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(context)
        if common_name:
            authority.issue_cert("client.test", common_name=common_name).configure_cert(context)
        return RawClient(address_of(broker.bootstrap_servers), tls=context)

    return to


def is_super_user(client):
    request = DescribeAclsRequest(
        resource_type_filter=1, pattern_type_filter=1, operation=1, permission_type=1
    )
    return 0 == client.ask(request, 3).error_code


def test_the_mapped_subject_is_the_principal(options, connect):
    with Broker(config=options | AUTHORIZER | RULES) as broker:
        for name in ("ANN", "Amy", None):
            with connect(broker, name) as client:
                assert (name == "ANN") == is_super_user(client)


def test_a_subject_that_no_rule_matches_is_refused(options, connect):
    with Broker(config=options | AUTHORIZER | RULES) as broker, connect(broker, "Bob") as client:
        assert client.closed()


@pytest.mark.parametrize("rules", [*RULES.values(), r"RULE:\p{L}/x/"])
def test_without_an_authorizer_rules_keep_nobody_out(options, connect, rules):
    with Broker(config=options | dict.fromkeys(RULES, rules)) as broker, connect(broker, "Bob") as client:
        assert 0 == client.ask(ApiVersionsRequest(), 0).error_code


def test_on_a_sasl_listener_the_user_is_the_principal_whatever_the_certificate_says(options, connect):
    options |= {
        "listeners": "APPS://127.0.0.1:0",
        "listener.security.protocol.map": "APPS:SASL_SSL",
        "listener.name.apps.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "kbroker.sasl.users": "ann=secret,bob=secret",
    }
    with Broker(config=options | AUTHORIZER | RULES) as broker:
        for name, user in (("Ann", "bob"), ("Bob", "ann")):
            with connect(broker, name) as client:
                log_in(client, user=user)
                assert (user == "ann") == is_super_user(client)


def test_an_unfinished_handshake_is_closed(options):
    with (
        Broker(config=options | {"kbroker.authentication.timeout.ms": "50"}) as broker,
        RawClient(address_of(broker.bootstrap_servers)) as client,
    ):
        assert client.closed()


def test_only_unfinished_handshakes_count_against_an_address(options, connect):
    with Broker(config=options | {"kbroker.max.unauthenticated.connections.per.ip": "1"}) as broker:
        address = address_of(broker.bootstrap_servers)
        with connect(broker, None) as served:
            served.ask(ApiVersionsRequest(), 0)
            with RawClient(address) as silent, RawClient(address) as refused:
                assert refused.closed()
                assert silent.silent(0.01)

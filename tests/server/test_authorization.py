"""ACLs on open connections, the ACL APIs, quotas by user and the audit log. tests/compat has the matrix of all APIs."""

import json
import re
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kbroker.cluster.features import NETWORK_ACLS
from kbroker.config import Settings
from kbroker.errors import ErrorCode, StartError
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import configs, consumer_protocol, groups, offsets, own, quotas, security
from kbroker.protocol.messages.fetch import FetchRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.own import ReplacedOffset, ReplaceOffsetsRequest
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import ANY, MATCH, Pattern, Resource
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.authorization import authorizer
from kbroker.server.authorization.changes import CHANGES
from kbroker.server.handlers.acls import ACLS_PER_REQUEST_MAX
from kbroker.testing import Broker
from tests.compat import acl_probes, group_requests
from tests.support import raw_groups
from tests.support.acls import (
    AUTHORIZER,
    JAAS,
    PASSWORD,
    allow,
    creating,
    deleting,
    deny,
    listed,
    logged_in,
    set_acls,
)
from tests.support.batches import three
from tests.support.peers import ROOT
from tests.support.raw_client import (
    RawClient,
    address_of,
    error_codes,
    fetch_request,
    produce_request,
    stored,
)
from tests.support.served import passed
from tests.support.waiting import eventually

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
OPTIONS = AUTHORIZER | {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": JAAS,
    "super.users": " User:CN=root,O=shop ; User:bob;",
}


@pytest.fixture
def stage(tmp_path):
    """A broker in this process with the topic t, and connections of the super user bob and of anne."""
    path = tmp_path / "audit.log"
    with ExitStack() as stack:
        broker = stack.enter_context(Broker(config=OPTIONS | {"kbroker.audit.log": str(path)}))
        broker.call(lambda node: None)
        broker.create_topic("t")
        address = address_of(broker.bootstrap_servers)
        anne, admin = (stack.enter_context(logged_in(address, user)) for user in ("anne", "bob"))
        yield SimpleNamespace(
            broker=broker, address=address, anne=anne, admin=admin, audit=lambda: lines_of(path)
        )


def lines_of(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def errors(response):
    return [code for code in error_codes(response) if code]


def asking_for(*names):
    return MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in names])


# -- ACLs change under open connections


@pytest.mark.parametrize(
    "change", [deleting(), creating(deny("WRITE", "TOPIC", "*"))], ids=["removed", "denied"]
)
def test_a_producer_whose_requests_take_the_pass_is_denied_at_once(stage, change):
    set_acls(stage.admin, allow("WRITE", "TOPIC", "t"))
    for _ in range(2):
        assert [] == errors(stage.anne.ask(produce_request("t", three()), 9))
    assert stage.broker.call(lambda node: any(map(passed, node.connections._open)))

    stage.admin.ask(change, 3)

    for _ in range(2):
        assert [DENIED] == errors(stage.anne.ask(produce_request("t", three()), 9))
    stage.anne.send(produce_request("t", three(), acks=0), 9)
    assert stage.anne.closed()
    assert 6 == len(stored(stage.admin, "t"))


def test_a_denied_network_writes_no_more_and_gets_no_producer_id(stage):
    new_id = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
    set_acls(stage.admin, allow("WRITE", "TOPIC", "t", host="127.0.0.0/8"))
    for request, version in [(new_id, 4), *[(produce_request("t", three()), 9)] * 2]:
        assert [] == errors(stage.anne.ask(request, version))

    stage.admin.ask(creating(deny("WRITE", "TOPIC", "*", host="127.0.0.0/31")), 3)

    assert [DENIED] == errors(stage.anne.ask(produce_request("t", three()), 9))
    assert [ErrorCode.CLUSTER_AUTHORIZATION_FAILED] == errors(stage.anne.ask(new_id, 4))


@pytest.mark.parametrize(("level", "is_allowed"), [(NETWORK_ACLS - 1, False), (NETWORK_ACLS, True)])
def test_an_acl_allows_a_network_only_from_its_feature_level(level, is_allowed):
    deciding = authorizer.Authorizer(Settings.load(OPTIONS), SimpleNamespace(level_in_use=level), Mock())

    deciding.follow([allow("READ", "TOPIC", "t", host="10.0.0.0/8")], [])

    assert is_allowed == bool(deciding.index.operations("User:anne", "10.0.0.1", Resource.TOPIC, "t"))


def test_a_malformed_network_and_an_empty_host_are_refused_as_in_kafka_4_4(stage):
    acls = [deny("READ", "TOPIC", "t", host=host) for host in ("10.0.0.0/33", "", "localhost", "::/0")]

    assert [42, 42, 0, 0] == error_codes(stage.admin.ask(creating(*acls), 3))
    assert set(acls[2:]) == listed(stage.admin)


def test_each_topic_of_a_produce_is_decided_by_itself(stage):
    stage.admin.create("other")
    set_acls(stage.admin, allow("WRITE", "TOPIC", "t"))
    request = produce_request("t", three())
    request.topic_data += produce_request("other", three()).topic_data

    assert [0, DENIED] == error_codes(stage.anne.ask(request, 9))
    assert [3, 0] == [len(stored(stage.admin, name)) for name in ("t", "other")]


@pytest.mark.parametrize("session_epoch", [-1, 0], ids=["without a session", "in a session"])
def test_a_parked_fetch_gets_no_record_after_its_acl_is_removed(stage, session_epoch):
    set_acls(stage.admin, allow("READ", "TOPIC", "t"))
    stage.anne.send(fetch_request("t", max_wait_ms=60_000, session_epoch=session_epoch), 12)
    eventually(lambda: stage.broker.call(lambda node: node.partitions.get("t", 0)._watchers), "the fetch")

    set_acls(stage.admin)
    stage.admin.ask(produce_request("t", three()), 9)

    [told] = stage.anne.receive().responses[0].partitions
    assert (DENIED, 0, -1) == (told.error_code, len(told.records), told.high_watermark)


def test_a_session_that_waits_for_min_bytes_is_denied_when_its_acl_is_removed(stage):
    set_acls(stage.admin, allow("READ", "TOPIC", "t"))
    stage.admin.ask(produce_request("t", three()), 9)
    stage.anne.sock.settimeout(30)
    stage.anne.send(fetch_request("t", min_bytes=10_000, max_wait_ms=60_000, session_epoch=0), 12)
    eventually(lambda: stage.broker.call(lambda node: node.partitions.get("t", 0)._watchers), "the fetch")

    set_acls(stage.admin)

    assert [DENIED] == errors(stage.anne.receive())


def test_a_session_of_a_quiet_partition_is_denied_and_allowed_again(stage):
    set_acls(stage.admin, allow("READ", "TOPIC", "t"))
    session = stage.anne.ask(fetch_request("t", session_epoch=0), 12).session_id

    set_acls(stage.admin)
    denied = stage.anne.ask(FetchRequest(session_id=session, session_epoch=1), 12)
    stage.admin.ask(produce_request("t", three()), 9)
    set_acls(stage.admin, allow("READ", "TOPIC", "t"))
    allowed = stage.anne.ask(FetchRequest(session_id=session, session_epoch=2), 12)

    assert [DENIED] == errors(denied)
    assert allowed.responses[0].partitions[0].records


def test_a_session_serves_only_the_principal_that_opened_it(stage):
    session = stage.admin.ask(fetch_request("t", session_epoch=0), 12).session_id
    going_on = FetchRequest(session_id=session, session_epoch=1)

    assert [ErrorCode.FETCH_SESSION_ID_NOT_FOUND] == errors(stage.anne.ask(going_on, 12))
    stage.anne.ask(FetchRequest(session_id=session, session_epoch=-1), 12)

    with logged_in(stage.address, "bob") as again:
        assert [] == errors(again.ask(going_on, 12))


@pytest.mark.parametrize("version", [1, 7, 10])
def test_the_offset_of_a_denied_topic_is_not_shown(stage, version):
    at = SimpleNamespace(name=acl_probes.NAME, id=stage.admin.create(acl_probes.NAME), ask=stage.admin.ask)
    group_requests.committed(at)
    set_acls(stage.admin, allow("ALL", "GROUP", "*"))

    response = stage.anne.ask(acl_probes.fetching_offsets(version, at), version)

    [told] = (response.topics or response.groups[0].topics)[0].partitions
    assert (DENIED, -1, "") == (told.error_code, told.committed_offset, told.metadata)


def test_repeated_requests_of_a_monitor_follow_each_change_of_acls(stage):
    group_requests.committed(
        SimpleNamespace(name=acl_probes.NAME, id=stage.admin.create(acl_probes.NAME), ask=stage.admin.ask)
    )
    of_t = [offsets.OffsetFetchRequestTopic(name="t", partition_indexes=[0])]

    def seen():
        listed = stage.anne.ask(MetadataRequest(topics=None), 12).topics
        absent = stage.anne.ask(offsets.OffsetFetchRequest(group_id=acl_probes.NAME, topics=of_t), 4)
        return [(topic.name, len(topic.partitions)) for topic in listed], errors(absent)

    set_acls(stage.admin, allow("DESCRIBE", "GROUP", "*"))
    assert ([], [DENIED]) == seen()
    stage.admin.ask(creating(allow("DESCRIBE", "TOPIC", "t")), 3)
    assert ([("t", 1)], []) == seen() == seen()
    stage.admin.ask(creating(deny("DESCRIBE", "TOPIC", "t")), 3)
    assert ([], [DENIED]) == seen()


def test_the_memory_of_allowed_names_is_bounded(stage, monkeypatch):
    monkeypatch.setattr(authorizer, "REMEMBERED_BYTES_MAX", 10_000)
    set_acls(stage.admin, allow("DESCRIBE", "GROUP", "*"))

    assert [] == errors(
        stage.anne.ask(groups.FindCoordinatorRequest(coordinator_keys=[f"{n:1000}" for n in range(95)]), 4)
    )

    assert 0 < stage.broker.call(lambda node: sum(map(len, node.services.authorizer._remembered))) <= 10


def test_the_acls_are_not_searched_again_for_a_producer_s_next_batches(stage, monkeypatch):
    set_acls(stage.admin, allow("WRITE", "TOPIC", "t"))
    request = produce_request("t", three())
    request.topic_data *= 2  # a single batch takes another path
    assert [] == errors(stage.anne.ask(request, 9))
    searches = Mock(wraps=stage.broker.call(lambda node: node.services.authorizer.index.operations))
    monkeypatch.setattr(AclIndex, "operations", searches)

    assert [] == errors(stage.anne.ask(request, 9))

    assert 0 == searches.call_count


def test_acls_hold_after_a_crash(stage):
    set_acls(stage.admin, allow("ALL", "TOPIC", "*"), deny("ALL", "TOPIC", "secret"))

    stage.broker.kill()
    stage.broker.start()

    with logged_in(address_of(stage.broker.bootstrap_servers), "anne") as anne:
        assert [0, DENIED] == [each.error_code for each in anne.ask(asking_for("t", "secret"), 12).topics]


def test_a_quota_of_a_user_throttles_that_user_alone(stage):
    set_acls(stage.admin, allow("WRITE", "TOPIC", "t"))
    entry = quotas.AlterClientQuotasEntryData(
        entity=[quotas.EntityData(entity_type="user", entity_name="anne")],
        ops=[quotas.OpData(key="producer_byte_rate", value=1)],
    )
    stage.admin.ask(quotas.AlterClientQuotasRequest(entries=[entry]), 1)

    assert stage.anne.ask(produce_request("t", three()), 9).throttle_time_ms > 0
    assert 0 == stage.admin.ask(produce_request("t", three()), 9).throttle_time_ms


def test_replacing_offsets_needs_the_rights_of_a_commit_or_of_a_deletion(stage):
    def replace(topic, offset):
        request = ReplaceOffsetsRequest(group_id="g", offsets=[ReplacedOffset(topic=topic, offset=offset)])
        return stage.anne.ask(request, 0).error_code

    assert ErrorCode.GROUP_AUTHORIZATION_FAILED == replace("t", 1)
    set_acls(stage.admin, allow("READ", "GROUP", "g"), allow("READ", "TOPIC", "t"))

    assert (DENIED, ErrorCode.GROUP_AUTHORIZATION_FAILED) == (replace("secret", 1), replace("t", -1))
    assert replace("t", 1) not in (DENIED, ErrorCode.GROUP_AUTHORIZATION_FAILED)


def running_member(stage, *topics):
    """Return the only member of the group g, which holds partition 0 of the topics and has committed 5 in t."""
    held = [consumer_protocol.TopicPartition(topic=name, partitions=[0]) for name in topics]
    assignment = consumer_protocol.write(
        consumer_protocol.ConsumerProtocolAssignment(assigned_partitions=held), 0
    )
    member = raw_groups.join(stage.admin, "g", assignment, topics=raw_groups.subscription(*topics))
    assert 0 == member.commit("t", 5)
    return member


def reset_running(client, action, *never_written):
    request = own.ResetRunningGroupRequest(
        group_id="g",
        action=action,
        reset_id=b"\1" * 16,
        offsets=[own.ResetOffset(topic="t", offset=8, previewed_offset=5)]
        * (action != own.ResetAction.STATUS),
        never_written=[own.ResetTopicPartition(topic=name) for name in never_written],
    )
    return client.ask(request, 0)


def test_resetting_a_running_group_needs_read_on_every_topic_that_it_names_or_changes(stage):
    stage.broker.create_topic("secret")
    running_member(stage, "t", "secret")
    start, status = own.ResetAction.START, own.ResetAction.STATUS
    group, topic = allow("READ", "GROUP", "g"), allow("READ", "TOPIC", "t")

    assert ErrorCode.GROUP_AUTHORIZATION_FAILED == reset_running(stage.anne, start).error_code
    set_acls(stage.admin, group)
    assert DENIED == reset_running(stage.anne, start).error_code
    set_acls(stage.admin, group, topic)
    for never_written in (), ("secret",):
        refused = reset_running(stage.anne, start, *never_written)
        assert (DENIED, False) == (refused.error_code, "secret" in repr(refused))

    set_acls(stage.admin, group, topic, allow("READ", "TOPIC", "secret"))
    assert "revoking" == reset_running(stage.anne, start, "secret").state
    set_acls(stage.admin, group)
    hidden = reset_running(stage.anne, status)
    assert (DENIED, []) == (hidden.error_code, hidden.partitions)


def test_a_reset_of_a_running_group_is_audited_with_the_offset_that_it_replaced(stage):
    def lines():
        found = [line for line in stage.audit() if line.get("api") == "ResetRunningGroup"]
        return [(line["audit"], line["principal"], line["resource"], line["details"]) for line in found]

    member = running_member(stage, "t")
    set_acls(stage.admin, allow("READ", "GROUP", "g"), allow("READ", "TOPIC", "t"))
    for action in own.ResetAction.VALIDATE, own.ResetAction.START, own.ResetAction.START:
        assert 0 == reset_running(stage.anne, action).error_code
    stage.anne.close()

    assert (0, 0) == (member.commit("t", 6), member.leave())

    move = {"topic": "t", "partition": 0, "offset": 8}
    expected = [
        ("changed", "User:anne", "g", move | {"stage": name, "old_offset": old})
        for name, old in (("started", 5), ("written", 6))
    ]
    eventually(lines, equals=expected)


# -- the ACL APIs


def test_filters_choose_by_exact_name_or_by_what_applies(stage):
    exact, prefix, star = (
        allow("READ", "TOPIC", "ab"),
        allow("READ", "TOPIC", "a", prefixed=True),
        deny("READ", "TOPIC", "*"),
    )
    other = allow("READ", "TOPIC", "a", user="*")
    set_acls(stage.admin, exact, prefix, star, other)

    assert {prefix, other} == listed(stage.admin, resource_name_filter="a")
    assert {prefix} == listed(stage.admin, pattern_type_filter=Pattern.PREFIXED)
    assert {other} == listed(stage.admin, principal_filter="User:*")
    [result] = stage.admin.ask(
        deleting(resource_name_filter="ab", pattern_type_filter=MATCH), 3
    ).filter_results
    assert (3, {other}) == (len(result.matching_acls), listed(stage.admin))


def test_invalid_acls_are_refused_one_by_one(stage):
    good = allow("READ", "TOPIC", "t")
    faults = [
        {"resource": ANY},
        {"resource": 4},
        {"pattern": MATCH},
        {"operation": 99},
        {"permission": 0},
        {"name": ""},
        {"principal": "anne"},
    ]

    response = stage.admin.ask(creating(good, *(good._replace(**fault) for fault in faults), good), 3)

    assert [0, *[ErrorCode.INVALID_REQUEST] * len(faults), 0] == error_codes(response)
    assert [ErrorCode.INVALID_REQUEST] == errors(stage.admin.ask(deleting(operation=99), 3))
    assert {good} == listed(stage.admin)


@pytest.mark.slow
def test_a_request_creates_and_deletes_ten_thousand_acls_at_most(stage):
    acls = [allow("READ", "TOPIC", f"t{number}") for number in range(ACLS_PER_REQUEST_MAX + 1)]

    assert {ErrorCode.POLICY_VIOLATION} == set(error_codes(stage.admin.ask(creating(*acls), 3)))
    for some in acls[:1], acls[1:]:
        assert [] == errors(stage.admin.ask(creating(*some), 3))
    assert [ErrorCode.INVALID_REQUEST] == errors(stage.admin.ask(deleting(), 3))
    assert set(acls) == listed(stage.admin)


# -- audit


def test_every_api_that_is_declared_as_audited_lists_its_changes():
    assert {key for key, api in (APIS | OWN_APIS).items() if api.needs.audited} == set(CHANGES)


def test_a_change_that_timed_out_is_audited_with_its_details_and_a_rejected_one_without():
    auditing = Mock()
    access = authorizer.ApiAccess(auditing, Mock(), "DeleteTopics", APIS[20].needs)

    for code in ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.INVALID_CONFIG, DENIED:
        access.changed("TOPIC", "t", code, "details")

    assert [("changed", "details"), ("perhaps changed", "details"), ("not changed", None)] == [
        (call.args[0], call.kwargs.get("details")) for call in auditing.audit.method_calls
    ]
    assert "INVALID_CONFIG" == auditing.audit.record_refusal.call_args.kwargs["error"]


def test_a_repeated_change_is_audited_once_for_each_resource():
    access = authorizer.ApiAccess(Mock(), Mock(), "RestoreRecords", OWN_APIS[27506].needs)

    assert [True, True, False, False] == [access.is_first_change(key) for key in "abab"]


def test_a_denial_is_one_line_and_is_counted_but_a_listing_is_none(stage):
    stage.anne.ask(MetadataRequest(topics=None), 12)
    stage.anne.ask(produce_request("t", three()), 9)

    [line] = stage.audit()
    assert {
        "time": line["time"],
        "audit": "denied",
        "broker": 0,
        "principal": "User:anne",
        "host": "127.0.0.1",
        "listener": "SASL_PLAINTEXT",
        "client_id": "raw",
        "api": "Produce",
        "operation": "WRITE",
        "resource_type": "TOPIC",
        "resource": "t",
        "allowed": False,
    } == line
    assert {("topic",): 1} == stage.broker.call(lambda node: +node.services.authorizer.denials)


def test_changes_and_failed_logins_are_audited_without_secrets(stage):
    secret = PASSWORD.encode()
    new = security.ScramCredentialUpsertion(
        name="carl", mechanism=2, iterations=4096, salt=secret, salted_password=secret
    )
    stage.admin.ask(security.AlterUserScramCredentialsRequest(upsertions=[new]), 0)
    for kind, name in (4, "0"), (2, "t"):
        change = configs.IncrementalAlterableConfig(
            name="listener.name.sasl_plaintext.ssl.key.password", value=PASSWORD
        )
        resource = configs.IncrementalAlterConfigsResource(
            resource_type=kind, resource_name=name, configs=[change]
        )
        for validate_only in True, False:
            stage.admin.ask(
                configs.IncrementalAlterConfigsRequest(resources=[resource], validate_only=validate_only), 1
            )
    stage.admin.ask(asking_for("automatic"), 12)
    stage.admin.ask(creating(allow("READ", "GROUP", "g")), 3)
    with RawClient(stage.address) as client:
        client.ask(security.SaslHandshakeRequest(mechanism="PLAIN"), 1)
        client.ask(security.SaslAuthenticateRequest(auth_bytes=b"\0anne\0" + secret + b"!"), 2)

    assert [
        ("changed", "carl"),
        ("changed", "0"),
        ("not changed", "t"),
        ("changed", "automatic"),
        ("changed", "g"),
        ("login failed", "anne"),
    ] == [(each["audit"], each.get("resource") or each["user"]) for each in stage.audit()]
    assert PASSWORD not in str(stage.audit())


# -- options


def test_an_audit_log_needs_no_authorizer(tmp_path):
    with (
        Broker(config={"kbroker.audit.log": str(tmp_path / "audit")}) as broker,
        RawClient(address_of(broker.bootstrap_servers)) as client,
    ):
        client.create("t")
        assert [ErrorCode.SECURITY_DISABLED] == errors(client.ask(deleting(), 3))

    assert ["changed", "not changed"] == [each["audit"] for each in lines_of(tmp_path / "audit")]


@pytest.mark.parametrize(
    ("name", "value", "cure"),
    [
        ("authorizer.class.name", "com.example.Authorizer", "StandardAuthorizer"),
        ("principal.builder.class", "com.example.Builder", "ssl.principal.mapping.rules"),
        ("super.users", "admin", "User:anne;User:bob"),
        ("super.users", "User:a,User:b", "semicolons"),
        ("kbroker.audit.log", "true", "absolute path"),
        ("kbroker.audit.log", "{folder}/missing/audit", "can write"),
    ],
)
def test_an_option_that_would_not_be_obeyed_stops_the_start(tmp_path, name, value, cure):
    with pytest.raises(StartError, match=cure):
        Broker(config=AUTHORIZER | {name: value.format(folder=tmp_path)}).start()


NEEDS = {NAMES[key][1]: api.needs for key, api in (APIS | OWN_APIS).items()}
MANUAL = ROOT / "docs/authorization.md"
# Only some requests of these APIs need the permission, so the handler checks it and the API table omits it.
CHECKED_BY_HANDLERS = {
    ("Produce", "TRANSACTIONAL_ID", "WRITE"),
    ("InitProducerId", "TRANSACTIONAL_ID", "WRITE"),
    ("ReplaceOffsets", "GROUP", "DELETE"),
    ("DescribeTiers", "CLUSTER", "DESCRIBE"),
}


def apis_in(text):
    return NEEDS.keys() & re.findall(r"\w+", text)


def documented_permissions():
    """Yield (API, resource type, operation) for each permission in the manual's table."""
    rows = re.findall(r"(?m)^\| ([a-z, ]+) \| ([A-Z_]+) \| (.*)", MANUAL.read_text())
    for resources, operation, requests in rows:
        on_all, _, on_cluster = requests.partition("The cluster ACL")
        for resource in resources.upper().split(", "):
            yield from ((api, resource.replace(" ", "_"), operation) for api in apis_in(on_all))
        yield from ((api, "CLUSTER", operation) for api in apis_in(on_cluster))


def test_every_api_declares_exactly_the_permissions_that_the_manual_lists():
    declared = {
        (api, resource.name, operation.name)
        for api, needs in NEEDS.items()
        for resource, operation in [*needs.operations.items(), (Resource.CLUSTER, needs.or_cluster)]
        if operation is not None
    }

    assert set(documented_permissions()) - CHECKED_BY_HANDLERS == declared


def test_only_logins_and_the_apis_that_the_manual_lists_need_no_acl():
    [sentence] = re.findall(r"No ACL is needed for [^.]+", MANUAL.read_text())

    assert apis_in(sentence) | {"SaslHandshake", "SaslAuthenticate"} == {
        api for api, needs in NEEDS.items() if not needs.operations
    }


def test_an_api_that_needs_only_a_cluster_permission_is_checked_before_its_handler_runs():
    on_cluster = {api for api, needs in NEEDS.items() if set(needs.operations) == {Resource.CLUSTER}}

    assert on_cluster == {api for api, needs in NEEDS.items() if needs.whole is Resource.CLUSTER}

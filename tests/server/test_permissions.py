"""Every version of every API needs exactly its permissions, and a denied request changes and reveals nothing.

The requests are in `permissions.py`. All tests share the connection of the user anne, so they also show that no
earlier permission is remembered. tests/compat/test_acl_matrix.py compares such decisions with those of Apache Kafka.
"""

from types import SimpleNamespace

import pytest

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode
from kbroker.protocol.frames import encode_request, encode_response
from kbroker.protocol.messages import APIS as API_NAMES
from kbroker.protocol.messages import configs, metadata, own, topics, transactions
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.records import build_batch, record
from kbroker.protocol.wire import Struct
from kbroker.security.acls import CLUSTER_NAME, Operation
from kbroker.server.authorization import authorizer
from tests.compat import transaction_requests
from tests.compat.transaction_requests import Producer
from tests.server import permissions
from tests.server.permissions import ALL_APIS, CONTENT, ROWS, Names
from tests.support import raw_share
from tests.support.acls import AUTHORIZER, JAAS, allow, deny, logged_in, set_acls
from tests.support.inside import Broker
from tests.support.raw_client import address_of, error_codes, fetch_request, produce_request
from tests.support.routing import find, until_coordinated
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

DENIALS = {
    "TOPIC": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    "GROUP": ErrorCode.GROUP_AUTHORIZATION_FAILED,
    "CLUSTER": ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    "TRANSACTIONAL_ID": ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
FIELDS = {"TOPIC": ("name", "id"), "GROUP": ("group",), "TRANSACTIONAL_ID": ("producer",), "CLUSTER": ()}
EVERYTHING = [allow("ALL", each, CLUSTER_NAME if each == "CLUSTER" else "*") for each in DENIALS]
# These checks need more than a row can express.
TESTED_SEPARATELY = {
    ("DescribeSavedOffsets", "GROUP"),  # tests/cli/trash/test_groups.py
    ("DescribeSavedOffsets", "TOPIC"),
    ("InitProducerId", "TOPIC"),  # below
    ("DescribeRetries", "TOPIC"),  # tests/share/test_retries.py
    ("DescribeDamage", "TOPIC"),  # test_damaged_reads.py
}
OPTIONS = AUTHORIZER | {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": JAAS,
    "super.users": "User:bob",
    "kbroker.audit.log": "off",
    "kbroker.fsync.before.ack": "false",
    "errors.deadletterqueue.topic.name.prefix": "",
    **{
        f"group.{kind}.{limit}session.timeout.ms": 3_000_000
        for kind in ("consumer", "share", "streams")
        for limit in ("", "max.")
    },
    **{f"group.{kind}.assignment.interval.ms": 0 for kind in ("consumer", "share", "streams")},
}
# The names have the length of the secret ones, so that encoded responses can be compared.
ABSENT = Names("absent-topic", b"\1" * 16, "absent-group", Producer("absent-id", 1 << 40, 0))


def succeed(client, request, version):
    response = until_coordinated(lambda: client.ask(request, version))
    assert not any(error_codes(response)), response
    return response


def create(admin, word):
    """Create a topic with records, a group of each kind that uses it, and an open transaction."""
    topic, group, id = f"{word}-topic", f"{word}-group", f"{word}-id"
    topic_id = admin.create(topic, 2)
    succeed(admin, produce_request(topic, build_batch([record(CONTENT.encode())] * 2)), 9)
    find(admin, group)
    find(admin, id, key_type=1)
    given = succeed(admin, InitProducerIdRequest(transactional_id=id, transaction_timeout_ms=900_000), 4)
    at = Names(topic, topic_id, group, Producer(id, given.producer_id, given.producer_epoch))
    succeed(admin, permissions.commit(0, at), 8)
    succeed(admin, transaction_requests.add_partitions(at.producer, topic, 3), 3)
    succeed(admin, transaction_requests.add_offsets(at.producer, group), 3)
    succeed(admin, raw_share.alter_offsets_request(f"{group}-idle", topic, 1), 0)
    options = {"auto_offset_reset": "earliest"} | raw_share.letters_to(f"{topic}-letters")
    succeed(admin, raw_share.configure_request(f"{group}-sharers", **options), 1)
    for join in permissions.join_consumers, permissions.join_sharers:
        eventually(
            lambda join=join: succeed(admin, join(1, at), 1).assignment,
            such_that=lambda assignment: assignment and assignment.topic_partitions,
        )
    succeed(admin, permissions.join_streamers(1, at), 1)
    return at


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    """A broker with secret resources, which no test changes, and with open ones for the requests that are allowed."""
    bucket = {"kbroker.bucket.url": tmp_path_factory.mktemp("bucket").as_uri()}
    with Broker(OPTIONS | bucket) as broker:
        address = address_of(broker.bootstrap_servers)
        with logged_in(address, "bob") as admin, logged_in(address, "anne") as anne:
            secret = create(admin, "secret")
            admin.create("secret-topic-tiered", remote_storage_enable="true")
            admin.create("secret-topic-unsaved", remote_log_copy_disable="true")
            yield SimpleNamespace(
                broker=broker, admin=admin, anne=anne, secret=secret, open=create(admin, "public")
            )


def state_of(stage):
    """Return what an administrator sees of the secret resources."""
    at, ask = stage.secret, stage.admin.ask
    resources = [
        configs.DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None)
        for kind, name in ((ResourceType.TOPIC, at.name), (ResourceType.GROUP, at.group))
    ]
    [log] = ask(fetch_request(at.name), 12).responses[0].partitions
    describing = transactions.DescribeTransactionsRequest(transactional_ids=[at.producer.transactional_id])
    [transaction] = ask(describing, 0).transaction_states
    transaction.topics = [each for each in transaction.topics if each.topic != stage.open.name]
    listed = ask(metadata.MetadataRequest(topics=None), 12).topics
    return [
        [each for each in listed if each.name.startswith(("secret", "absent"))],
        (log.log_start_offset, log.high_watermark),
        ask(configs.DescribeConfigsRequest(resources=resources), 4),
        ask(permissions.fetch_offsets(9, at), 9),
        ask(raw_share.describe_offsets_request(f"{at.group}-idle", at.name), 1),
        transaction,
    ]


def name_of(row):
    return f"{API_NAMES[row.key][1]} {row.label}".strip()


def rights_of(row):
    return [tuple(each.split()) for each in row.rights.split(", ")]


def versions_of(row):
    first, last = ALL_APIS[row.key].served
    return [version for version in range(first, last + 1) if version in row.versions]


def acl(make, right, at):
    operation, resource = right
    names = {"TOPIC": at.name, "GROUP": at.group, "TRANSACTIONAL_ID": at.producer.transactional_id}
    return make(operation, resource, names.get(resource, CLUSTER_NAME), prefixed=resource in names)


def all_but(row, right, *places):
    """Return ACLs that allow everything except one right, and except the cluster operation that would replace it."""
    rights = [right]
    if row.or_cluster and right[1] == rights_of(row)[-1][1]:
        rights.append((row.or_cluster, "CLUSTER"))
    return [*EVERYTHING, *(acl(deny, each, at) for each in rights for at in places)]


def replacing(resource, at, other):
    """Return the names of `at`, but with the topic, the group or the transactional id of `other`."""
    return at._replace(**{field: getattr(other, field) for field in FIELDS[resource]})


def exchange(stage, row, version, *places):
    """Send a row's request, which names the resources of all `places`. Return its denials, and both messages as bytes."""
    if row.before is not None:
        stage.anne.ask(row.before(version, places[0]), version)
    request = merged([row.build(version, at) for at in places])
    response = stage.anne.ask(request, version)
    denials = set(error_codes(response)) & set(DENIALS.values())
    if row.key == 35 and version < 3 and not response.results:  # these versions have no error code
        denials = {DENIALS["CLUSTER"]}
    encoded = encode_response(response, version, 0)
    return SimpleNamespace(
        denials=denials,
        sent=b"".join(encode_request(request, version, 0, None)),
        received=encoded if isinstance(encoded, bytes | bytearray) else b"".join(encoded),
    )


def merged(values):
    """Combine messages by joining the innermost lists in which they differ. Return None if there is no such list."""
    first = values[0]
    if all(each == first for each in values):
        return first
    if isinstance(first, list):
        inner = merged([each[0] for each in values]) if len(first) == 1 else None
        return [item for each in values for item in each] if inner is None else [inner]
    if not isinstance(first, Struct):
        return None
    fields = {name: merged([getattr(each, name) for each in values]) for name in first.__slots__}
    is_merged = all(value is not None or getattr(first, name) is None for name, value in fields.items())
    return type(first)(**fields) if is_merged else None


def is_filter(row, right):
    return row.lists is not None and right == rights_of(row)[-1]


def with_each_right(is_wanted):
    return pytest.mark.parametrize(
        ("row", "right"),
        [
            pytest.param(row, right, id=f"{name_of(row)} without {' '.join(right)}")
            for row in ROWS
            for right in rights_of(row)
            if is_wanted(row, right)
        ],
    )


def test_every_permission_of_every_api_has_a_row():
    declared = {
        (API_NAMES[key][1], resource.name)
        for key, api in ALL_APIS.items()
        for resource in api.needs.operations
    }
    tested = {(API_NAMES[row.key][1], resource) for row in ROWS for _, resource in rights_of(row)}

    assert TESTED_SEPARATELY == declared - tested, "add a row to permissions.py"


@pytest.mark.parametrize("row", ROWS, ids=name_of)
def test_a_request_needs_no_other_permission(stage, row):
    at = stage.secret if row.lists else stage.open
    *others, last = rights_of(row)
    for right in [last, (row.or_cluster, "CLUSTER")] if row.or_cluster else [last]:
        set_acls(stage.admin, *(acl(allow, each, at) for each in (*others, right)))
        for version in versions_of(row):
            if row.key == 20:
                at = at._replace(name=(name := f"{stage.open.name}-deleted"), id=stage.admin.create(name))

            response = exchange(stage, row, version, at)

            assert set() == response.denials, version
            assert row.lists is None or row.lists(at).encode() in response.received, version


@with_each_right(lambda row, right: not is_filter(row, right))
def test_a_request_without_one_permission_is_denied_and_neither_changes_nor_reveals_anything(
    stage, row, right
):
    at, resource = stage.secret, right[1]
    set_acls(stage.admin, *all_but(row, right, at, ABSENT))
    # What another user or another API was allowed must not count.
    before = state_of(stage)
    stage.anne.ask(permissions.fetch_offsets(9, at), 9)
    counted = denials_counted(stage, resource)

    for version in versions_of(row):
        response = exchange(stage, row, version, at)

        assert {DENIALS[resource]} == response.denials, version
        assert CONTENT.encode() not in response.received, version
        if right != ("DELETE", "TOPIC"):  # the user may still describe the topic
            check_reveals_nothing(stage, row, version, resource, response)
    assert before == state_of(stage)
    assert counted < denials_counted(stage, resource)


def denials_counted(stage, resource):
    return stage.broker.call(lambda node: node.services.authorizer.denials[(resource.lower(),)])


def check_reveals_nothing(stage, row, version, resource, response):
    at = stage.secret
    assert all(each in response.sent for each in (at.name.encode(), at.id) if each in response.received), (
        version
    )
    if resource == "TOPIC" and at.name.encode() not in response.sent:
        return  # an id cannot be guessed, so Kafka tells whether its topic exists
    other = exchange(stage, row, version, replacing(resource, at, ABSENT))
    assert other.received.replace(b"absent", b"secret") == response.received, version


@with_each_right(is_filter)
def test_a_listing_omits_what_the_user_may_not_describe(stage, row, right):
    set_acls(stage.admin, *all_but(row, right, stage.secret))
    counted = denials_counted(stage, right[1])

    for version in versions_of(row):
        response = exchange(stage, row, version, stage.secret)

        assert (set(), False) == (response.denials, row.lists(stage.secret).encode() in response.received), (
            version
        )
    assert counted == denials_counted(stage, right[1])


@with_each_right(
    lambda row, right: not row.lists and len({each for _, each in rights_of(row)} - {"CLUSTER"}) > 1
)
def test_a_permission_does_not_extend_to_another_type_of_resource_with_the_same_name(stage, row, right):
    name = stage.open.name
    at = stage.open._replace(group=name, producer=Producer(name, 1 << 40, 0))
    version = versions_of(row)[0]
    succeed(stage.admin, permissions.commit(0, at), 8)
    set_acls(stage.admin, *all_but(row, right, at))
    if row.key in (69, 77, 89):  # these name only a group, which needs a member
        at = at._replace(group=stage.open.group) if right[1] == "TOPIC" else at

    assert [{DENIALS[right[1]]}] * 2 == [exchange(stage, row, version, at).denials for _ in range(2)]


@pytest.mark.parametrize("denied", ["GROUP", "TOPIC"])
def test_a_remembered_permission_does_not_extend_to_another_type_of_resource_with_the_same_name(
    stage, denied
):
    name = f"both-{denied}"
    at = stage.open._replace(name=name, id=stage.admin.create(name), group=name)
    allowed = replacing(denied, at, stage.open._replace(group="unused"))
    succeed(stage.admin, permissions.commit(0, at), 8)
    set_acls(stage.admin, *EVERYTHING, deny("READ", denied, name))
    succeed(stage.anne, permissions.commit(0, allowed), 8)

    assert DENIALS[denied] in error_codes(stage.anne.ask(permissions.commit(1, at), 8))


def takes_several(row, right):
    at = Names("t", bytes(16), "g", Producer("x", 0, 0))
    one, other = (row.build(versions_of(row)[-1], each) for each in (at, replacing(right[1], at, ABSENT)))
    return not is_filter(row, right) and one != other and merged([one, other]) is not None


@with_each_right(takes_several)
@pytest.mark.parametrize("order", ["denied first", "denied last"])
def test_each_resource_of_a_request_is_checked(stage, row, right, order):
    at, before, resource = stage.secret, state_of(stage), right[1]
    set_acls(stage.admin, *all_but(row, right, at))

    for version in versions_of(row):
        beside = replacing(resource, at, stage.open)
        if row.key == 20:
            beside = at._replace(name=(name := f"public-{version}"), id=stage.admin.create(name))
        places = [at, beside] if order == "denied first" else [beside, at]
        if merged([row.build(version, each) for each in places]) is not None:
            assert {DENIALS[resource]} == exchange(stage, row, version, *places).denials, version
    assert before == state_of(stage)


@pytest.mark.parametrize(
    ("acls", "is_allowed"),
    [
        ([allow("WRITE", "TOPIC", "any")], True),
        ([allow("WRITE", "TOPIC", "any", user="*", prefixed=True)], True),
        ([allow("IDEMPOTENT_WRITE", "CLUSTER")], True),
        ([allow("WRITE", "TOPIC", "any", user="carl")], False),
        ([allow("WRITE", "TOPIC", "any", host="127.0.0.9")], False),
        ([allow("WRITE", "TOPIC", "any"), deny("WRITE", "TOPIC", "a", prefixed=True)], False),
        ([*EVERYTHING, deny("WRITE", "TOPIC", "*"), deny("IDEMPOTENT_WRITE", "CLUSTER")], False),
    ],
)
def test_a_producer_id_needs_write_on_some_topic_or_idempotent_write(stage, acls, is_allowed):
    set_acls(stage.admin, *acls)

    code = stage.anne.ask(InitProducerIdRequest(transactional_id=None), 4).error_code

    assert is_allowed == (code != DENIALS["CLUSTER"])


def test_a_denied_deletion_by_id_does_not_reveal_the_name_of_the_topic(stage):
    [row] = [row for row in ROWS if name_of(row) == "DeleteTopics by id"]
    set_acls(stage.admin, *all_but(row, ("ALL", "TOPIC"), stage.secret))

    response = exchange(stage, row, 6, stage.secret)

    assert ({DENIALS["TOPIC"]}, False) == (response.denials, b"secret" in response.received)


def test_the_response_to_a_creation_has_the_configs_only_with_describe_configs(stage):
    def configs_of(name, *acls):
        set_acls(stage.admin, *acls)
        new = topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1)
        request = topics.CreateTopicsRequest(topics=[new], validate_only=True)
        return stage.anne.ask(request, 7).topics[0].configs

    assert configs_of("new", *(allow(each, "TOPIC", "new") for each in ("CREATE", "DESCRIBE_CONFIGS")))
    assert not configs_of("new", *EVERYTHING, deny("DESCRIBE_CONFIGS", "TOPIC", "new"))


@pytest.mark.parametrize(
    ("name", "acls", "is_created"),
    [
        ("auto-1", [allow(each, "TOPIC", "auto-1") for each in ("CREATE", "DESCRIBE")], True),
        ("auto-2", [allow("CREATE", "CLUSTER"), allow("DESCRIBE", "TOPIC", "auto-2")], True),
        ("auto-3", [*EVERYTHING, deny("CREATE", "TOPIC", "auto-3"), deny("CREATE", "CLUSTER")], False),
    ],
)
def test_metadata_creates_a_topic_only_with_create(stage, name, acls, is_created):
    set_acls(stage.admin, *acls)

    stage.anne.ask(metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=name)]), 12)

    assert is_created == (name in stage.broker.topics())


@pytest.mark.parametrize("key", [3, 15, 69, 75, 77, 89], ids=lambda key: API_NAMES[key][1])
def test_a_response_reports_the_operations_of_this_user_on_this_resource(stage, key):
    row, at = next(row for row in ROWS if row.key == key), stage.secret
    set_acls(stage.admin, acl(allow, ("WRITE", "TOPIC"), at), acl(allow, ("DELETE", "GROUP"), at))
    request = row.build(version := versions_of(row)[-1], at)
    for flag in {"include_authorized_operations", "include_topic_authorized_operations"} & {
        *request.__slots__
    }:
        setattr(request, flag, True)

    response = stage.anne.ask(request, version)

    if key in (3, 75):
        assert (
            1 << Operation.WRITE | 1 << Operation.DESCRIBE == response.topics[0].topic_authorized_operations
        )
    else:
        assert 1 << Operation.DELETE | 1 << Operation.DESCRIBE == response.groups[0].authorized_operations


def test_the_reason_why_a_tiered_partition_keeps_its_records_needs_describe_on_the_cluster(
    stage, monkeypatch
):
    def is_shown(*acls):
        set_acls(stage.admin, *acls)
        [topic] = stage.anne.ask(own.DescribeTiersRequest(topics=["secret-topic-tiered"]), 0).topics
        return topic.partitions[0].hold == CONTENT

    monkeypatch.setattr("kbroker.tiering.tier.PartitionTier.hold", CONTENT)

    assert is_shown(allow("DESCRIBE", "TOPIC", "*"), allow("DESCRIBE", "CLUSTER"))
    assert not is_shown(*EVERYTHING, deny("DESCRIBE", "CLUSTER"))


def test_a_share_session_serves_only_the_user_who_opened_it(stage):
    [row], at = [row for row in ROWS if row.key == 79], stage.open._replace(group="shared")
    set_acls(stage.admin, *EVERYTHING)
    stage.admin.ask(row.before(2, at), 2)

    assert ErrorCode.SHARE_SESSION_NOT_FOUND == stage.anne.ask(row.build(2, at), 2).error_code
    assert ErrorCode.NONE == stage.admin.ask(row.build(2, at), 2).error_code


def test_a_permission_ends_with_its_acl_even_after_the_cache_was_full(stage, monkeypatch):
    monkeypatch.setattr(authorizer, "REMEMBERED_BYTES_MAX", 0)
    rows = [next(row for row in ROWS if row.key == key) for key in (1, 12, 2)]
    set_acls(stage.admin, *EVERYTHING)
    assert not any(exchange(stage, row, 4, stage.open).denials for row in rows)

    set_acls(stage.admin)

    assert all(exchange(stage, row, 4, stage.open).denials for row in rows)


@pytest.mark.parametrize(
    "row",
    [row for row in ROWS if ALL_APIS[row.key].needs.audited and "CLUSTER" not in row.rights],
    ids=name_of,
)
def test_a_change_is_audited_with_its_user_and_its_resource(stage, monkeypatch, row):
    name, lines = f"audited-{ROWS.index(row)}", []
    at = stage.open._replace(name=name, id=stage.admin.create(name), group=f"{name}-group")
    succeed(stage.admin, permissions.commit(0, at), 8)
    succeed(stage.admin, raw_share.alter_offsets_request(f"{at.group}-idle", name, 0), 0)
    set_acls(stage.admin, *EVERYTHING)
    audit = stage.broker.call(lambda node: node.services.authorizer.audit)
    monkeypatch.setattr(
        audit, "record", lambda event, caller, **fields: lines.append((event, caller, fields))
    )

    exchange(stage, row, versions_of(row)[-1], at)

    [(event, caller, fields)], resource = lines, rights_of(row)[0][1]
    assert ("changed", "User:anne", resource) == (event, caller.principal, fields["resource_type"])
    assert fields["resource"].startswith(at.group if resource == "GROUP" else name)

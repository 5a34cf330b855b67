"""Principals x operations x resources x APIs: the broker against a naive twin that reads the table of APIs.

With `--peer=kafka` the same requests hold the table and the twin against Kafka's StandardAuthorizer.
tests/server/test_authorization.py compares the permissions in the table with those in the manual.
"""

import random
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import cluster, groups, metadata, offsets, producers, topics, transactions
from kbroker.security.acls import CLUSTER_NAME, Resource
from kbroker.security.acls import Operation as Op
from kbroker.server.apis import APIS, CLUSTER, GROUP, TOPIC, TRANSACTIONAL_ID
from tests.compat import group_requests, transaction_requests
from tests.compat.acl_probes import (
    MISSING,
    NAME,
    STRANGER,
    joining_consumers,
    joining_sharers,
    joining_streamers,
    probes,
    resetting_idle_sharers,
)
from tests.support.acls import allow, deny, logged_in, random_acl, set_acls, twin_allows
from tests.support.raw_client import RawClient, address_of, error_codes
from tests.support.waiting import eventually

DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
DENIAL_CODES = {TOPIC: 29, GROUP: 30, CLUSTER: 31, TRANSACTIONAL_ID: 53}
# The operations that Kafka supports on each resource type, as bit fields (KIP-430).
OPERATIONS_OF = {
    resource: sum(1 << Op[name] for name in names.split())
    for resource, names in {
        TOPIC: "READ WRITE CREATE DELETE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS",
        GROUP: "READ DELETE DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS",
        CLUSTER: "CREATE ALTER DESCRIBE CLUSTER_ACTION DESCRIBE_CONFIGS ALTER_CONFIGS IDEMPOTENT_WRITE",
        TRANSACTIONAL_ID: "WRITE DESCRIBE TWO_PHASE_COMMIT",
    }.items()
}
NAMED = {resource.name: CLUSTER_NAME if resource is CLUSTER else "*" for resource in DENIAL_CODES}
ALL = [allow("ALL", *each) for each in NAMED.items()]
PATTERNS = ["*", "s", "shop.", NAME, MISSING, "other"]
CHECKED_BEFORE = {"TOPIC": (TRANSACTIONAL_ID, GROUP), "GROUP": (TRANSACTIONAL_ID,)}
# Logins come before ACLs. The others do not fit the rule of `expected_denials`, and have checks of their own here.
WITHOUT_PROBES = {17, 36} | {16, 20, 22, 65, 66}


def cases():
    for resource, name in NAMED.items():
        others = [acl for acl in ALL if acl.resource in CHECKED_BEFORE.get(resource, ())]
        for operation in Op:
            if (
                resource == "CLUSTER"
                or operation is Op.ALL
                or OPERATIONS_OF[Resource[resource]] >> operation & 1
            ):
                yield f"only-{operation.name}-{resource}", [allow(operation.name, resource, name), *others]
                yield f"all-but-{operation.name}-{resource}", [deny(operation.name, resource, name), *ALL]
    for seed in range(30):
        chance = random.Random(seed)
        yield f"random-{seed}", [random_acl(chance, PATTERNS) for _ in range(5 + 2 * seed)]


CASES = dict(cases())


@pytest.fixture(scope="module")
def world(acl_peer):
    """A topic, a group with an offset in it, an open transaction, and connections that outlive all changes of ACLs."""
    sasl = address_of(acl_peer.sasl.servers)
    with (
        RawClient(address_of(acl_peer.plain.servers)) as admin,
        logged_in(sasl, "anne") as anne,
        logged_in(sasl, "bob") as bob,
    ):
        topic_id = admin.create(NAME, 2)
        at = SimpleNamespace(name=NAME, id=topic_id, ask=admin.ask)
        group_requests.committed(at)
        eventually(lambda: any(error_codes(admin.ask(resetting_idle_sharers(), 0))), equals=False)
        transactional_id = transaction_requests.begun(at).transactional_id
        yield SimpleNamespace(
            admin=admin,
            users={"anne": anne, "bob": bob},
            topic_id=topic_id,
            transactional_id=transactional_id,
        )


def expected_denials(may, needs, names):
    if needs.or_cluster and may(needs.or_cluster, CLUSTER, CLUSTER_NAME):
        return set()
    denied = [
        resource for resource, name in names.items() if not may(needs.operations[resource], resource, name)
    ]
    return {DENIAL_CODES[resource] for resource in denied[:1]}


def has_partitions(joined):
    return bool(joined.assignment and joined.assignment.topic_partitions)


def differences(world, client, may, choose_versions):
    eventually(
        lambda: has_partitions(world.admin.ask(joining_consumers(), 1)), equals=True
    )  # its session may have ended
    eventually(lambda: has_partitions(world.admin.ask(joining_sharers(), 1)), equals=True)
    eventually(lambda: world.admin.ask(joining_streamers(), 1).error_code, equals=0)
    for key, api in APIS.items():
        for version in choose_versions(range(api.served[0], api.served[1] + 1)):
            for request, names in probes(key, version, world.topic_id):
                response = client.ask(request, version)
                found = set(error_codes(response)) & set(DENIAL_CODES.values())
                if key == 35 and version < 3 and not response.results:  # these versions have no error code
                    found = {DENIAL_CODES[CLUSTER]}
                if found != expected_denials(may, api.needs, names):
                    yield f"{NAMES[key][1]} v{version}: {found} for {request}"


def test_every_api_has_a_probe_for_each_type_of_resource_that_it_declares():
    for key in APIS.keys() - WITHOUT_PROBES:
        found = [each for version in APIS[key].served for each in probes(key, version, bytes(16))]
        assert found, NAMES[key]
        assert set(APIS[key].needs.operations) == {resource for each in found for resource in each.names}


@pytest.mark.parametrize(
    "acls",
    [[], [allow("ALL", "GROUP", "*")], [allow("ALL", "TRANSACTIONAL_ID", "*")], ALL],
    ids=["none", "groups", "transactional ids", "all"],
)
def test_every_version_of_every_api_is_checked(world, acls):
    set_acls(world.admin, *acls)

    assert [] == list(differences(world, world.users["anne"], partial(twin_allows, acls, "anne"), list))


def test_no_acl_restricts_a_super_user(world):
    set_acls(world.admin, *(deny("ALL", *each, user="*") for each in NAMED.items()))

    assert [] == list(differences(world, world.admin, lambda *_: True, lambda versions: versions[-1:]))


@pytest.mark.parametrize("case", CASES)
def test_the_broker_decides_as_the_twin_does(world, case):
    set_acls(world.admin, *CASES[case])

    for user in ("anne", "bob") if case.startswith("random") else ("anne",):
        client, may = world.users[user], partial(twin_allows, CASES[case], user)
        assert [] == list(differences(world, client, may, partial(random.Random(case).sample, k=1)))
        check_listings(client, may)
        check_authorized_operations(client, may)
        check_producer_id(client, may)
        check_transactional_writes(client, may)
        check_transaction_listings(client, may, world.transactional_id)


def check_listings(client, may):
    sees_topic, sees_group = may(Op.DESCRIBE, TOPIC, NAME), may(Op.DESCRIBE, GROUP, NAME)
    for request, version in (
        (metadata.MetadataRequest(topics=None), 12),
        (metadata.DescribeTopicPartitionsRequest(), 0),
    ):
        assert sees_topic == (NAME in [each.name for each in client.ask(request, version).topics])
    listed = [each.group_id for each in client.ask(groups.ListGroupsRequest(), 5).groups]
    assert (sees_group or may(Op.DESCRIBE, CLUSTER, CLUSTER_NAME)) == (NAME in listed)
    one = client.ask(offsets.OffsetFetchRequest(group_id=NAME, topics=None), 7)
    [many] = client.ask(
        offsets.OffsetFetchRequest(groups=[offsets.OffsetFetchRequestGroup(group_id=NAME, topics=None)]), 9
    ).groups
    assert (sees_group and sees_topic) == bool(one.topics) == bool(many.topics)


def check_authorized_operations(client, may):
    def expected(resource, name, unseen=-(2**31)):
        operations = sum(1 << each for each in Op if may(each, resource, name)) & OPERATIONS_OF[resource]
        return operations if may(Op.DESCRIBE, resource, name) else unseen

    told = client.ask(
        metadata.MetadataRequest(
            topics=[metadata.MetadataRequestTopic(name=NAME)],
            include_topic_authorized_operations=True,
            include_cluster_authorized_operations=True,
        ),
        10,
    )
    paged = client.ask(metadata.DescribeTopicPartitionsRequest(topics=[metadata.TopicRequest(name=NAME)]), 0)
    assert {expected(TOPIC, NAME)} == {each.topics[0].topic_authorized_operations for each in (told, paged)}
    whole = client.ask(cluster.DescribeClusterRequest(include_cluster_authorized_operations=True), 1)
    assert {expected(CLUSTER, CLUSTER_NAME, 0)} == {
        each.cluster_authorized_operations for each in (told, whole)
    }
    [group] = client.ask(
        groups.DescribeGroupsRequest(groups=[NAME], include_authorized_operations=True), 5
    ).groups
    assert expected(GROUP, NAME) == group.authorized_operations


def check_producer_id(client, may):
    writes = any(may(Op.WRITE, TOPIC, name + end) for name in ["x", *PATTERNS] for end in ("", "x"))
    code = client.ask(producers.InitProducerIdRequest(transactional_id=None), 4).error_code
    assert (writes or may(Op.IDEMPOTENT_WRITE, CLUSTER, CLUSTER_NAME)) == (code != DENIAL_CODES[CLUSTER])


def check_transactional_writes(client: RawClient, may: Callable[..., bool]) -> None:
    """Neither request has an effect: the time-out is invalid, and the producer unknown."""
    of_id = None if may(Op.WRITE, TRANSACTIONAL_ID, NAME) else DENIAL_CODES[TRANSACTIONAL_ID]
    of_topic = None if may(Op.WRITE, TOPIC, NAME) else DENIED
    initialising = producers.InitProducerIdRequest(transactional_id=NAME, transaction_timeout_ms=0)

    assert (of_id or ErrorCode.INVALID_TRANSACTION_TIMEOUT) == client.ask(initialising, 4).error_code
    for version in (9, 12):
        codes = error_codes(client.ask(transaction_requests.produce(STRANGER, NAME), version))
        assert [of_id or of_topic or ErrorCode.INVALID_PRODUCER_ID_MAPPING] == codes


def check_transaction_listings(client: RawClient, may: Callable[..., bool], transactional_id: str) -> None:
    sees_id = may(Op.DESCRIBE, TRANSACTIONAL_ID, transactional_id)
    listed = client.ask(transactions.ListTransactionsRequest(), 2).transaction_states
    asked = transactions.DescribeTransactionsRequest(transactional_ids=[transactional_id])
    [described] = client.ask(asked, 0).transaction_states

    assert sees_id == (transactional_id in [each.transactional_id for each in listed])
    assert (sees_id and may(Op.DESCRIBE, TOPIC, NAME)) == (NAME in [each.topic for each in described.topics])


@pytest.mark.parametrize(
    ("acls", "of_existing", "of_missing"),
    [
        ([], DENIED, DENIED),
        ([allow("DESCRIBE", "TOPIC", "*")], DENIED, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ([allow("DELETE", "TOPIC", "*")], 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ([allow("DELETE", "CLUSTER")], 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
@pytest.mark.parametrize("by_id", [False, True])
def test_deleting_tells_only_those_who_may_describe_whether_a_topic_exists(
    world, topic, acls, of_existing, of_missing, by_id
):
    def deleted(**named):
        request = topics.DeleteTopicsRequest(topics=[topics.DeleteTopicState(**named)], timeout_ms=60_000)
        return world.users["anne"].ask(request, 6).responses[0]

    topic_id = world.admin.create(topic)
    set_acls(world.admin, *acls)

    result = deleted(topic_id=topic_id) if by_id else deleted(name=topic)

    assert (of_existing, of_missing) == (result.error_code, deleted(name=MISSING).error_code)
    if not acls:
        assert (result.name is None) if by_id else (bytes(16) == result.topic_id)


@pytest.mark.parametrize(
    ("acls", "created"),
    [
        ([allow("CREATE", "TOPIC", "*")], False),
        ([allow("WRITE", "TOPIC", "*")], False),
        ([allow("WRITE", "TOPIC", "*"), allow("CREATE", "TOPIC", "*")], True),
        ([allow("WRITE", "TOPIC", "*"), allow("CREATE", "CLUSTER")], True),
    ],
)
def test_automatic_creation_needs_describe_and_create(world, topic, acls, created):
    set_acls(world.admin, *acls)
    request = metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=topic)])

    assert created == (DENIED != world.users["anne"].ask(request, 12).topics[0].error_code)
    if not created:
        world.admin.create(topic)  # fails if it exists


def test_the_configs_of_a_new_topic_need_describe_configs(world, topic):
    set_acls(world.admin, allow("CREATE", "TOPIC", "*"))
    new = topics.CreatableTopic(name=topic, num_partitions=1, replication_factor=1)

    [result] = world.users["anne"].ask(topics.CreateTopicsRequest(topics=[new]), 7).topics

    assert (0, DENIED, [], -1) == (
        result.error_code,
        result.topic_config_error_code,
        result.configs,
        result.num_partitions,
    )

"""Where a request is sent, and which of its items are sent again. `cli/test_retries.py` checks each command."""

import re
from pathlib import Path
from uuid import UUID

import pytest

import kbroker
from kbroker.client import cluster as cluster_module
from kbroker.client.admin import groups, maintenance, quotas, replicas, share_offsets, topic_changes
from kbroker.client.admin import topics_and_configs as topics
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import Disconnected, OutcomeUnknown, Silent, TlsRefused, Unreachable
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.routing import ANY_BROKER, Destination, To, destination_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs, own
from kbroker.protocol.messages.cluster import DescribeLogDirsRequest
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.offsets import OffsetFetchRequest, OffsetFetchRequestGroup
from kbroker.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.share_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
)
from kbroker.protocol.records import build_batch, record
from kbroker.testing import Broker, ExternalBroker, FaultyBroker
from kbroker.testing import Cluster as Brokers
from tests.support.raw_client import address_of

UNKNOWN_TOPIC = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


class Client(Cluster):
    """Counts the pauses between attempts, and calls `on_pause` at each."""

    def __init__(self, broker, **options):
        super().__init__([Address(*address_of(broker.bootstrap_servers))], **options)
        self.pauses, self.on_pause = 0, lambda: None

    def forget(self):
        self.pauses += 1
        self.on_pause()
        super().forget()


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(cluster_module, "PAUSE_SECONDS", 0.001)
    with FaultyBroker() as running:
        for name in "ab":
            running.create_topic(name, 2)
        yield running


@pytest.fixture
async def client(broker):
    async with Client(broker) as cluster:
        await cluster.metadata([])
        yield cluster


def kinds(errors):
    return {name: error and (type(error), error.code) for name, error in errors.items()}


def configs_of(kind, name):
    return [configs.DescribeConfigsResource(resource_type=kind, resource_name=name)]


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        (configs.DescribeConfigsRequest(resources=configs_of(topics.TOPIC, "7")), (To.ANY, None)),
        (configs.DescribeConfigsRequest(resources=configs_of(topics.BROKER, "")), (To.ANY, None)),
        (configs.DescribeConfigsRequest(resources=configs_of(topics.BROKER, "7")), (To.BROKER, 7)),
        (
            configs.IncrementalAlterConfigsRequest(resources=configs_of(topics.BROKER, "")),
            (To.CONTROLLER, None),
        ),
        (configs.IncrementalAlterConfigsRequest(resources=configs_of(topics.BROKER, "0")), (To.BROKER, 0)),
        (InitProducerIdRequest(transactional_id=None), (To.ANY, None)),
        (InitProducerIdRequest(transactional_id="x"), (To.TRANSACTION_COORDINATOR, "x")),
        (OffsetFetchRequest(group_id="g"), (To.GROUP_COORDINATOR, "g")),
        (OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g")]), (To.GROUP_COORDINATOR, "g")),
        (own.RestoreRecordsRequest(topic="t", partition=0), (To.LEADER, ("t", 0))),
        (own.RestoreRecordsRequest(topic="t", partition=-1), (To.ANY, None)),
        (own.RestoreRecordsRequest(topic="t", partition=-1, leader_epoch_min=3), (To.CONTROLLER, None)),
    ],
)
def test_the_destination_depends_on_the_request_unless_the_caller_chooses_a_broker(asked, expected):
    assert expected == destination_of(asked, None)
    assert Destination(To.BROKER, 0) == destination_of(asked, 0)
    assert Destination(To.ANY) == destination_of(asked, ANY_BROKER)


def test_only_the_modules_with_their_own_recovery_send_on_a_connection():
    root = Path(kbroker.__file__).parent
    sending = {
        str(path.relative_to(root).with_suffix(""))
        for folder in ("cli", "client", "console", "mirror", "provisioning", "registry")
        for path in (root / folder).rglob("*.py")
        if re.search(r"await .*\.ask\(", path.read_text())
    }

    assert {
        *("client/cluster", "client/sending"),
        # Producers and consumers keep sequence numbers, positions and memberships across their attempts.
        *("client/producing/batch_sender", "client/producing/transactional_producer"),
        *("client/consuming/fetching", "client/consuming/membership"),
        *("client/producing/topic_writer", "mirror/side", "registry/topic"),
        # These ask the broker that has just answered a Fetch.
        *("client/consuming/damage", "client/admin/tiers"),
        # These use a connection that is not shared.
        *("client/admin/controller_search", "client/monitoring/connected_clients", "registry/access"),
    } == sending


# -- Several items


async def test_only_the_refused_topic_of_a_deletion_is_sent_again(broker, client):
    broker.error("DeleteTopics", "NOT_CONTROLLER", topic="b")

    assert {"a": None, "b": None} == await topic_changes.delete_topics(client, ["a", "b"])
    assert [] == broker.topics()


async def test_a_lost_response_leaves_only_the_outcome_of_its_own_topics_unknown(broker, client):
    broker.error("DeleteTopics", "NOT_CONTROLLER", topic="b")
    client.on_pause = lambda: broker.lose_response("DeleteTopics")

    errors = await topic_changes.delete_topics(client, ["a", "b"])

    assert {"a": None, "b": (OutcomeUnknown, ErrorCode.NETWORK_EXCEPTION)} == kinds(errors)


async def test_a_deleted_topic_is_reported_although_the_broker_is_gone_for_the_next_attempt(broker):
    async with Client(broker, retry_seconds=0.2) as client:
        broker.error("DeleteTopics", "NOT_CONTROLLER", topic="b")
        client.on_pause = broker.stop

        errors = await topic_changes.delete_topics(client, ["a", "b"])

    assert {"a": None, "b": (KafkaError, ErrorCode.NETWORK_EXCEPTION)} == kinds(errors)


async def test_a_refusal_that_lasts_is_returned_as_a_change_that_was_not_made(broker):
    broker.error("DeleteTopics", "NOT_CONTROLLER", topic="b", times=None)
    async with Client(broker, retry_seconds=0.05) as client:
        errors = await topic_changes.delete_topics(client, ["a", "b"])

    assert {"a": None, "b": (KafkaError, ErrorCode.NOT_CONTROLLER)} == kinds(errors)


async def test_records_are_not_deleted_again_in_a_partition_that_has_timed_out(broker, client):
    for partition in 0, 1:
        broker.produce("a", "value", partition=partition)
    broker.error("DeleteRecords", "REQUEST_TIMED_OUT", partition=1)

    results = await maintenance.delete_records(client, "a", {0: 1, 1: 1})

    assert (1, OutcomeUnknown, 0) == (results[0], type(results[1]), client.pauses)
    assert results[1].message.startswith("a-1: ")


async def test_a_deletion_that_was_partly_accepted_is_not_repeated_as_a_whole(broker, client):
    broker.commit_offsets("g", "a", {0: 0, 1: 0})
    broker.error("OffsetDelete", "UNKNOWN_TOPIC_ID", partition=1)

    errors = await groups.delete_offsets(client, "g", [("a", 0), ("a", 1)])

    assert {("a", 0): None, ("a", 1): (KafkaError, ErrorCode.UNKNOWN_TOPIC_ID)} == kinds(errors)


async def test_a_read_is_repeated_if_only_its_last_partition_has_a_transient_error(broker, client):
    broker.commit_offsets("g", "a", {0: 0, 1: 0})
    broker.error("OffsetFetch", "UNSTABLE_OFFSET_COMMIT", partition=1)

    assert [("a", 0), ("a", 1)] == sorted(await groups.committed(client, "g", [("a", 0), ("a", 1)]))


async def test_a_commit_whose_later_partition_may_be_written_is_not_reported_as_rejected(broker):
    broker.error("OffsetCommit", "REQUEST_TIMED_OUT", topic="b", times=None)
    broker.commit_offsets("g", "a", {0: 0})
    async with Client(broker, retry_seconds=0.05) as client:
        with pytest.raises(OutcomeUnknown, match="offsets of group g: "):
            await groups.commit(client, "g", {("missing", 0): 0, ("b", 0): 0})


async def test_a_topic_that_the_response_omits_has_an_unknown_outcome(client, monkeypatch):
    async def without_last(connection, request, ask=Connection.ask, **options):
        response = await ask(connection, request, **options)
        getattr(response, "responses", [None]).pop()
        return response

    monkeypatch.setattr(Connection, "ask", without_last)

    errors = await topic_changes.delete_topics(client, ["a", "b"])

    assert {"a": None, "b": (OutcomeUnknown, ErrorCode.UNKNOWN_SERVER_ERROR)} == kinds(errors)


async def test_each_quota_gets_its_own_result_and_a_respelled_address_the_worst_of_the_others(
    client, monkeypatch
):
    async def respelling(connection, request, ask=Connection.ask, **options):
        response = await ask(connection, request, **options)
        for part in (part for each in getattr(response, "entries", ()) for part in each.entity):
            part.entity_name = f"[{part.entity_name}]" if part.entity_type == "ip" else part.entity_name
        return response

    def change(kind, name, key):
        return quotas.QuotaChange({kind: name}, [(key, 1000.0)])

    monkeypatch.setattr(Connection, "ask", respelling)
    right = [change("user", "ann", "producer_byte_rate"), change("ip", "::1", "connection_creation_rate")]

    wrong_user = await quotas.alter_quotas_of(client, [*right, change("user", "bob", "wrong")])
    wrong_address = await quotas.alter_quotas_of(client, [*right, change("ip", "::2", "wrong")])

    assert [False, False, True] == list(map(bool, wrong_user))
    assert [False, True, True] == list(map(bool, wrong_address))


async def test_a_read_fails_as_a_whole_if_the_broker_is_gone_for_its_last_topic(broker):
    async with Client(broker, retry_seconds=0.1) as client:
        broker.error("DescribeConfigs", "NOT_CONTROLLER", topic="b")
        client.on_pause = broker.stop

        with pytest.raises((Unreachable, Disconnected)):
            [each async for each in topics.describe_configs_of(client, topics.TOPIC, ["a", "b"])]


async def test_an_error_of_the_whole_response_applies_to_each_item(client, monkeypatch):
    async def refuse(connection, request, ask=Connection.ask, **options):
        if isinstance(request, AlterShareGroupOffsetsRequest):
            return AlterShareGroupOffsetsResponse(error_code=ErrorCode.NON_EMPTY_GROUP)
        return await ask(connection, request, **options)

    monkeypatch.setattr(Connection, "ask", refuse)

    with pytest.raises(KafkaError, match="NON_EMPTY_GROUP: offsets of group g were rejected"):
        await share_offsets.set_start_offsets(client, "g", {("a", 0): 0, ("b", 0): 0})


@pytest.mark.slow
async def test_each_leader_gets_only_its_own_partitions():
    with Brokers(2) as brokers:
        brokers.create_topic("t", 4)
        async with Client(brokers[0]) as client:
            assert 2 == len(await client.by_leader([("t", index) for index in range(4)]))

            results = await maintenance.delete_records(client, "t", dict.fromkeys(range(4), 0))

    assert (dict.fromkeys(range(4), 0), 0) == (results, client.pauses)


async def test_a_request_for_any_broker_needs_no_lookup(broker, client):
    before = len(broker.requests())

    await quotas.describe_quotas(client, {})

    assert before + 1 == len(broker.requests())


async def test_a_stable_read_of_offsets_asks_the_coordinator_to_wait_for_transactions(client, monkeypatch):
    async def note(connection, request, ask=Connection.ask, **options):
        flags.update([request.require_stable] if isinstance(request, OffsetFetchRequest) else [])
        return await ask(connection, request, **options)

    monkeypatch.setattr(Connection, "ask", note)
    for is_stable in False, True:
        flags = set()
        await groups.committed(client, "g", [("a", 0)], require_stable=is_stable)
        assert {is_stable} == flags


async def test_a_refused_write_to_a_restored_topic_is_raised(client):
    writer = TopicWriter("a", UUID(bytes=(await client.topic("a")).topic_id), 2, "another mark")

    with pytest.raises(KafkaError):
        await writer.send(client, 0)


async def test_topics_without_ids_are_deleted_by_name_and_only_once(broker, client):
    broker.lose_response("DeleteTopics")

    errors = await topic_changes.delete_described_topics(
        client, [MetadataResponseTopic(name=name) for name in "ab"]
    )

    assert dict.fromkeys("ab", (OutcomeUnknown, ErrorCode.NETWORK_EXCEPTION)) == kinds(errors)
    assert [] == broker.topics()


async def test_a_deletion_by_id_ignores_only_a_missing_topic(broker, client):
    id = (await client.topic("a")).topic_id
    broker.error("DeleteTopics", "TOPIC_AUTHORIZATION_FAILED")

    with pytest.raises(KafkaError, match="TOPIC_AUTHORIZATION_FAILED"):
        await topic_changes.delete_topic_by_id(client, id)
    for _ in range(2):
        await topic_changes.delete_topic_by_id(client, id)
    assert ["b"] == broker.topics()


# -- After an unknown outcome


async def test_quotas_are_not_sent_twice_if_only_the_last_change_removes_one(broker, client):
    rate = "producer_byte_rate"
    changes = [
        quotas.QuotaChange({"user": user}, [(rate, value)]) for user, value in (("ann", 1.0), ("bob", None))
    ]
    broker.lose_response("AlterClientQuotas")

    assert [OutcomeUnknown] * 2 == list(map(type, await quotas.alter_quotas_of(client, changes)))


def test_a_fixture_owns_the_topic_that_it_has_created_despite_a_lost_response(broker):
    broker.lose_response("CreateTopics")
    with ExternalBroker(broker.bootstrap_servers) as external:
        external.create_topic("ours", 2, {"retention.ms": "7d"})
        external.reset()

    assert ["a", "b"] == broker.topics()


async def test_a_batch_without_a_producer_id_is_not_sent_twice(broker, client):
    data = PartitionProduceData(index=0, records=build_batch([record(b"once")]))
    request = ProduceRequest(
        acks=-1, timeout_ms=1000, topic_data=[TopicProduceData(name="a", partition_data=[data])]
    )
    broker.lose_response("Produce")

    with pytest.raises(OutcomeUnknown):
        await client.send(request, newest=12)
    assert [b"once"] == [each.value for each in broker.records("a")]


async def test_an_error_after_a_lost_response_says_that_the_change_may_have_been_made(broker, client):
    async def alter():
        return kinds(await topics.alter_configs_of(client, topics.TOPIC, {"missing": [("segment.ms", None)]}))

    assert {"missing": (KafkaError, UNKNOWN_TOPIC)} == await alter()
    broker.lose_response("IncrementalAlterConfigs")
    assert {"missing": (OutcomeUnknown, UNKNOWN_TOPIC)} == await alter()


async def test_a_change_whose_broker_does_not_return_has_an_unknown_outcome(broker):
    async with Client(broker, retry_seconds=0.2) as client:
        broker.lose_response("CreateTopics")
        client.on_pause = broker.stop

        with pytest.raises(OutcomeUnknown, match="nothing is listening"):
            await topic_changes.create_topic(client, "new", partitions=1, replicas=1, configs={})


@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "timed out"])
async def test_a_read_after_an_unknown_outcome_has_an_ordinary_error(broker, client, is_lost):
    if is_lost:
        broker.lose_response("DescribeConfigs")
    else:
        broker.error("DescribeConfigs", "REQUEST_TIMED_OUT")

    found = {name: each async for name, each in topics.describe_configs_of(client, topics.TOPIC, ["missing"])}

    assert {"missing": (KafkaError, UNKNOWN_TOPIC)} == kinds(found)


async def test_an_enclosing_retry_does_not_repeat_a_deletion_by_name(broker, client):
    broker.commit_offsets("g", "a", {0: 0})
    broker.disconnect("DeleteGroups")

    with pytest.raises(OutcomeUnknown):
        await client.retry(lambda: groups.delete_group(client, "g"))
    assert {("a", 0): 0} == broker.committed_offsets("g")


@pytest.mark.parametrize(
    ("wanted", "is_created"),
    [
        ({}, True),
        ({"partitions": 2, "replicas": 1, "configs": {"segment.ms": "1234567"}}, True),
        ({"assignment": [[0], [0]]}, True),
        ({"partitions": 3}, False),
        ({"replicas": 2}, False),
        ({"assignment": [[0]]}, False),
        ({"configs": {"segment.ms": "1234567", "retention.ms": "1234567"}}, False),
    ],
)
async def test_an_existing_topic_counts_as_created_only_after_a_lost_response_and_with_the_same_settings(
    broker, client, wanted, is_created
):
    async def create():
        try:
            return await topic_changes.create_topic(
                client, "old", **topic_changes.NewTopic(**wanted)._asdict()
            )
        except KafkaError as error:
            return type(error), error.code

    broker.create_topic("old", 2, {"segment.ms": 1234567})
    exists, id = ErrorCode.TOPIC_ALREADY_EXISTS, (await client.topic("old")).topic_id

    assert (KafkaError, exists) == await create()
    broker.lose_response("CreateTopics")
    assert (id if is_created else (OutcomeUnknown, exists)) == await create()


async def test_a_topic_whose_configs_cannot_be_checked_does_not_count_as_created(broker, client):
    broker.lose_response("CreateTopics")
    broker.error("DescribeConfigs", "TOPIC_AUTHORIZATION_FAILED")

    with pytest.raises(OutcomeUnknown):
        await topic_changes.create_topic(
            client, "new", partitions=1, replicas=1, configs={"segment.ms": "1234567"}
        )


async def test_a_topic_counts_as_grown_only_after_a_lost_response_and_with_the_same_count(broker, client):
    invalid = ErrorCode.INVALID_PARTITIONS
    assert {"a": (KafkaError, invalid)} == kinds(await topic_changes.grow_topics(client, {"a": 2}))
    broker.lose_response("CreatePartitions")

    assert {"a": None, "b": (OutcomeUnknown, invalid)} == kinds(
        await topic_changes.grow_topics(client, {"a": 3, "b": 1})
    )


async def test_a_repeated_deletion_by_id_keeps_a_new_topic_of_the_same_name(broker, client):
    old = await client.topic("a")
    broker.lose_response("DeleteTopics")
    client.on_pause = lambda: broker.create_topic("a")

    assert {"a": None} == await topic_changes.delete_described_topics(client, [old])
    again = await topic_changes.delete_described_topics(client, [old])

    assert ({"a": (KafkaError, ErrorCode.UNKNOWN_TOPIC_ID)}, ["a", "b"]) == (
        kinds(again),
        sorted(broker.topics()),
    )


@pytest.mark.parametrize(
    ("api", "change", "is_repeated"),
    [
        ("AlterPartitionReassignments", lambda client: replicas.reassign(client, {("a", 0): [0]}), True),
        ("ReuseOffsets", lambda client: client.exchange(own.ReuseOffsetsRequest(), 0), False),
        (
            "ReuseOffsets",
            lambda client: client.exchange(own.ReuseOffsetsRequest(validate_only=True), 0),
            True,
        ),
    ],
)
async def test_the_changes_without_a_short_command_follow_the_same_rules(
    broker, client, api, change, is_repeated
):
    broker.error(api, "NOT_CONTROLLER")
    await change(client)
    assert 2 == len(broker.requests(api))

    broker.lose_response(api)
    await change(client)
    assert 3 + is_repeated == len(broker.requests(api))


async def test_a_deletion_is_not_sent_on_a_connection_that_was_closed_during_a_prompt():
    with Broker() as closing:
        closing.create_topic("a")
        closing.commit_offsets("g", "a", {0: 0})
        async with Client(closing) as client:
            connection = await client.coordinator("g")
            closing.restart()  # this blocks the event loop, as a prompt does
            assert connection.open

            await groups.delete_group(client, "g")

        assert {} == closing.committed_offsets("g")


# -- Brokers that cannot be reached


async def test_a_request_waits_for_a_restart_of_the_cluster(client, monkeypatch):
    async def connect_late(address, connect=client._connect):
        if client.pauses < 3:
            raise Unreachable("nothing is listening")
        return await connect(address)

    await client.aclose()
    monkeypatch.setattr(client, "_connect", connect_late)

    assert ([], 3) == (await quotas.describe_quotas(client, {}), client.pauses)


@pytest.mark.parametrize(
    "ask", [lambda client: client.metadata([]), lambda client: client.send(DescribeLogDirsRequest(), 0)]
)
async def test_metadata_and_a_request_for_one_broker_survive_a_broken_connection_but_await_no_restart(
    broker, client, ask
):
    broker.disconnect()
    await ask(client)
    assert 1 == client.pauses

    broker.stop()
    await client.aclose()
    with pytest.raises(Unreachable):
        await ask(client)
    assert 1 == client.pauses


async def test_a_request_that_has_used_its_time_limit_is_not_repeated(broker, client):
    broker.delay("DescribeLogDirs", seconds=60)

    with pytest.raises(Silent):
        await client.send(DescribeLogDirsRequest(), 0, within=0.05)


async def test_a_rejected_certificate_is_not_tried_again(client, monkeypatch):
    async def refuse(address):
        raise TlsRefused("the certificate is for another name")

    await client.aclose()
    monkeypatch.setattr(client, "_connect", refuse)

    with pytest.raises(TlsRefused):
        await quotas.describe_quotas(client, {})
    assert 0 == client.pauses


async def test_a_cluster_that_has_never_responded_is_not_waited_for(broker):
    client = Client(broker)
    broker.stop()

    with pytest.raises(Unreachable):
        await topic_changes.delete_topics(client, ["a"])
    with pytest.raises(Unreachable):
        await client.retry(client.any)
    assert 0 == client.pauses


async def test_a_transactions_coordinator_is_looked_up_again_only_after_a_refusal(broker, client):
    request = InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=1000)
    await client.send(request)
    lookups = len(broker.requests("FindCoordinator"))

    await client.send(request)
    assert lookups == len(broker.requests("FindCoordinator"))
    broker.error("InitProducerId", "NOT_COORDINATOR")
    await client.send(request)
    assert lookups + 1 == len(broker.requests("FindCoordinator"))

"""Requests that would make an internal topic lose its records: deletions, other policies and retention."""

import pytest

from kbroker.cluster.commands import DeleteTopics
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.config import ResourceType
from kbroker.config.alter import APPEND, DELETE, SET, SUBTRACT
from kbroker.config.protected_topics import PROTECTION_OPTION
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs as c
from kbroker.protocol.messages import topics as t
from kbroker.server.handlers.configs import (
    handle_alter_configs,
    handle_describe_configs,
    handle_incremental_alter_configs,
)
from kbroker.server.handlers.topics import handle_create_topics, handle_delete_topics
from tests.support.in_memory_broker import InMemoryBroker

TOPIC, POLICY = ResourceType.TOPIC, "cleanup.policy"
NONE, DISABLED = ErrorCode.NONE, ErrorCode.TOPIC_DELETION_DISABLED
# Each internal topic with its own policy, and with another one.
each_topic = pytest.mark.parametrize(
    ("name", "pinned", "other"),
    [
        (GROUPS_TOPIC, "compact", "delete"),
        (TRANSACTIONS_TOPIC, "compact", "compact,delete"),
        (SHARE_STATE_TOPIC, "delete", "compact"),
    ],
)


@pytest.fixture
def house():
    return InMemoryBroker()


@pytest.fixture
def used(house):
    for name in GROUPS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC, "t", "u":
        house.create(name)
    return house


async def delete(house, *names, version=5):
    request = t.DeleteTopicsRequest(topic_names=list(names))
    response = await house.ask(handle_delete_topics, request, version=version)
    return [each.error_code for each in response.responses]


async def create(house, name, configs):
    listed = [t.CreatableTopicConfig(name=key, value=value) for key, value in configs.items()]
    topic = t.CreatableTopic(name=name, num_partitions=1, replication_factor=1, configs=listed)
    return (await house.ask(handle_create_topics, t.CreateTopicsRequest(topics=[topic]), version=7)).topics[0]


async def replace(house, name, configs):
    listed = [c.AlterableConfig(name=key, value=value) for key, value in configs.items()]
    resource = c.AlterConfigsResource(resource_type=TOPIC, resource_name=name, configs=listed)
    response = await house.ask(handle_alter_configs, c.AlterConfigsRequest(resources=[resource]), version=2)
    return response.responses[0].error_code


async def alter(house, name, key, operation, value):
    listed = [c.IncrementalAlterableConfig(name=key, config_operation=operation, value=value)]
    resource = c.IncrementalAlterConfigsResource(resource_type=TOPIC, resource_name=name, configs=listed)
    request = c.IncrementalAlterConfigsRequest(resources=[resource])
    return (await house.ask(handle_incremental_alter_configs, request, version=1)).responses[0].error_code


def stored(house, name):
    """Return a topic's configs as a snapshot has them, which is how an older broker reads them."""
    return ClusterState.restore(house.state.snapshot()).configs.get((TOPIC, name), {})


# -- deletion


@pytest.mark.parametrize(("version", "code"), [(2, ErrorCode.INVALID_REQUEST), (3, DISABLED)])
async def test_internal_topics_stay_while_an_ordinary_topic_remains(used, version, code):
    codes = await delete(used, GROUPS_TOPIC, "t", TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC, version=version)

    assert [code, NONE, code, code] == codes
    assert {GROUPS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC, "u"} == set(used.state.topics)


async def test_an_internal_topic_is_deleted_after_all_ordinary_topics_of_its_request(used):
    ids = {name: topic.id for name, topic in used.state.topics.items()}

    assert [NONE] * 3 == await delete(used, GROUPS_TOPIC, "t", "u")

    assert [[ids["t"], ids["u"]], [ids[GROUPS_TOPIC]]] == [each.topics for each in used.proposed]
    assert [NONE] == await delete(used, TRANSACTIONS_TOPIC)


async def test_the_protection_can_be_turned_off_without_a_restart(used):
    used.set(ResourceType.BROKER, "", PROTECTION_OPTION, "false")

    assert [NONE] == await delete(used, GROUPS_TOPIC)
    assert GROUPS_TOPIC not in used.state.topics


async def test_a_topic_that_is_created_during_the_deletion_keeps_the_internal_topic(used):
    async def overtaken(command):
        used.create("late")
        return used.do(command)

    used.services = used.services_with(propose=overtaken)

    assert [DISABLED, NONE, NONE] == await delete(used, GROUPS_TOPIC, "t", "u")


@pytest.mark.parametrize(
    ("failure", "code"),
    [
        (ErrorCode.KAFKA_STORAGE_ERROR, DISABLED),
        (ErrorCode.NOT_CONTROLLER, ErrorCode.NOT_CONTROLLER),
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.REQUEST_TIMED_OUT),
        (ErrorCode.THROTTLING_QUOTA_EXCEEDED, ErrorCode.THROTTLING_QUOTA_EXCEEDED),
    ],
)
async def test_an_internal_topic_is_retried_together_with_an_ordinary_topic(used, failure, code):
    async def fails_for_u(command):
        return [*used.do(DeleteTopics(command.topics[:1])), KafkaError(failure)]

    working, used.services = used.services, used.services_with(propose=fails_for_u)
    assert [code, NONE, failure] == await delete(used, GROUPS_TOPIC, "t", "u")

    used.services = working
    assert [NONE, NONE] == await delete(used, GROUPS_TOPIC, "u")


# -- the policy


@each_topic
async def test_an_internal_topic_is_created_only_with_its_own_policy(house, name, pinned, other):
    refused = await create(house, name, {POLICY: other})
    created = await create(house, name, {"retention.ms": "1"})

    assert (ErrorCode.INVALID_CONFIG, True) == (
        refused.error_code,
        f"{POLICY}={pinned}," in refused.error_message,
    )
    assert pinned == {each.name: each.value for each in created.configs}[POLICY]
    assert {POLICY: pinned, "retention.ms": "1"} == stored(house, name)


@each_topic
async def test_another_policy_is_refused(house, name, pinned, other):
    await create(house, name, {POLICY: pinned})

    codes = [
        await replace(house, name, {POLICY: other}),
        await alter(house, name, POLICY, SET, other),
        await alter(house, name, POLICY, APPEND, other),
        await alter(house, name, POLICY, SUBTRACT, pinned),
    ]

    assert ([ErrorCode.INVALID_CONFIG] * 4, {POLICY: pinned}) == (codes, stored(house, name))


@each_topic
async def test_a_request_that_omits_or_repeats_the_policy_keeps_it(house, name, pinned, other):
    await create(house, name, {"segment.ms": "1000"})

    assert NONE == await replace(house, name, {POLICY: f" {pinned}"})
    assert NONE == await replace(house, name, {"retention.ms": "1"})
    assert {POLICY: pinned, "retention.ms": "1"} == stored(house, name)
    assert NONE == await alter(house, name, POLICY, DELETE, None)
    assert {POLICY: pinned, "retention.ms": "1"} == stored(house, name)


@each_topic
async def test_a_policy_that_an_older_version_stored_has_no_effect(house, name, pinned, other):
    house.create(name, configs={POLICY: other})
    resource = c.DescribeConfigsResource(resource_type=TOPIC, resource_name=name, configuration_keys=[POLICY])

    described = await house.ask(
        handle_describe_configs, c.DescribeConfigsRequest(resources=[resource]), version=4
    )

    assert (pinned, {pinned}) == (
        described.results[0].configs[0].value,
        house.get(name).config.cleanup_policy,
    )
    assert {POLICY: other} == stored(house, name)
    assert NONE == await alter(house, name, "retention.ms", SET, "1")
    assert pinned == stored(house, name)[POLICY]


# -- retention


@pytest.mark.parametrize("limit", ["retention.ms", "retention.bytes"])
def test_retention_deletes_nothing_from_an_internal_topic(limit):
    house = InMemoryBroker({"kbroker.retention.grace.ms": "0"})
    for name in SHARE_STATE_TOPIC, "t":
        house.create(name, configs={limit: "0"})
        house.produce(name, b"old")
    house.clock.advance(10)

    for _ in range(2):  # the first check may only roll the segment
        for partition in house.partitions:
            partition.retain(house.clock.wall_ms())
        house.broker.settle()

    assert (0, 1) == (house.get(SHARE_STATE_TOPIC).start, house.get("t").start)

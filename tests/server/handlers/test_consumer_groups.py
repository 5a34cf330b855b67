"""ConsumerGroupHeartbeat and ConsumerGroupDescribe where they differ from Kafka's: limits and options."""

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages.consumer_groups import ConsumerGroupDescribeRequest
from kbroker.server.handlers.consumer_groups import SUBSCRIBED_NAMES_MAX
from kbroker.testing import Broker
from tests.support.inside import Broker as InsideBroker
from tests.support.peers import Endpoint
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.raw_share import heartbeat_request
from tests.support.waiting import eventually

LONGEST = "x" * 32_767


def join(scene, **fields):
    member = RawConsumer(scene, "a", **fields)
    return member.beat(**member.joining)


@pytest.fixture(scope="module")
def scene():
    with (
        Broker({"group.consumer.assignors": "range"}) as broker,
        Scene(Endpoint(broker.bootstrap_servers), "g") as made,
    ):
        yield made


@pytest.mark.parametrize(
    ("fields", "error", "words"),
    [
        ({"subscribed_topic_names": ["t"] * (SUBSCRIBED_NAMES_MAX + 1)}, E.INVALID_REQUEST, "with a pattern"),
        ({"server_assignor": "uniform"}, E.UNSUPPORTED_ASSIGNOR, "Supported assignors: range."),
        ({"server_assignor": LONGEST}, E.UNSUPPORTED_ASSIGNOR, "Supported assignors: range."),
        ({"subscribed_topic_regex": LONGEST}, E.INVALID_REGULAR_EXPRESSION, "longer than 8192"),
        (
            {"subscribed_topic_regex": "zwölf("},
            E.INVALID_REGULAR_EXPRESSION,
            "`zwölf(` is not a valid regular expression: missing closing )",
        ),
        ({"group_id": LONGEST, "member_epoch": 1}, E.GROUP_ID_NOT_FOUND, "not found"),
    ],
)
def test_a_refused_heartbeat_names_the_cause_and_creates_no_group(scene, fields, error, words):
    response = join(scene, **fields)

    assert (error, True) == (response.error_code, words in response.error_message), response.error_message
    assert E.GROUP_ID_NOT_FOUND == scene.describe().error_code


def test_a_group_that_is_named_too_often_or_not_at_all_is_not_described(scene):
    found = scene.ask(ConsumerGroupDescribeRequest(group_ids=["", *["g"] * 11]), 1).groups

    assert [E.INVALID_GROUP_ID, *[E.INVALID_REQUEST] * 11] == [each.error_code for each in found]


def test_a_broker_without_the_consumer_protocol_answers_35_and_names_the_option():
    options = {"group.coordinator.rebalance.protocols": "classic"}
    with Broker(options) as broker, Scene(Endpoint(broker.bootstrap_servers), "g") as scene:
        response = join(scene)

    assert E.UNSUPPORTED_VERSION == response.error_code
    assert "group.coordinator.rebalance.protocols" in response.error_message


def test_the_log_names_the_fault_of_a_pattern(caplog):
    with InsideBroker() as broker, Scene(Endpoint(broker.bootstrap_servers), "g") as scene:
        assert E.INVALID_REGULAR_EXPRESSION == join(scene, subscribed_topic_regex="*.g").error_code

    assert "* has nothing to repeat. To match any text, use .*" in caplog.text


def test_the_log_names_a_group_id_that_is_taken_by_the_other_kind_of_group(caplog):
    options = {"offsets.topic.num.partitions": 1}
    with InsideBroker(options) as broker, Scene(Endpoint(broker.bootstrap_servers), "g") as scene:
        RawConsumer(scene, "a").join()
        eventually(
            lambda: scene.ask(heartbeat_request("queue", "a", 0, ["g"]), 1).error_code,
            such_that=E.NONE.__eq__,
        )

        assert E.GROUP_ID_NOT_FOUND == scene.ask(heartbeat_request("g", "b", 0, ["g"]), 1).error_code
        assert E.GROUP_ID_NOT_FOUND == join(scene, group_id="queue").error_code

    assert "Group g is not a share group. Use a different group.id for the share consumer." in caplog.text
    assert "Group queue is not a consumer group." in caplog.text

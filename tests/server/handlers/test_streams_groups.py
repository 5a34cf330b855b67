"""StreamsGroupHeartbeat where it differs from Kafka's, or needs a broker of its own: limits, options and rights."""

import pytest

from kbroker.cluster import features
from kbroker.errors import ErrorCode as E
from kbroker.groups.streams.layout import TASKS_MAX
from kbroker.protocol.messages import streams_groups as sg
from kbroker.server.handlers.streams_groups import CLIENT_TAGS_MAX
from kbroker.server.handlers.topics import PARTITIONS_PER_REQUEST_MAX
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, JAAS, allow, logged_in, set_acls
from tests.support.inside import Broker as InsideBroker
from tests.support.peers import Endpoint, free_ports
from tests.support.raw_consumers import RawConsumer
from tests.support.raw_streams import RawStreamer, StreamsScene, internal, settle, subtopology, word_count
from tests.support.waiting import eventually

INTERNAL_MISSING = 3
LONGEST = "x" * 32_767


@pytest.fixture(scope="module")
def scene():
    with Broker() as broker, StreamsScene(Endpoint(broker.bootstrap_servers), "g") as made:
        yield made


@pytest.mark.parametrize(
    ("fields", "error", "words"),
    [
        ({"client_tags": [sg.KeyValue()] * (CLIENT_TAGS_MAX + 1)}, E.INVALID_REQUEST, "client tags"),
        ({"task_offsets": [sg.TaskOffset()] * (TASKS_MAX + 1)}, E.INVALID_REQUEST, "tasks in each list"),
        ({"subtopologies": [subtopology(LONGEST)]}, E.STREAMS_INVALID_TOPOLOGY, "does not read any topic"),
        ({"subtopologies": [subtopology("0", [LONGEST])]}, E.STREAMS_INVALID_TOPOLOGY, "max allowed length"),
        (
            {"subtopologies": [subtopology("0", patterns=["a.*"])]},
            E.INVALID_REQUEST,
            "group.protocol=classic",
        ),
    ],
)
def test_a_refused_member_is_told_the_cause_and_creates_no_group(scene, fields, error, words):
    response = RawStreamer(scene, "a", **fields).try_to_join()

    assert (error, True) == (response.error_code, words in response.error_message), response.error_message
    assert E.GROUP_ID_NOT_FOUND == scene.describe().error_code


@pytest.mark.parametrize(
    ("topic", "words"),
    [
        (internal("wide", PARTITIONS_PER_REQUEST_MAX + 1), "add partitions in steps"),
        (internal("odd", 1, **{"retention.mss": "1"}), "retention.mss"),
    ],
)
def test_the_status_says_why_an_internal_topic_cannot_be_created(scene, topic, words):
    member = RawStreamer(scene, "a", [subtopology("0", reads=[topic])], group_id=topic.name).join()

    assert words in member.statuses[INTERNAL_MISSING]


def test_an_internal_topic_is_not_tiered_where_the_operator_forbids_that(tmp_path):
    options = {"kbroker.bucket.url": f"file://{tmp_path}", "remote.log.storage.system.enable": "false"}
    topic = internal("g-old", 1, **{"remote.storage.enable": "true"})
    with InsideBroker(options) as broker, StreamsScene(Endpoint(broker.bootstrap_servers), "g") as scene:
        member = RawStreamer(scene, "a", [subtopology("0", reads=[topic])]).join()

        assert "has remote.log.storage.system.enable=false" in member.statuses[INTERNAL_MISSING]
        assert "g-old" not in broker.topics()


def test_a_broker_without_the_streams_protocol_names_the_option_also_in_its_log(caplog):
    options = {"group.coordinator.rebalance.protocols": "classic,consumer"}
    with InsideBroker(options) as broker, StreamsScene(Endpoint(broker.bootstrap_servers), "g") as scene:
        response = RawStreamer(scene, "a").try_to_join()

    assert E.UNSUPPORTED_VERSION == response.error_code
    assert "Add streams to the broker's group.coordinator.rebalance.protocols" in response.error_message
    assert response.error_message in caplog.text


def test_only_a_member_that_is_let_in_begins_the_use_of_the_feature_level():
    with InsideBroker() as broker, StreamsScene(Endpoint(broker.bootstrap_servers), "g") as scene:
        state = broker.call(lambda node: node.services.cluster.state)
        RawConsumer(scene, "c").join()

        assert E.GROUP_ID_NOT_FOUND == RawStreamer(scene, "a").try_to_join().error_code
        assert state.level_in_use < features.STREAMS_GROUPS
        RawStreamer(scene, "a", group_id="other").join()
        assert features.STREAMS_GROUPS == state.level_in_use


@pytest.mark.slow
def test_internal_topics_are_created_with_the_rights_of_a_member():
    plain, sasl = free_ports(2)
    options = AUTHORIZER | {
        "super.users": "User:ANONYMOUS",
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{sasl}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": JAAS,
    }
    with (
        Broker(options),
        StreamsScene(Endpoint(f"127.0.0.1:{plain}"), "g") as admin,
        StreamsScene(Endpoint(f"127.0.0.1:{plain}"), "g") as scene,
        logged_in(("127.0.0.1", sasl), "anne") as anne,
    ):
        scene.ask = anne.ask
        member = RawStreamer(scene, "a", word_count("g"))
        rights = [allow("READ", "GROUP", "g"), allow("READ", "TOPIC", "g")]
        set_acls(admin, *rights)
        assert E.TOPIC_AUTHORIZATION_FAILED == member.try_to_join().error_code

        set_acls(admin, *rights, describing := allow("DESCRIBE", "TOPIC", "g-", prefixed=True))
        assert "User:anne is not authorized to create the topic" in member.join().statuses[INTERNAL_MISSING]

        set_acls(admin, *rights, describing, allow("CREATE", "TOPIC", "g-", prefixed=True))
        eventually(member.beat, such_that=lambda response: not response.status)
        settle(member)
        assert 12 == len(member.active)

"""The requests that note a topic or a group for the list of clients, on a broker with ACLs."""

import pytest

from kbroker.protocol.messages.consumer_groups import ConsumerGroupHeartbeatRequest
from kbroker.protocol.messages.groups import HeartbeatRequest
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.protocol.messages.offsets import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kbroker.protocol.messages.own import DescribeClientsRequest
from kbroker.protocol.messages.transactions import TxnOffsetCommitRequest
from tests.support import raw_groups, raw_share, raw_streams
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.inside import Broker
from tests.support.raw_client import address_of, fetch_request, produce_request
from tests.support.storage import batch

pytestmark = pytest.mark.slow

BATCH = bytes(batch(b"x").view)
MEMBER = "A" * 22
OFFSETS = [OffsetCommitRequestTopic(name="open", partitions=[OffsetCommitRequestPartition()])]
# For each request: the list that gets the name, the version, and the request for a name and its topic's id.
USES = {
    "produce": ("written_topics", 9, lambda name, _: produce_request(name, BATCH)),
    "produce by id": ("written_topics", 13, lambda _, id: produce_request(id, BATCH)),
    "fetch": ("read_topics", 12, lambda name, _: fetch_request(name)),
    "fetch by id": ("read_topics", 16, lambda _, id: fetch_request(id, session_epoch=0, max_wait_ms=1)),
    "share fetch": (
        "read_topics",
        2,
        lambda _, id: raw_share.fetch_request("open", MEMBER, 0, raw_share.acknowledging(id)),
    ),
    "join": ("groups", 9, lambda name, _: raw_groups.join_request(name)),
    "heartbeat": ("groups", 4, lambda name, _: HeartbeatRequest(group_id=name)),
    "consumer heartbeat": (
        "groups",
        1,
        lambda name, _: ConsumerGroupHeartbeatRequest(group_id=name, member_id=MEMBER, member_epoch=1),
    ),
    "share heartbeat": ("groups", 1, lambda name, _: raw_share.heartbeat_request(name, MEMBER, 1)),
    "streams heartbeat": ("groups", 0, lambda name, _: raw_streams.join_request(name, MEMBER, [])),
    "commit": ("groups", 8, lambda name, _: OffsetCommitRequest(group_id=name, topics=OFFSETS)),
    "transactional commit": (
        "groups",
        3,
        lambda name, _: TxnOffsetCommitRequest(transactional_id="open", group_id=name),
    ),
}


@pytest.fixture(scope="module")
def address():
    """A broker where anne may use "open" and "secret", and bob may describe "open".

    carl may describe only the topic "secret" and the group "open".
    """
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": ",".join(f"{user}={PASSWORD}" for user in ("admin", "anne", "bob", "carl")),
        "super.users": "User:admin",
    }
    acls = [allow("DESCRIBE", "CLUSTER", user=user) for user in ("bob", "carl")]
    acls += [allow("DESCRIBE", *each, user="carl") for each in (("TOPIC", "secret"), ("GROUP", "open"))]
    for resource in ("TOPIC", "GROUP", "TRANSACTIONAL_ID"):
        acls += [allow("ALL", resource, name) for name in ("open", "secret")]
        acls += [allow("DESCRIBE", resource, "denied"), allow("DESCRIBE", resource, "open", user="bob")]
    with Broker(config=AUTHORIZER | options) as broker:
        for name in ("open", "secret", "denied"):
            broker.create_topic(name)
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            set_acls(admin, *acls)
        yield address_of(broker.bootstrap_servers)


@pytest.mark.parametrize("use", USES)
def test_only_an_authorized_use_is_noted_and_a_viewer_sees_only_what_it_may_describe(address, use):
    field, version, request_for = USES[use]

    def seen_by(user):
        with logged_in(address, user) as viewer:
            clients = viewer.ask(DescribeClientsRequest(interval_ms=1), 1).clients
        return sorted(name for each in clients if each.client_id == use for name in getattr(each, field))

    with logged_in(address, "anne") as anne:
        anne.client_id = use
        topics = anne.ask(MetadataRequest(topics=None), 12).topics
        for topic in topics:
            anne.ask(request_for(topic.name, topic.topic_id), version)

        assert (3, ["open", "secret"], ["open"]) == (len(topics), seen_by("admin"), seen_by("bob"))
        assert ["open" if field == "groups" else "secret"] == seen_by("carl")

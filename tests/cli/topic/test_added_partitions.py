"""Before partitions are added, a warning names the groups that the coordinator does not start at offset 0."""

import re

import pytest

from kbroker.client.connection import Connection
from kbroker.config import groups as group_config
from kbroker.protocol.messages import consumer_protocol as m
from kbroker.protocol.messages.own import DescribeHistoryRequest, ResetRunningGroupRequest
from kbroker.testing import FaultyBroker
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import commit, committed, join
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

FIRST = ("orders", 0)
ASSIGNMENT = m.write(
    m.ConsumerProtocolAssignment(assigned_partitions=[m.TopicPartition(topic="orders", partitions=[0])]), 1
)


@pytest.fixture
def broker():
    with FaultyBroker(offsets_topic_num_partitions=2) as running:
        running.create_topic("orders", 1)
        running.create_topic("other", 1)
        yield running


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


def reader(raw, group, *, stops=False):
    member = join(raw, group, ASSIGNMENT)
    assert 0 == member.commit_all({FIRST: 0})
    if stops:
        assert 0 == member.leave()


def warned(done):
    """Return the groups and the reason of each warning."""
    return dict(
        re.findall(r"^warning: Groups? (.*) may skip .* of orders, because (.*?)\.", done.err, re.MULTILINE)
    )


def test_the_warnings_name_exactly_the_readers_that_get_no_offset(cli, raw):
    reader(raw, "running")
    reader(raw, "stopped", stops=True)
    join(raw, "cache", ASSIGNMENT)
    for group in ("manual", "restored", "kbroker-mirror", "kbroker-mirror.restored"):
        commit(raw, group, {FIRST: 0})
    commit(raw, "elsewhere", {("other", 0): 0})

    done = cli("topic", "alter", "orders", "--partitions", 2)

    assert {
        "cache": "it has committed no offset in the topic",
        "manual, restored": "they have never had a subscribing member",
    } == warned(done)
    for group in ("running", "stopped"):
        eventually(lambda group=group: committed(raw, group), equals={FIRST: 0, ("orders", 1): 0})
    assert [{}, {FIRST: 0}] == [committed(raw, "cache"), committed(raw, "manual")]


def test_stopped_groups_are_named_if_their_partition_of_the_offsets_topic_has_too_many(cli, raw, monkeypatch):
    monkeypatch.setattr(group_config, "STOPPED_OFFSETS_MAX", 3)
    for group in "abc":  # a and c share a partition
        reader(raw, group, stops=True)

    assert {} == warned(cli("topic", "alter", "orders", "--partitions", 2))
    assert {"a, c": "they are among too many stopped groups"} == warned(
        cli("topic", "alter", "orders", "--partitions", 4)
    )


def test_all_readers_are_named_if_the_broker_is_not_kbroker(cli, raw, monkeypatch):
    reader(raw, "running")
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, kind: kind is not DescribeHistoryRequest and offers(self, kind)
    )

    done = cli("topic", "alter", "orders", "--partitions", 2)

    assert {"running": "it has a coordinator that is not kbroker"} == warned(done)


def test_readers_are_named_if_their_coordinator_is_older_than_0_25(cli, raw, monkeypatch):
    reader(raw, "running")
    commit(raw, "elsewhere", {("other", 0): 0})
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, kind: kind is not ResetRunningGroupRequest and offers(self, kind)
    )

    done = cli("topic", "alter", "orders", "--partitions", 2)

    assert {"running": "it has a coordinator that runs kbroker before 0"} == warned(done)
    assert "runs kbroker before 0.25" in done.err


@pytest.mark.parametrize(
    ("api", "error", "scope", "named"),
    [
        ("OffsetFetch", "GROUP_AUTHORIZATION_FAILED", {"group": "hidden"}, "manual"),
        ("OffsetFetch", "COORDINATOR_LOAD_IN_PROGRESS", {"group": "hidden"}, "manual"),
        ("ListGroups", "UNKNOWN_SERVER_ERROR", {}, None),
    ],
)
def test_a_warning_says_if_some_groups_could_not_be_checked(cli, broker, raw, api, error, scope, named):
    for group in ("manual", "hidden"):
        commit(raw, group, {FIRST: 0})
    assert "could not be checked" not in cli("topic", "alter", "orders", "--partitions", 2).err
    broker.error(api, error, times=None, **scope)

    done = cli("topic", "alter", "orders", "--partitions", 3)

    assert "warning: Some groups could not be checked, and may skip" in done.err
    assert named == next(iter(warned(done)), None)

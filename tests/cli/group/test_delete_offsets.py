"""`kbroker group delete-offsets`."""

import pytest
from confluent_kafka import ShareConsumer

from tests.cli.conftest import ending
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def other(broker, topic):
    name = broker.create_topic(f"{topic}-other")
    broker.produce(name, "one")
    return name


@pytest.fixture
def group(cli, topic, other):
    """A group that has read both topics."""
    cli("consume", topic, other, "-e", "-g", f"of-{topic}")
    return f"of-{topic}"


def test_only_the_named_partitions_and_topics_lose_their_offsets(cli, broker, topic, other, group):
    done = cli("group", "delete-offsets", group, "-t", f"{topic}:1", "-o", "json")
    assert {"group": group, "deleted": [{"topic": topic, "partition": 1, "offset": 0}]} == done.json

    assert [[topic, "0", "0"], [topic, "2", "0"]] == cli("group", "delete-offsets", group, "-t", topic).rows
    assert {(other, 0): 1} == broker.committed_offsets(group)


def test_a_mistaken_name_deletes_nothing(cli, broker, topic, group):
    unread = broker.create_topic(f"{topic}-unread")

    assert "--topic" in cli("group", "delete-offsets", group, code=2).err
    assert (
        "nobody has no committed offsets" in cli("group", "delete-offsets", "nobody", "-t", topic, code=1).err
    )
    assert (
        f"no committed offsets for {unread}"
        in cli("group", "delete-offsets", group, "-t", topic, "-t", unread, code=1).err
    )
    assert 4 == len(broker.committed_offsets(group))


def test_a_running_group_keeps_the_offsets_of_the_topic_that_it_reads(
    cli, broker, process, topic, other, group
):
    broker.produce(other, "two")
    member = process("consume", other, "-g", group)
    assert b"two\n" == member.stdout.readline()

    done = cli("group", "delete-offsets", group, "-t", topic, "-t", other, code=1)

    assert (3, True) == (
        len(done.rows),
        f"{other}: a member of the group is subscribed to the topic. Stop" in done.err,
    )
    assert {(other, 0)} == broker.committed_offsets(group).keys()
    ending(member)


def test_a_share_group_loses_the_start_offsets_of_a_whole_topic(cli, broker, topic, other):
    group = f"sharing-{topic}"
    consumer = ShareConsumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": group})
    try:
        consumer.subscribe([topic, other])
        eventually(lambda: not consumer.poll(0.1) and group in cli("group", "list").out)
    finally:
        consumer.close()
    reset = ("group", "reset-offsets", group, "-t", topic, "-t", other, "--to", 0, "--execute")
    eventually(lambda: 0 == cli(*reset, code=None).code)

    assert "whole topics" in cli("group", "delete-offsets", group, "-t", f"{topic}:0", code=1).err
    cli("group", "delete-offsets", group, "-t", topic)

    assert {(other, 0): 0} == broker.committed_offsets(group)

"""Nothing that the console remembers outlives its cluster, topic or group."""

import html
import json
import re

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from kbroker.testing import Broker, SchemaRegistry
from tests.support.console import LIMIT_S, PATIENT, Visitor, commit, console, hidden_fields
from tests.support.peers import free_ports

RECREATED = "The topic has been recreated"


def next_step(tail):
    return html.unescape(re.search(r'data-next="([^"]*)"', tail.body.decode())[1])


def recreate(broker, topic, records):
    broker.delete_topic(topic)
    broker.create_topic(topic)
    for _ in range(records):
        broker.produce(topic, b"new")


def delete_before(broker, topic, offset):
    with AdminClient({"bootstrap.servers": broker.bootstrap_servers}) as admin:
        [deleted] = admin.delete_records([TopicPartition(topic, 0, offset)]).values()
        deleted.result(LIMIT_S)


@pytest.mark.slow
def test_a_new_cluster_is_shown_with_its_own_schemas_and_groups():
    port, registry_port = free_ports(2)
    limits = PATIENT | {"console.pages.selection:SCHEMA_SECONDS": 30, "console.attention:REUSE_SECONDS": 600}
    url, seen = f"http://127.0.0.1:{registry_port}", []
    with console(f"127.0.0.1:{port}", "--schema-registry", url, limits=limits) as running:
        visitor = Visitor.with_link(running.link)
        for names, groups in ((["price", "quantity"], 1), (["quantity", "price"], 2)):
            with Broker(port=port) as broker, SchemaRegistry(broker, port=registry_port):
                fields = [{"name": name, "type": "int"} for name in names]
                schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
                with SchemaRegistryClient({"url": url}) as client:
                    assert 1 == client.register_schema("orders-value", Schema(schema, "AVRO"))
                broker.produce("orders", b"\0\0\0\0\1\2\4")
                for number in range(groups):
                    commit(broker.bootstrap_servers, f"group-{number}", "orders", 1)
                price = re.search(r'"price": ?(\d)', visitor.get("/topics/orders").text)[1]
                seen.append((price, re.search(r"Checked (\d) group", visitor.get("/").text)[1]))

    assert [("1", "1"), ("2", "2")] == seen


def test_a_tail_starts_over_in_a_recreated_topic_and_says_so_once(broker, visitor, topic, send):
    send(*[b"old"] * 3)
    tail = visitor.get(f"/topics/{topic}", live=1)
    recreate(broker, topic, 4)

    step = visitor.get(next_step(tail))
    later = visitor.get(next_step(step))

    assert ([3, 2, 1, 0], True) == (step.offsets, RECREATED in step.text)
    assert ([], False) == (later.offsets, RECREATED in later.text)


@pytest.mark.parametrize("query, label", [({}, "Older"), ({"q": "e"}, "Continue searching")])
def test_a_later_page_starts_over_in_a_recreated_topic(broker, visitor, topic, send, query, label):
    send(*[b"earlier"] * 51)
    link = visitor.get(f"/topics/{topic}", **query).link(label)
    recreate(broker, topic, 3)

    page = visitor.get(link)

    assert ([2, 1, 0], True) == (page.offsets, RECREATED in page.text)
    assert not query or "Found 3 records." in page.text


def test_the_preview_of_an_earlier_topic_sends_nothing(broker, visitor, topic, send):
    target = broker.create_topic(f"{topic}-target")
    send(b"old", b"old")
    preview = visitor.get(f"/topics/{topic}/send")
    recreate(broker, topic, 2)

    refused = visitor.post(f"/topics/{topic}/send", **hidden_fields(preview), topic=target)

    assert ([], True) == (broker.records(target), RECREATED in refused.text)


def test_a_tail_counts_the_records_that_were_deleted_between_two_steps(broker, visitor, topic, send):
    send(b"seen")
    tail = visitor.get(f"/topics/{topic}", live=1)
    send(b"gone", b"gone", b"kept")
    delete_before(broker, topic, 3)

    step = visitor.get(next_step(tail))
    later = visitor.get(next_step(step))

    assert ([3], True) == (step.offsets, "2 offsets deleted before" in step.text)
    assert ("deleted before" in later.text, "has missed 2 offsets" in later.text) == (False, True)


def test_a_tail_says_that_the_log_ends_before_its_position(visitor, topic, send):
    send(b"a")

    assert "The log was truncated" in visitor.get(f"/topics/{topic}", live=1, since=5).text


def test_a_later_preview_counts_the_records_that_were_deleted_before_their_turn(broker, visitor, topic, send):
    send(b"sent", b"gone", b"gone", b"kept")
    delete_before(broker, topic, 3)

    preview = visitor.get(f"/topics/{topic}/send", at=1, end=4)

    assert ([3], True) == (preview.offsets, "2 offsets of the selection cannot be sent" in preview.text)


@pytest.mark.slow
def test_the_overview_forgets_a_group_that_the_console_has_deleted():
    limits = PATIENT | {"console.attention:REUSE_SECONDS": 600}
    with Broker() as broker, console(broker.bootstrap_servers, limits=limits) as running:
        visitor = Visitor.with_link(running.link)
        broker.produce("orders", b"a")
        for group in ("kept", "deleted"):
            commit(broker.bootstrap_servers, group, "orders", 1)
        assert "Checked 2 groups" in visitor.get("/").text

        path = "/groups/deleted/delete"
        visitor.follow(visitor.post(path, **hidden_fields(visitor.get(path)), confirmed=1))

        assert "Checked 1 group " in visitor.get("/").text

"""The console's start, memory and pages, on one broker: python -m bench.console. Needs Linux."""

from __future__ import annotations

import os
import re
import statistics
import time
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from kbroker.testing import Broker, SchemaRegistry
from tests.support.console import Running, Visitor, commit, console
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import join
from tests.support.with_schemas import application, log, order

RECORDS, TOPICS, GROUPS = 300_000, 5_000, 100
SPARSE_GROUPS, WIDER_PARTITIONS = 2_000, 1_000
ROUNDS = 5


def memory(running: Running) -> str:
    status = Path(f"/proc/{running.pid}/status").read_text()
    now, peak = (int(re.search(rf"{name}:\s*(\d+)", status)[1]) * 1024 / 1e6 for name in ("VmRSS", "VmHWM"))
    return f"{now:.0f} MB, at most {peak:.0f} MB"


def time_page(visitor: Visitor, label: str, path: str) -> None:
    seconds = []
    for _ in range(ROUNDS):
        began = time.monotonic()
        assert 200 == visitor.get(path).status
        seconds.append(time.monotonic() - began)
    print(f"{label}: {1000 * statistics.median(seconds):.0f} ms")


def time_search(
    visitor: Visitor, running: Running, by: str, text: str, topic: str = "large", label: str = ""
) -> None:
    began = time.monotonic()
    page = visitor.get(f"/topics/{topic}", by=by, q=text)
    while more := page.link("Continue searching"):
        page = visitor.get(more)
    print(f"search by {by}{label}: {RECORDS / (time.monotonic() - began):,.0f} records/s; {memory(running)}")


def fill(broker: Broker) -> None:
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "message.max.bytes": 11_000_000})
    for name, partitions in {"large": 6, "wide": 500, "huge": 1}.items():
        broker.create_topic(name, partitions)
    for number in range(RECORDS):
        producer.produce("large", b'{"n": %d, "pad": "%s"}' % (number, b"x" * 1000), b"%d" % number)
        if number % 20 == 0:
            producer.produce("wide", b"x", b"%d" % number)
        if number % 20_000 == 0:
            producer.flush()
    for _ in range(6):
        producer.produce("huge", os.urandom(10_000_000))
    producer.flush()
    for number in range(GROUPS):
        commit(broker.bootstrap_servers, f"group-{number}", "large", 100 * number)


def time_schemas(broker: Broker) -> None:
    """Search Avro, Protobuf and the JSON of `fill` in a console that has a schema registry."""
    servers, producer = broker.bootstrap_servers, Producer({"bootstrap.servers": broker.bootstrap_servers})
    with SchemaRegistry(broker) as registry, application(servers, registry.url) as app:
        for topic, value in {"avro": order("Zoë", "12.5"), "protobuf": log("Köln")}.items():
            app.send(broker.create_topic(topic), value)
            (record,) = broker.records(topic)
            for number in range(1, RECORDS):
                producer.produce(topic, record.value)
                if number % 20_000 == 0:
                    producer.flush()
            producer.flush()
        with console(servers, "--schema-registry", registry.url, limits={}) as running:
            visitor = Visitor.with_link(running.link)
            time_search(visitor, running, "text", '"n": 7,', label=" with a registry")
            for topic in ("avro", "protobuf"):
                time_page(visitor, f"newest records in {topic}", f"/topics/{topic}")
                time_search(visitor, running, "text", "nowhere", topic, f" in {topic}")


def time_sparse_groups(broker: Broker) -> None:
    """Show many stopped groups, each with three offsets in a wide topic, in a new console."""
    broker.create_topic("wider", WIDER_PARTITIONS)
    for partition in range(WIDER_PARTITIONS):
        broker.produce("wider", "x", partition=partition)
    with RawClient(address_of(broker.bootstrap_servers)) as raw:
        for number in range(SPARSE_GROUPS):
            member = join(raw, f"job-{number}")
            assert 0 == member.commit_all({("wider", (number + at) % WIDER_PARTITIONS): 1 for at in range(3)})
            assert 0 == member.leave()
    with console(broker.bootstrap_servers, limits={}) as running:
        label = f"{SPARSE_GROUPS:,} groups on {WIDER_PARTITIONS:,} partitions, by lag"
        time_page(Visitor.with_link(running.link), label, "/groups?sort=lag")
        print(f"with these groups: {memory(running)}")


def add_topics(broker: Broker) -> None:
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    for created in admin.create_topics(
        [NewTopic(f"topic-{number}", 1, 1) for number in range(TOPICS)]
    ).values():
        created.result()


def main() -> None:
    with Broker({"message.max.bytes": 11_000_000}) as broker:
        began = time.monotonic()
        with console(broker.bootstrap_servers, limits={}) as running:
            visitor = Visitor.with_link(running.link)
            visitor.get("/")
            print(f"start to the first page: {time.monotonic() - began:.2f} s; {memory(running)}")
            fill(broker)
            time_page(visitor, "overview", "/")
            time_page(visitor, "newest records of 6 partitions", "/topics/large")
            time_page(visitor, "newest records of 500 partitions", "/topics/wide")
            time_page(visitor, "a group", "/groups/group-1")
            time_page(visitor, f"{GROUPS} groups", "/groups")
            time_page(visitor, "500 partitions", "/topics/wide/partitions")
            time_page(visitor, "a topic's configs", "/topics/large/configs")
            time_page(visitor, "one record", "/topics/large/records/0/0")
            time_page(visitor, "the preview of a reset", "/groups/group-1/reset?to=end")
            time_page(visitor, "users", "/users")
            time_page(visitor, "ACLs", "/acls")
            print(f"before the searches: {memory(running)}")
            time_search(visitor, running, "text", '"n": 7,')
            time_search(visitor, running, "jmespath", "value.n == `7`")
            time_page(visitor, "records of 10 MB", "/topics/huge")
            time_schemas(broker)
            add_topics(broker)
            time_page(visitor, f"list of {TOPICS:,} topics", "/topics?page=20")
            time_page(visitor, f"overview of {TOPICS:,} topics", "/")
            print(f"at the end: {memory(running)}")
    with Broker() as broker:
        time_sparse_groups(broker)


if __name__ == "__main__":
    main()

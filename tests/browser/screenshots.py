"""Make the manual's screenshots from clusters with a small shop's topics. `--all DIR`: every page, in three looks."""

from __future__ import annotations

import argparse
import json
import random
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from kbroker.testing import Broker, Cluster, SchemaRegistry
from tests.browser.chromium import chromium
from tests.support.console import commit, console
from tests.support.failed_jobs import FailedJobs
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import join

README_IMAGE = Path(__file__).parents[2] / "docs" / "console.png"
OVERVIEW_IMAGE = README_IMAGE.with_name("stuck-group.png")
LIMIT_S = 60
LOOKS = {"light": (1280, 800, "light"), "dark": (1280, 800, "dark"), "narrow": (390, 800, "light")}
PAGES = {
    "overview": "/",
    "broker": "/brokers/1",
    "broker-configs": "/brokers/1/configs",
    "topics": "/topics",
    "new-topic": "/new-topic",
    "records": "/topics/orders",
    "search": "/topics/orders?by=jmespath&q=value.total+>+`190`",
    "tail": "/topics/orders?live=1",
    "stored": "/topics/payments?stored=1",
    "no-records": "/topics/dead-letters",
    "record": "/topics/orders/records/0/3",
    "resend": "/topics/orders/records/0/3/resend",
    "produce": "/topics/orders/produce",
    "partitions": "/topics/orders/partitions",
    "configs": "/topics/customers/configs",
    "configure": "/topics/customers/configure?config=cleanup.policy",
    "delete": "/topics/orders/delete",
    "groups": "/groups",
    "group": "/groups/billing",
    "reset": "/groups/shipping/reset?to=beginning",
    "share-group": "/groups/jobs",
    "failed-jobs": "/groups/jobs/resend",
    "clients": "/clients",
    "users": "/users",
    "acls": "/acls",
    "trash": "/trash",
    "error": "/topics/missing",
}


def send_orders(producer, numbers):
    for number in numbers:
        choose = random.Random(number)
        order = {
            "id": 7_300_000_000_000_000_000 + number,
            "status": choose.choice(["placed", "paid", "shipped"]),
            "total": choose.randrange(500, 20_000) / 100,
            "currency": "EUR",
            "items": choose.randrange(1, 5),
        }
        headers = {"source": choose.choice(["web", "app"])}
        producer.produce(
            "orders", json.dumps(order), f"customer-{choose.randrange(100, 140)}", headers=headers
        )
        time.sleep(0.003)  # each has its own time
    producer.flush(LIMIT_S)


def fill(cluster):
    """Return a producer of orders, and a member of the group billing, which an open transaction holds back."""
    options = {"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0}
    for name, partitions in {"orders": 3, "payments": 1, "dead-letters": 1}.items():
        cluster.create_topic(name, partitions)
    cluster.create_topic("customers", 2, {"cleanup.policy": "compact"})
    producer = Producer(options)
    send_orders(producer, range(300))
    payer = Producer(options | {"transactional.id": "checkout-1", "compression.type": "zstd"})
    payer.init_transactions(LIMIT_S)
    for number, end in enumerate((payer.commit_transaction, payer.abort_transaction, None)):
        payer.begin_transaction()
        for value in (json.dumps({"order": number, "note": "paid by card " * 5}), b"\x00\x01\xfe\xff", None):
            payer.produce("payments", value, f"order-{number}", timestamp=int(1000 * (time.time() - 120)))
        payer.flush(LIMIT_S)
        if end:
            end(LIMIT_S)
    for group, more in {"shipping": [], "billing": [TopicPartition("payments", 0, 8)]}.items():
        consumer = Consumer(
            options | {"group.id": group, "client.id": f"{group}-1", "enable.auto.commit": False}
        )
        offsets = [TopicPartition("orders", index, 40 * index) for index in range(3)]
        consumer.commit(offsets=offsets + more, asynchronous=False)
    consumer.subscribe(["orders", "payments"])
    deadline = time.monotonic() + LIMIT_S
    while not consumer.assignment() and time.monotonic() < deadline:
        consumer.poll(0.1)
    return producer, (consumer, payer)


def fail_jobs(cluster):
    with FailedJobs(cluster, "jobs") as queue:
        queue.fail(*(json.dumps({"id": number, "text": "hello"}) for number in range(3)), key="customer-7")
        queue.forge(90, '{"id": 90}')
        queue.forge(91, None)
    commit(cluster.bootstrap_servers, "audit", "jobs", 0)


def shoot_all(browser, running, producer, folder, names):
    for look, (width, height, scheme) in LOOKS.items():
        page = browser.new_page(viewport={"width": width, "height": height}, color_scheme=scheme)
        page.goto(running.origin)
        page.screenshot(path=folder / f"token-{look}.png")
        page.goto(running.link)
        for name in names or PAGES:
            page.goto(running.origin + PAGES[name])
            if name in ("overview", "group"):
                send_orders(producer, range(random.randrange(400, 900)))
                page.reload()
            page.screenshot(path=folder / f"{name}-{look}.png")
        page.close()


def shoot_stuck_group(browser):
    """Keep the overview open until it has watched the group billing for a minute."""
    with (
        Broker() as broker,
        RawClient(address_of(broker.bootstrap_servers)) as client,
        console(broker.bootstrap_servers) as running,
    ):
        for number in range(100):
            broker.produce("orders", "order", timestamp=int(1000 * (time.time() - 300 + 3 * number)))
        for group, offset in {"billing": 7, "analytics": 100, "shipping": 100}.items():
            assert 0 == join(client, group, session_ms=600_000).commit("orders", offset)
        page = browser.new_page(viewport={"width": 1200, "height": 400})
        page.goto(running.link)
        page.get_by_text("stuck", exact=True).wait_for(timeout=3000 * LIMIT_S)
        page.screenshot(path=OVERVIEW_IMAGE)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", type=Path, metavar="DIR")
    parser.add_argument("pages", nargs="*", help="with --all: only these")
    arguments = parser.parse_args()
    with (
        Cluster(3) as cluster,
        SchemaRegistry(cluster) as registry,
        console(cluster.bootstrap_servers, "--schema-registry", registry.url) as running,
        chromium() as browser,
    ):
        producer, (consumer, _payer) = fill(cluster)
        if arguments.all:
            fail_jobs(cluster)
            shoot_all(browser, running, producer, arguments.all, arguments.pages)
        else:
            page = browser.new_page(viewport={"width": 1200, "height": 880})
            page.goto(running.link)
            page.goto(f"{running.origin}/topics/orders")
            page.locator("summary").nth(2).click()
            page.screenshot(path=README_IMAGE)
            shoot_stuck_group(browser)
        consumer.close()


if __name__ == "__main__":
    main()

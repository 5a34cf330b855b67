"""The overview, topics and records, as a person uses them."""

import json
import os

import pytest
from confluent_kafka import Producer
from playwright.sync_api import expect

from kbroker.testing import Cluster
from tests.support.console import LIMIT_S, console
from tests.support.waiting import eventually

MARKUP = '<img src=x id="injected"></pre></textarea>"\'&amp;'


def press(page, label):
    page.get_by_role("button", name=label, exact=True).or_(
        page.get_by_role("link", name=label, exact=True)
    ).click()


def test_the_overview_shows_the_broker_and_draws_the_rate_by_itself(page, peer, send):
    send(b"x")

    assert "token" not in page.url
    expect(page.get_by_role("region", name="Brokers")).to_contain_text(peer.plain.servers)
    expect(page.get_by_role("img", name="Records per second")).to_be_visible()
    expect(page.locator(".badge.big")).to_have_text("Healthy")


def test_a_topic_is_created_filled_configured_grown_and_deleted(page, broker):
    page.goto("/topics")
    press(page, "New topic")
    page.get_by_label("Letters, digits").fill("journey")
    page.get_by_label("Configs").fill("cleanup.policy=compact")
    press(page, "Create the topic")
    expect(page.locator(".note.ok")).to_contain_text(
        "kbroker topic create journey --config cleanup.policy=compact"
    )

    press(page, "Produce")
    expect(page.get_by_label("Key", exact=True)).to_be_focused()
    for text in ("anne", "{}", "source=web"):
        page.keyboard.type(text)
        page.keyboard.press("Tab")
    press(page, "Send the record")
    page.locator("summary").press("Enter")
    expect(page.locator("details dl")).to_have_text("sourceweb")
    press(page, "Send again")
    press(page, "Send the record")
    expect(page.locator(".key")).to_have_text(["anne", "anne"])

    press(page, "Configs")
    press(page, "Change retention.ms")
    page.get_by_label("Value").fill("7200000")
    press(page, "Set the value")
    press(page, "Change the config")
    expect(page.locator(".note.ok")).to_contain_text(
        "kbroker topic alter journey --config retention.ms=7200000"
    )

    page.get_by_role("link", name="Partitions").click()
    press(page, "Add partitions")
    expect(page.get_by_role("heading")).to_have_text("Expand journey from 1 to 2 partitions?")
    press(page, "Add partitions")
    expect(page.get_by_role("link", name="Partition 1")).to_be_visible()

    press(page, "Delete")
    press(page, "Delete the topic")
    expect(page.locator(".note.ok")).to_contain_text("kbroker topic delete journey")
    expect(page.get_by_role("link", name="journey")).to_have_count(0)


def test_markup_stays_text_and_large_numbers_stay_exact_also_in_the_live_tail(page, topic, send):
    page.goto(f"/topics/{topic}")
    press(page, "Live tail")
    expect(page.get_by_text("Waiting for records")).to_be_visible()

    send(MARKUP, key=MARKUP, headers=[(MARKUP, MARKUP)])
    expect(page.locator(".value")).to_have_text([MARKUP])
    send(json.dumps({MARKUP: 2**63 - 1}))

    expect(page.locator(".offset")).to_have_text(["1", "0"])
    expect(page.locator(".literal")).to_have_text("9223372036854775807")
    expect(page.locator("details dt, details dd")).to_have_text([MARKUP, MARKUP])
    expect(page.get_by_text("Waiting for records")).to_be_hidden()
    for path in (
        None,
        "/records/0/0",
        "/records/0/1",
        "/records/0/0/resend",
        f"?q={MARKUP}",
        f"?from={MARKUP}",
    ):
        if path:
            page.goto(f"/topics/{topic}{path}")
        assert 0 == page.locator("#injected").count()


def test_a_running_tail_names_a_partition_that_loses_its_leader_and_repeats_none_of_its_records(
    open_page, peer_kind
):
    if peer_kind == "kafka":
        pytest.skip("needs a cluster of kbroker")
    with Cluster(3) as cluster, console(cluster.bootstrap_servers) as running:
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})

        def send_to_all(value):
            for partition in range(3):
                producer.produce("single", value, partition=partition)
            assert 0 == producer.flush(LIMIT_S)

        cluster.create_topic("single", 3, replication_factor=1)
        send_to_all(b"old")
        page = open_page(running.link)
        page.goto("/topics/single?live=1")
        expect(page.locator(".value")).to_have_text(["old"] * 3)

        cluster.stop(2)
        expect(page.locator("#notes")).to_contain_text("is not shown")
        cluster.start(2)
        send_to_all(b"new")

        expect(page.locator(".value", has_text="new")).to_have_count(3)
        assert 6 == page.locator(".value").count()
        expect(page.locator("#notes")).to_be_empty()


def test_a_search_goes_on_by_itself_stops_on_request_and_resumes(page, topic, send):
    send(*(json.dumps({"n": number}) for number in range(120)))
    page.goto(f"/topics/{topic}")
    page.get_by_label("Search by").select_option("JMESPath")
    page.get_by_role("searchbox").fill("value.n >= `10`")
    page.keyboard.press("Enter")
    more = page.get_by_role("link", name="Continue searching")
    expect(page.locator(".offset").nth(49)).to_have_text("70")

    page.route("**/*at=*", lambda route: None)  # the next step of the search takes long
    more.click()
    press(page, "Stop")
    expect(more).to_be_visible()
    page.unroute_all()
    for shown in (100, 110):
        if page.locator(".offset").count() < shown:
            more.click()
        expect(page.locator(".offset").nth(shown - 1)).to_be_visible()

    expect(page.locator("#progress")).to_have_text("Searched all 120 offsets. Found 110 records.")
    expect(page.locator(".offset")).to_have_text([str(offset) for offset in range(119, 9, -1)])


def test_a_switch_shows_batches_markers_and_aborted_records(page, peer, topic):
    options = {"bootstrap.servers": peer.plain.servers, "transactional.id": topic, "compression.type": "gzip"}
    producer = Producer(options)
    producer.init_transactions(LIMIT_S)
    for end in (producer.abort_transaction, producer.commit_transaction, None):
        producer.begin_transaction()
        producer.produce(topic, b"x" * 500)
        producer.flush(LIMIT_S)
        if end:
            end(LIMIT_S)
    page.goto(f"/topics/{topic}")
    expect(page.locator(".offset")).to_have_text(["4", "2"])

    page.get_by_label("Batches and markers").click()

    expect(page.locator(".value .badge")).to_have_text(
        ["not stable", "commit marker", "abort marker", "aborted"]
    )
    expect(page.locator(".batch").first).to_contain_text("gzip")


def test_records_are_read_without_javascript_in_a_narrow_window(open_page, running, topic, send):
    send(*[b"x" * 300] * 60, os.urandom(10_000_000))
    page = open_page(running.link, java_script_enabled=False, viewport={"width": 360, "height": 700})

    for path in (
        "/",
        "/topics",
        "/groups",
        "/clients",
        "/users",
        "/acls",
        "/changes",
        f"/topics/{topic}/configs",
        f"/topics/{topic}/records/0/60",
    ):
        assert 200 == page.goto(path).status
        assert 360 >= page.evaluate("document.documentElement.scrollWidth"), path
    page.goto(f"/topics/{topic}")
    page.locator("summary").first.click()
    expect(page.get_by_text("only the beginning is shown")).to_be_visible()
    assert 360 >= page.evaluate("document.documentElement.scrollWidth")
    press(page, "Older →")
    expect(page.locator(".offset").last).to_have_text("0")
    with page.expect_download() as download:
        press(page, "Download")
    assert 61 == len(download.value.path().read_bytes().splitlines())


def test_the_list_of_topics_shows_rates_by_itself_and_sorts_by_them(page, broker, topic, send):
    idle = broker.create_topic(f"a-{topic}")
    page.goto(f"/topics?q={topic}")
    rows = page.get_by_role("region", name="Topics").locator("tbody tr")
    expect(rows.filter(has_text=idle).locator("td")).to_have_text([idle, "1", "1", "0", "0 B", "0", "0 B"])

    press(page, "Records/s")
    page.get_by_role("searchbox").fill("half typed")

    def busiest():
        send(*[b"x" * 1000] * 20)
        return rows.first.inner_text().split("\t")

    eventually(busiest, such_that=lambda cells: cells[0].strip() == topic and cells[-1].endswith("KiB"))
    expect(page.get_by_role("searchbox")).to_have_value("half typed")


def test_a_topics_configs_begin_with_its_own_and_then_retention(page, broker):
    page.goto(f"/topics/{broker.create_topic('ordered', config={'flush.ms': 1000})}/configs")

    names = page.locator("td.config > code").all_inner_texts()

    assert ["flush.ms", "retention.ms", "retention.bytes", "cleanup.policy"] == names[:4]

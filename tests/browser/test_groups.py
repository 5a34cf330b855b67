"""Groups of each kind: members, the reason for their lag, a reset, and deleting one."""

import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from playwright.sync_api import expect

from tests.support.console import LIMIT_S, PATIENT, commit, console
from tests.support.waiting import eventually

MARKUP = '<img src=x id="injected">/"&amp;'


@pytest.mark.parametrize("kind", ["classic", "consumer"])
def test_a_stuck_group_shows_its_record_member_and_transaction_and_skips_the_record(
    page, peer, peer_kind, topic, send, kind
):
    servers, group = peer.plain.servers, f"{kind} {MARKUP}"
    send(b"read")
    producer = Producer({"bootstrap.servers": servers, "transactional.id": group})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(topic, b"in the way", timestamp=int(1000 * (time.time() - 120)))
    producer.flush(LIMIT_S)
    commit(servers, group, topic, 1)
    options = {"group.id": group, "client.id": MARKUP, "group.protocol": kind, "enable.auto.commit": False}
    with closing(Consumer({"bootstrap.servers": servers, **options})) as consumer:
        consumer.subscribe([topic])
        eventually(lambda: consumer.poll(0.1) or consumer.assignment(), "the member has its partition")
        page.goto("/groups")
        page.get_by_role("link", name=group).click()

        expect(page.get_by_text(f"{kind} group")).to_be_visible()
        for words in (f"wait at offset 1 for the transaction of {group}", f"{MARKUP} at", "in the way"):
            expect(page.locator(".reason")).to_contain_text(words)
        expect(page.get_by_role("region", name="Members")).to_contain_text(f"{topic} 0")
        if kind == "classic":
            expect(page.get_by_role("img", name="Lag")).to_be_visible()
            expect(page.locator(".reason")).to_contain_text("at offset 1 for at least")
        assert 0 == page.locator("#injected").count()
        page.get_by_role("link", name="Reset this partition").click()
        page.get_by_label("To the position").fill("2")
        page.get_by_role("button", name="Preview").click()
        words = "Stop its consumers first" if peer_kind == "kafka" else "within 30 seconds is removed"
        expect(page.get_by_text(words)).to_be_visible()

    page.reload()
    expect(page.get_by_role("region", name="Preview")).to_contain_text("skips offset 1")
    page.get_by_role("button", name="Reset to these offsets").click()
    expect(page.locator(".figures")).to_contain_text("caught up")

    page.get_by_role("link", name="Delete").click()
    page.get_by_role("button", name="Delete the group").click()
    expect(page.locator(".note.ok")).to_contain_text(f"Deleted {group}.")
    expect(page.get_by_role("link", name=group)).to_have_count(0)


@pytest.mark.parametrize("has_scripts", [True, False])
def test_a_running_group_skips_a_record_and_the_page_shows_the_result_by_itself(
    open_page, running, peer, peer_kind, topic, send, has_scripts
):
    if peer_kind == "kafka":
        pytest.skip("Apache Kafka cannot reset a running group")
    send(b"read", b"poison", b"next")
    commit(peer.plain.servers, topic, topic, 1)
    options = {"group.id": topic, "enable.auto.commit": False, "heartbeat.interval.ms": 100}
    page = open_page(running.link, java_script_enabled=has_scripts, viewport={"width": 390, "height": 800})
    with closing(Consumer({"bootstrap.servers": peer.plain.servers, **options})) as consumer:
        consumer.subscribe([topic])
        assert [1, 2] == [each.offset() for each in consumer.consume(2, LIMIT_S)]
        page.goto(f"/groups/{topic}/reset?to=2")

        page.get_by_role("button", name="Reset to these offsets").click()

        expect(page.locator("#outcome")).to_contain_text("In progress")
        assert b"next" == consumer.poll(LIMIT_S).value()
        consumer.commit(asynchronous=False)
        expect(page.locator("#outcome")).to_contain_text("Verified")
    expect(page.get_by_role("region", name="Result")).to_contain_text("skips offset 1")
    assert page.locator("html, .scroll").evaluate_all("all => all.every(e => e.scrollWidth <= e.clientWidth)")


def test_the_overview_leads_from_a_stuck_group_to_its_record_and_then_drops_the_group(
    open_page, peer, topic, send
):
    servers, group = peer.plain.servers, f"blocked {MARKUP}"
    send(b"read", b"poison", timestamp=int(1000 * (time.time() - 600)))
    commit(servers, group, topic, 1)
    limits = PATIENT | {"client.progress.group_status:STUCK_SECONDS": 1, "console.attention:REUSE_SECONDS": 0}
    options = {"bootstrap.servers": servers, "group.id": group, "enable.auto.commit": False}
    with closing(Consumer(options)) as consumer, console(servers, limits=limits) as running:
        consumer.subscribe([topic])
        eventually(lambda: consumer.poll(0.1) or consumer.assignment(), "the member has its partition")
        page = open_page(running.link, viewport={"width": 390, "height": 800})
        row = page.get_by_role("region", name="Groups that need attention").get_by_role("row", name=group)

        expect(row.locator(".badge")).to_have_text("stuck")
        expect(row).to_contain_text(f"{topic}-0 at offset 1")
        expect(page.locator(".badge.big")).to_have_text("Healthy")
        assert 0 == page.locator("#injected").count()
        assert page.locator("html").evaluate("e => e.scrollWidth <= e.clientWidth")
        page.get_by_role("link", name="Show all groups that are behind").click()
        expect(page.get_by_role("row", name=group).locator(".badge")).to_have_text(["Stable", "stuck"])
        page.go_back()
        row.get_by_role("link").click()
        expect(page.get_by_role("heading", name="Where it is stuck")).to_be_visible()
        expect(page.locator(".reason")).to_contain_text("poison")

        page.goto("/")
        expect(row).to_be_visible()
        consumer.commit(offsets=[TopicPartition(topic, 0, 2)], asynchronous=False)
        expect(row).to_have_count(0)
        expect(page.locator("#groups-checked")).to_contain_text("Checked")


def test_a_phone_shows_the_lags_of_a_topics_groups_whole_and_sorts_by_them(
    open_page, running, peer, topic, send
):
    send(b"a", b"b")
    names = [f"a.long.name_of_a.consumer.group.in.{topic}.{each}" for each in ("ahead", "behind")]
    for name, offset in zip(names, (1, 0), strict=True):
        commit(peer.plain.servers, name, topic, offset)
    page = open_page(running.link, viewport={"width": 390, "height": 800})
    page.goto(f"/topics/{topic}/groups")

    page.get_by_role("link", name="Lag", exact=True).click()

    expect(page.locator("td.name")).to_have_text(names[::-1])
    for path in ("/groups", f"/groups/{names[0]}", "/topics", f"/topics/{topic}/configs"):
        page.goto(path)
        assert page.locator("html, .scroll").evaluate_all(
            "all => all.every(e => e.scrollWidth <= e.clientWidth)"
        ), path

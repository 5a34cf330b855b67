"""Narrow windows, large text, and pages that refresh themselves."""

import pytest
from playwright.sync_api import expect

from kbroker.testing import Cluster
from tests.support.console import commit, console

# The elements whose content is wider than they are. Records and fields are cut off on purpose.
OVERFLOWING = """all => all
    .filter(each => !each.matches("input, select, .key, .value") && !each.closest("details .record, svg"))
    .filter(each => each.clientWidth && each.scrollWidth > each.clientWidth + 1)
    .map(each => each.tagName + "." + each.className)"""


def test_nothing_on_a_phone_needs_scrolling_sideways(open_page, running, peer, peer_kind, topic, send):
    send(b"value")
    commit(peer.plain.servers, topic, topic, 0)
    page = open_page(running.link, viewport={"width": 340, "height": 700})
    paths = ["/", "/topics", f"/topics/{topic}", f"/topics/{topic}/send", f"/groups/{topic}/reset?to=end"]

    for path in paths + ["/clients"] * (peer_kind != "kafka"):  # Kafka has no request that lists clients
        assert 200 == page.goto(path).status
        assert [] == page.locator("body, header *, main *").evaluate_all(OVERFLOWING), path


def test_tables_fit_a_window_that_is_just_too_wide_for_stacked_rows(open_page, running, broker, peer, topic):
    name = broker.create_topic(f"{topic}.payments.eu-west-1.settlement-events.v2")
    broker.produce(name, b"value")
    commit(peer.plain.servers, f"{topic}-billing-settlement-service", name, 0)
    page = open_page(running.link, viewport={"width": 840, "height": 700})

    for path in "/", "/topics", "/groups", f"/groups/{topic}-billing-settlement-service":
        assert 200 == page.goto(path).status
        assert [] == page.locator("body, .scroll").evaluate_all(OVERFLOWING), path


def test_large_text_keeps_a_gap_between_the_time_and_the_partition(page, topic, send):
    send(b"value")
    page.goto(f"/topics/{topic}")

    page.locator(".records summary").evaluate("row => row.style.fontSize = '20px'")

    assert [] == page.locator(".time").evaluate_all(OVERFLOWING)


def test_the_focus_stays_on_its_topic_when_another_is_listed_before_it(page, broker, topic):
    page.goto(f"/topics?q={topic}")
    page.get_by_role("link", name=topic, exact=True).focus()

    earlier = broker.create_topic(f"a-{topic}")

    expect(page.get_by_role("link", name=earlier)).to_be_visible()
    expect(page.get_by_role("link", name=topic, exact=True)).to_be_focused()


def test_the_open_pages_of_a_broker_notice_that_it_stops(open_page, peer_kind):
    if peer_kind == "kafka":
        pytest.skip("needs a cluster of kbroker")
    with Cluster(3) as cluster, console(cluster[0].bootstrap_servers) as running:
        pages = [open_page(running.link) for _ in range(2)]
        for page, path in zip(pages, ("/brokers/1", "/brokers/1/configs"), strict=True):
            page.goto(path)
            expect(page.locator(".badge.big").first).to_have_text("serving")

        cluster.stop(1)

        for page in pages:
            expect(page.locator(".badge.big").first).to_have_text("down")

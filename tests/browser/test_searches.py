"""Searches that the page's script continues: a count, and a search whose records are deleted while it pauses."""

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from playwright.sync_api import expect

from tests.support.console import LIMIT_S, PATIENT, console


def test_a_count_runs_to_the_end_without_a_pause(open_page, peer, broker, topic):
    name = broker.create_topic(f"{topic}-three", 3)
    for partition in range(3):
        broker.produce(name, *[b"paid", b"cancelled"] * 60, partition=partition)
    steps = ("FIRST_SEARCH_SECONDS", "SEARCH_SECONDS", "STEP_SECONDS_MAX")
    limits = PATIENT | {f"console.pages.records:{each}": 0 for each in steps}
    with console(peer.plain.servers, limits=limits) as running:
        page = open_page(running.link)
        page.goto(f"/topics/{name}")
        page.get_by_role("searchbox").fill("paid")

        page.get_by_role("button", name="Count").click()

        expect(page.locator("#progress")).to_contain_text("Searched all 360 offsets. Found 180 records.")
        expect(page.locator(".offset")).to_have_count(0)
        page.get_by_role("button", name="Show").click()
        expect(page.locator(".value").first).to_have_text("paid")


def test_a_paused_search_says_that_its_other_records_were_deleted(page, peer, topic, send):
    send(*[b"paid"] * 120)
    page.goto(f"/topics/{topic}?q=paid")
    expect(page.locator(".offset")).to_have_count(50)
    admin = AdminClient({"bootstrap.servers": peer.plain.servers})
    [deletion] = admin.delete_records([TopicPartition(topic, 0, 120)]).values()
    deletion.result(LIMIT_S)

    page.get_by_role("link", name="Continue searching").click()

    expect(page.locator("#notes")).to_contain_text("deleted during this search, so 70 offsets could not be")
    expect(page.locator("#progress")).to_contain_text("Searched 50 offsets. Found 50 records.")

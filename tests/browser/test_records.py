"""Records of Java's, Connect's and Python's serializers, as a person reads, finds and sends them."""

import json

from confluent_kafka import Producer
from playwright.sync_api import expect

from tests.support.console import LIMIT_S
from tests.support.serialized import JAVA
from tests.support.waiting import eventually


def test_records_of_other_programs_are_readable_and_what_is_copied_finds_them(
    open_page, running, topic, send
):
    send(JAVA["long"], key=JAVA["integer"])
    send(JAVA["connect-value"], key=JAVA["connect-key"])
    send(json.dumps({"note": "заказ 注文", "score": float("nan")}), key=JAVA["double"])
    page = open_page(running.link, permissions=["clipboard-read", "clipboard-write"])
    page.goto(f"/topics/{topic}")

    page.get_by_label("Key as").select_option("floating point")
    expect(page.locator(".key").first).to_have_text("float64 19.99")
    page.goto(f"/topics/{topic}")
    expect(page.locator(".key").last).to_have_text("int32 1003")
    expect(page.locator(".value")).to_contain_text(["заказ 注文", '"column_0":"Zoë"', "int64 1234567"])

    for row, offset in enumerate(("2", "1")):
        page.goto(f"/topics/{topic}")
        page.locator("summary").nth(row).click()
        page.get_by_role("button", name="Copy the value").click()
        expect(page.get_by_text("Copied")).to_be_visible()
        page.get_by_role("searchbox").press("Control+V")
        page.keyboard.press("Enter")
        expect(page.locator(".offset")).to_have_text([offset])


def test_the_row_of_a_gap_stays_while_the_tail_goes_on(page, topic, send):
    page.goto(f"/topics/{topic}?live=1")
    page.route("**/*since=*", lambda route: route.abort())  # the whole burst comes between two steps
    send(*[b"burst"] * 120)
    page.unroute_all()
    expect(page.locator(".gap")).to_contain_text("70 offsets skipped")

    send(b"after")

    expect(page.locator(".value").first).to_have_text("after")
    page.locator(".gap").get_by_role("link").click()
    expect(page.locator(".offset").first).to_have_text("69")


def test_download_and_send_act_on_a_search_that_was_only_typed(page, topic, send):
    send(b"paid", b"cancelled", b"paid")
    page.goto(f"/topics/{topic}")
    page.get_by_role("searchbox").fill("paid")

    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    page.get_by_role("button", name="Send to a topic").click()

    assert 2 == len(download.value.path().read_bytes().splitlines())
    expect(page.get_by_role("heading", level=1)).to_have_text("Send 2 records to a topic")
    expect(page.locator("#selected")).to_contain_text("that contain the text paid")


def test_a_tail_takes_a_new_search_and_goes_on_until_it_is_stopped(page, topic, send):
    page.goto(f"/topics/{topic}?from=1&until=2")
    page.get_by_role("button", name="Live tail").click()
    expect(page.locator("#tail")).to_contain_text("Only the newest 200 rows are kept")
    page.get_by_role("searchbox").fill("paid")
    with page.expect_navigation():
        page.get_by_role("button", name="Show").click()

    send(b"paid", b"cancelled", b"paid")

    expect(page.locator(".offset")).to_have_text(["2", "0"])
    page.get_by_role("button", name="Stop live tail").click()
    expect(page.locator("#progress")).to_contain_text("Found 2 records.")


def test_a_tail_drops_the_rows_of_a_topic_that_was_recreated(page, broker, topic, send):
    send(b"old", b"old")
    page.goto(f"/topics/{topic}?live=1")
    expect(page.locator(".value")).to_have_text(["old"] * 2)

    broker.delete_topic(topic)
    broker.create_topic(topic)
    for _ in range(3):
        broker.produce(topic, b"new")

    expect(page.locator(".value")).to_have_text(["new"] * 3)
    expect(page.locator("#recreated")).to_be_visible()


def test_a_failed_send_is_continued_without_the_refused_record(page, broker, topic, send):
    target = broker.create_topic(f"{topic}-small", config={"max.message.bytes": 1000})
    send(b"a", b"b" * 2000, b"c")
    page.goto(f"/topics/{topic}/send")
    page.get_by_role("textbox", name="Topic").fill(target)
    page.get_by_role("button", name="Send 3 records").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Sent 1 of 3 records")

    page.reload()
    page.get_by_role("button", name="Continue without the refused record").click()

    expect(page.locator(".note.ok")).to_contain_text("In total, 2 sent and 1 skipped.")
    assert [b"a", b"c"] == [each.value for each in broker.records(target)]


def test_records_behind_an_open_transaction_are_sent_once_it_has_ended(page, peer, broker, topic, send):
    target = broker.create_topic(f"{topic}-target")
    producer = Producer({"bootstrap.servers": peer.plain.servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(topic, b"inside")
    assert 0 == producer.flush(LIMIT_S)
    send(b"after")
    page.goto(f"/topics/{topic}")
    page.get_by_role("button", name="Download").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("The download would be incomplete")
    page.goto(f"/topics/{topic}/send")

    producer.commit_transaction(LIMIT_S)

    def is_offered():
        with page.expect_navigation():
            page.get_by_role("link", name="Check again").click()
        return page.get_by_role("textbox", name="Topic").count()

    eventually(is_offered)
    page.get_by_role("textbox", name="Topic").fill(target)
    page.get_by_role("button", name="Send 2 records").click()
    expect(page.locator(".value")).to_have_text(["after", "inside"])


def test_a_dead_letter_is_edited_and_a_search_is_sent_to_another_topic(page, broker, topic, send):
    target = broker.create_topic(f"{topic}-retry")
    headers = [("kafka_dlt-original-timestamp", JAVA["time"]), ("cause", b"timeout")]
    send(b'\n{"total": -1}', key=JAVA["integer"], headers=headers)
    page.goto(f"/topics/{topic}/records/0/0")

    page.get_by_role("link", name="Edit and send").click()
    value = page.locator("textarea[name=value]")
    value.fill(value.input_value().replace("-1", "1"))
    page.get_by_role("button", name="Send the record").click()
    page.get_by_role("searchbox").fill('"total": 1')
    page.keyboard.press("Enter")
    expect(page.locator(".offset")).to_have_text(["1"])
    page.get_by_role("button", name="Send to a topic").click()
    page.get_by_role("textbox", name="Topic").fill(target)
    page.get_by_role("button", name="Send 1 record").click()

    expect(page.locator(".note.ok")).to_contain_text(f"Sent 1 record to {target}.")
    assert [(JAVA["integer"], b'\n{"total": 1}', tuple(headers))] == [
        each[2:] for each in broker.records(target)
    ]


def test_values_get_the_room_that_the_keys_do_not_need(page, topic, send):
    widths = []
    for key in (None, b"customer-12345", b"a key that needs its share of the row"):
        send(b"value", key=key)
        page.goto(f"/topics/{topic}")
        widths.append(page.locator(".value").first.bounding_box()["width"])
        assert (
            page.locator(".key").first.evaluate("key => key.scrollWidth <= key.clientWidth") or len(key) > 14
        )

    assert widths[0] > widths[1] > widths[2]


def test_a_live_tail_shows_how_the_transaction_of_a_record_has_ended(page, peer, topic):
    producer = Producer({"bootstrap.servers": peer.plain.servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    page.goto(f"/topics/{topic}?live=1")
    rows = page.locator("#records .value")

    for end, value in (producer.abort_transaction, "undone"), (producer.commit_transaction, "kept"):
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(LIMIT_S)
        expect(rows.first).to_have_text(f"not stable {value}")
        end(LIMIT_S)

    expect(rows).to_have_text(["kept", "aborted undone"])

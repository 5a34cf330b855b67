"""Records of Java's, Connect's and Python's serializers, as a person reads, finds and sends them."""

import json

from playwright.sync_api import expect

from tests.support.serialized import JAVA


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
    page.get_by_role("link", name="Send to a topic").click()
    page.get_by_label("Topic").fill(target)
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

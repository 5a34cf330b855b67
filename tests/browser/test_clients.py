"""The page of connected clients."""

import pytest
from playwright.sync_api import expect

from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.groups import HeartbeatRequest
from tests.support.raw_client import RawClient, fetch_request

HOSTILE = "<img src=x onerror=alert(1)>'"


@pytest.fixture(autouse=True)
def only_kbroker(peer_kind):
    if peer_kind == "kafka":
        pytest.skip("Kafka lists no clients")


def test_a_row_shows_a_name_as_text_and_leads_to_its_quota(page, peer):
    hello = ApiVersionsRequest(client_software_name="sarama", client_software_version="1.4")
    address = ("127.0.0.1", peer.port)
    with RawClient(address, client_id=HOSTILE) as hostile, RawClient(address, client_id=None) as nameless:
        hostile.ask(hello, 3)
        nameless.ask(ApiVersionsRequest(), 0)

        page.goto("/users")  # while the overview refreshes itself, the console is a busy client
        page.get_by_role("link", name="Clients").click()
        expect(page.locator("tbody td:nth-child(2) > :first-child")).to_have_text(["none", HOSTILE])
        expect(page.get_by_text("Open connections only")).to_be_visible()
        command, warning = page.locator(".command code:visible"), page.locator(".note:visible")
        expect(command).to_have_count(0)

        page.get_by_role("link", name="Limit").first.click()
        expect(command).to_contain_text("--default-client-id")
        expect(warning).to_contain_text("limits each client id")
        page.get_by_role("link", name="Limit").last.click()
        expect(command).to_contain_text("""--client-id '<img src=x onerror=alert(1)>'"'"''""")

        page.get_by_role("searchbox").fill("SARAMA")
        page.keyboard.press("Enter")
        expect(page.locator("tbody td:nth-child(3)")).to_have_text(["sarama 1.4"])


def test_a_topic_leads_to_its_clients_whose_table_fits_900_pixels(page, peer, topic):
    address = ("127.0.0.1", peer.port)
    with RawClient(address, client_id="kafka-python-3.0.13") as reader, RawClient(address) as other:
        reader.ask(fetch_request(topic), 12)
        reader.ask(HeartbeatRequest(group_id=HOSTILE), 4)
        other.ask(ApiVersionsRequest(), 0)
        page.set_viewport_size({"width": 900, "height": 800})
        page.goto(f"/topics/{topic}/configs")

        page.get_by_label("Topic views").get_by_role("link", name="Clients").click()

        expect(page.locator("tbody td:nth-child(5) a")).to_have_text([topic, HOSTILE])
        expect(page.locator("tbody tr:visible")).to_have_count(1)
        assert page.locator(".scroll").evaluate("e => e.scrollWidth <= e.clientWidth")
        expect(page.get_by_text("In/s is the bytes per second")).to_be_visible()

        page.set_viewport_size({"width": 360, "height": 800})
        label = page.locator("td[data-label='In/s']").evaluate("e => getComputedStyle(e, '::before').content")
        assert label.startswith('"In/s"')

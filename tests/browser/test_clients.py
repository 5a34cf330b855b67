"""The page of connected clients."""

import pytest
from playwright.sync_api import expect

from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from tests.support.raw_client import RawClient

HOSTILE = "<img src=x onerror=alert(1)>'"


def test_a_row_shows_a_name_as_text_and_leads_to_its_quota(page, peer, peer_kind):
    if peer_kind == "kafka":
        pytest.skip("Kafka lists no clients")
    hello = ApiVersionsRequest(client_software_name="sarama", client_software_version="1.4")
    address = ("127.0.0.1", peer.port)
    with RawClient(address, client_id=HOSTILE) as hostile, RawClient(address, client_id=None) as nameless:
        hostile.ask(hello, 3)
        nameless.ask(ApiVersionsRequest(), 0)

        page.goto("/users")  # while the overview refreshes itself, the console is a busy client
        page.get_by_role("link", name="Clients").click()
        expect(page.locator("tbody td:nth-child(2)")).to_have_text(["none", HOSTILE])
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

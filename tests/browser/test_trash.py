"""A person deletes a topic, and finds it in the trash."""

from playwright.sync_api import expect

from kbroker.testing import Broker
from tests.support.console import console
from tests.support.trashing import OPTIONS, filled


def test_a_deleted_topic_is_in_the_trash_with_its_command(open_page):
    with Broker(OPTIONS) as broker, console(broker.bootstrap_servers) as running:
        filled(broker, "orders")
        page = open_page(running.link, viewport={"width": 360, "height": 700})
        command = f"kbroker trash restore orders -b {broker.bootstrap_servers}"

        page.goto("/topics/orders/delete")
        page.get_by_role("button", name="Delete the topic").click()
        expect(page.locator(".note.ok")).to_contain_text(command)
        page.get_by_role("link", name="Trash").click()

        expect(page.get_by_role("region", name="Trash").get_by_text(command)).to_be_visible()
        assert 360 >= page.evaluate("document.documentElement.scrollWidth")

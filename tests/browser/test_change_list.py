"""A person changes a config, and finds the command that reverts it."""

from playwright.sync_api import expect

from kbroker.testing import Broker
from tests.support.console import console


def test_a_topics_changes_show_the_command_that_brings_back_the_old_value(open_page):
    with Broker() as broker, console(broker.bootstrap_servers) as running:
        broker.create_topic("orders", 1, {"segment.ms": "7200000"})
        page = open_page(running.link, viewport={"width": 360, "height": 700})
        page.goto("/topics/orders/configure?config=segment.ms")
        page.get_by_role("textbox").fill("1h")
        page.get_by_role("textbox").press("Enter")
        page.get_by_role("button", name="Change the config").click()

        page.get_by_label("Topic views").get_by_role("link", name="Changes").click()
        page.get_by_text("How to revert").click()

        expect(page.get_by_text("7200000 (2 h) -> 3600000 (1 h)")).to_be_visible()
        expect(page.get_by_text("kbroker config set topic orders segment.ms=7200000 -b ")).to_be_visible()
        assert 360 >= page.evaluate("document.documentElement.scrollWidth")

"""Every form that makes a change takes effect once. The forms come from the table of pages, so a new one is covered."""

from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from kbroker.console.app import PAGES, Use
from tests.support.console import commit
from tests.support.failed_jobs import FailedJobs

CHANGING_PATHS = [row.path for row in PAGES if row.use is Use.CHANGE]
# The query that every page is opened with, and the text for the fields of these names. A new form may need an entry.
QUERY = "config=retention.ms&to=0"
TYPED = {"value": "3600000"}
QUESTIONS_MAX = 3


@pytest.fixture
def scene(request, broker, peer, peer_kind):
    """Create a topic with a record and an idle group of the same name, and an empty topic to send to."""
    path = request.getfixturevalue("path")
    name = f"once-{CHANGING_PATHS.index(path)}"
    broker.create_topic(f"{name}-target")
    with ExitStack() as stack:
        if peer_kind != "kafka":
            queue = stack.enter_context(FailedJobs(broker, name))
            queue.fail(b"job", key=b"k")
            queue.member.leave()
        elif path == "/groups/{name}/resend":
            pytest.skip("resending needs kbroker's dead letters")
        else:
            broker.produce(broker.create_topic(name), b"job", key=b"k")
            commit(peer.plain.servers, name, name, 1)
        yield name


def form_of(page):
    return page.locator("main form[method=post]").first


def press(page):
    with page.expect_navigation():
        form_of(page).locator("button:not([type=button])").first.click()


def double_click(button):
    """Click twice. Unlike a mouse, the script cannot hit the next page if that arrives between the clicks."""
    button.evaluate("button => { button.click(); setTimeout(() => button.click(), 20); }")


@pytest.mark.parametrize("path", CHANGING_PATHS)
def test_a_form_that_is_submitted_from_two_tabs_takes_effect_once(open_page, running, broker, scene, path):
    def contents():
        return {topic: len(broker.records(topic)) for topic in broker.topics() if topic.startswith(scene)}

    first = open_page(running.link, java_script_enabled=False)
    second = first.context.new_page()
    typed = TYPED | {"topic": f"{scene}-target" if "{name}" in path else f"{scene}-new"}
    for tab in first, second:
        tab.goto(f"{path.format(name=scene, partition=0, offset=0)}?{QUERY}")
        for name, text in typed.items():
            for field in form_of(tab).locator(f"[name={name}]:visible").all():
                field.fill(text)

    for _ in range(QUESTIONS_MAX):
        # A confirmation must carry what it showed, or else it would never be asked again.
        assert (
            form_of(first).locator("[name=confirmed]").count()
            == form_of(first).locator("[name=facts]").count()
        )
        press(first)
        if first.locator(".note.ok").count():
            break
        press(second)
    result, after_first = first.locator(".note.ok strong").inner_text(), contents()
    press(second)

    expect(second.locator("#repeat q")).to_have_text(result)
    expect(second.locator(".note.ok")).to_have_count(0)
    expect(second.locator("#repeat")).to_contain_text(
        "Nothing was done this time. You already made this change at"
    )
    assert (first.url, after_first) == (second.url, contents())


def test_a_double_click_and_back_send_nothing_twice_and_do_it_again_sends_once_more(
    page, broker, topic, send
):
    target = broker.create_topic(f"{topic}-copy")
    send(b"a", b"b")
    page.goto(f"/topics/{topic}/send")
    page.locator("[name=topic]").fill(target)

    double_click(page.get_by_role("button", name="Send 2 records"))
    expect(page.locator(".note.ok, #repeat")).to_contain_text("Sent 2 records")
    send(b"c")
    page.go_back()
    page.locator("[name=topic]").fill(target)
    page.get_by_role("button", name="Send 3 records").click()
    expect(page.locator("#repeat")).to_contain_text("You already sent 2 of this form's 3 offsets")
    assert 2 == len(broker.records(target))

    double_click(page.get_by_role("button", name="Do it again"))

    expect(page.locator(".note.ok, #repeat")).to_contain_text("Sent 3 records")
    assert 5 == len(broker.records(target))


def test_a_previewed_reset_is_changed_only_through_a_new_preview(page, peer, topic, send):
    send(b"a", b"b", b"c")
    commit(peer.plain.servers, topic, topic, 0)
    page.goto(f"/groups/{topic}/reset?to=1")
    assert 0 == page.locator("main input:visible").count()

    page.get_by_role("link", name="Change the position").click()
    expect(page.get_by_label("To the position")).to_have_value("1")
    page.get_by_label("To the position").fill("2")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("region", name="Preview")).to_contain_text("skips offsets 0 to 1")
    commit(peer.plain.servers, topic, topic, 3)
    page.get_by_role("button", name="Reset to these offsets").click()

    expect(page.get_by_role("alert")).to_contain_text("Nothing was done")
    expect(page.get_by_role("region", name="Preview")).to_contain_text("repeats offset 2")

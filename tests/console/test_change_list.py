"""The Changes page, its links from other pages, and its commands."""

import html
import re
import shlex

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.testing import Broker
from tests.support.console import console
from tests.support.trashing import overrides
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
GROUP = " <script>x</script>\u202e"


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        for name in "orders", "other":
            running.create_topic(name, 1, {"retention.ms": "7776000000"})
        yield running


@pytest.fixture(scope="module")
def running(broker):
    with console(broker.bootstrap_servers) as started:
        yield started


def run(broker, *words):
    result = CliRunner().invoke(main, [*words, "-b", broker.bootstrap_servers])
    assert 0 == result.exit_code, result.stderr
    return result.stdout


def changes_of(visitor, path):
    [link] = re.findall(r'href="(/changes\?.*?)"', visitor.get(path).body.decode())
    return visitor.get(html.unescape(link))


def commands_in(page):
    return [
        shlex.split(html.unescape(each))
        for each in re.findall(r"<code>kbroker (.*?)</code>", page.body.decode())
    ]


def test_a_topics_page_leads_to_its_changes_and_their_commands_revert_them(broker, visitor):
    for name in "orders", "other":
        run(broker, "config", "set", "topic", name, "retention.ms=7d")

    page = changes_of(visitor, "/topics/orders/configs")

    assert "7776000000 (90 d) -> 604800000 (7 d)" in page.text
    assert "The list is complete since" in page.text
    revert, listing = commands_in(page)
    assert 2 == len(run(broker, *listing).splitlines())
    run(broker, *revert)
    assert ["7776000000", "604800000"] == [
        overrides(broker, name)["retention.ms"] for name in ("orders", "other")
    ]
    assert "has changed this again" in visitor.get("/changes", topic="orders").text


def test_a_groups_page_leads_to_its_changes_in_which_its_name_stays_text(broker, visitor):
    broker.commit_offsets(GROUP, "other", {0: 0})
    run(broker, "config", "set", "group", GROUP, "consumer.session.timeout.ms=50000")

    page = changes_of(visitor, "/groups/%20%3Cscript%3Ex%3C%2Fscript%3E%E2%80%AE")

    rows = page.body.decode().partition("<table")[2]
    assert "(not set) -> 50000" in page.text
    assert ("<script>" not in rows, "\u202e" not in rows, "\\u202e" in rows) == (True, True, True)


def test_with_a_topic_a_reset_is_reverted_only_in_that_topic(broker, visitor):
    for name in "a", "b":
        broker.create_topic(name)
    run(
        broker,
        *["group", "reset-offsets", "both", "--topic", "a", "--topic", "b", "--to", "earliest", "--execute"],
    )

    [revert, _] = eventually(
        lambda: commands_in(visitor.get("/changes", topic="a", group="both")),
        such_that=lambda found: len(found) > 1,
    )

    assert (True, False) == ("a:0" in revert, "b:0" in revert)


def test_a_brokers_page_leads_to_its_changes(broker, visitor):
    run(broker, "config", "set", "broker", "", "log.roll.ms=1h")

    assert 1 == changes_of(visitor, "/brokers/0").body.count(b'<tr class="change">')


def test_the_form_selects_by_time_and_author_and_names_an_invalid_value(visitor):
    assert "No matching changes" not in visitor.get("/changes", since="1h", by="ANONYMOUS").text
    for fields in {"until": "1h"}, {"since": "2099-01-01"}, {"by": "anne"}, {"user": "anne"}:
        assert "No matching changes" in visitor.get("/changes", **fields).text
    for fields, words in ({"since": "soon"}, "not a valid time"), ({"broker": "x"}, "whole number"):
        page = visitor.get("/changes", **fields)
        assert (400, True) == (page.status, words in page.text)

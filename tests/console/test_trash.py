"""The console's deletions say whether they are final and how to undo them, and the Trash page lists them."""

import html
import re
import shlex

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.testing import Broker
from tests.support.console import Visitor, console, hidden_fields
from tests.support.trashing import OPTIONS, contents, filled

pytestmark = pytest.mark.slow
KEEP = "kbroker.trash.keep.ms"


@pytest.fixture(scope="module")
def broker():
    with Broker(OPTIONS) as running:
        yield running


@pytest.fixture(scope="module")
def running(broker):
    with console(broker.bootstrap_servers) as started:
        yield started


def restores_in(page):
    return [
        html.unescape(each)
        for each in re.findall(r"<code>kbroker (trash restore .*?)</code>", page.body.decode())
    ]


def run(command):
    result = CliRunner().invoke(main, shlex.split(command))
    assert 0 == result.exit_code, result.stderr


def confirmed(visitor, path):
    question = visitor.get(path)
    assert "The trash usually keeps what is deleted for 1 h." in question.text
    return visitor.follow(visitor.post(path, confirmed=1, **hidden_fields(question)))


def test_a_deleted_topic_and_its_records_come_back_with_the_commands_that_are_shown(broker, visitor):
    before = filled(broker, "emptied"), filled(broker, "deleted")

    commands = [
        *restores_in(confirmed(visitor, "/topics/emptied/empty")),
        *restores_in(confirmed(visitor, "/topics/deleted/delete")),
    ]

    assert commands[::-1] == restores_in(visitor.get("/trash", q="ED"))
    for command in commands:
        run(command)
    assert before == (contents(broker, "emptied-restored"), contents(broker, "deleted"))


def test_a_group_that_was_deleted_twice_is_restored_by_its_id(broker, visitor):
    filled(broker, "read")
    for offset in 1, 2:
        broker.commit_offsets("a <b>'", "read", {0: offset})
        [command] = restores_in(confirmed(visitor, "/groups/a%20%3Cb%3E'/delete"))

    listed = visitor.get("/trash", q="<b>")

    assert (command, 2, False) == (
        restores_in(listed)[0],
        len(set(restores_in(listed))),
        b"<b>" in listed.body,
    )
    run(command)
    assert [2] == list(broker.committed_offsets("a <b>'").values())


@pytest.mark.parametrize("action", ["empty", "delete"])
def test_the_console_asks_again_if_a_deletion_has_become_final(broker, visitor, action):
    filled(broker, name := f"final-{action}")
    path = f"/topics/{name}/{action}"
    question = visitor.get(path)
    run(f"topic alter {name} -c {KEEP}=0 -b {broker.bootstrap_servers}")

    again = visitor.post(path, confirmed=1, **hidden_fields(question))

    assert f"is final, because the topic config {KEEP} is 0" in again.text
    assert ("usually keeps" in again.text, 5) == (False, len(contents(broker, name)))
    assert [] == restores_in(visitor.follow(visitor.post(path, confirmed=1, **hidden_fields(again))))


def test_a_group_s_deletion_is_final_while_the_trash_is_off():
    with Broker({KEEP: 0}) as broker, console(broker.bootstrap_servers) as started:
        broker.commit_offsets("g", broker.create_topic("t"), {0: 0})

        page = Visitor.with_link(started.link).get("/groups/g/delete")

    assert f"The deletion is final, because the broker config {KEEP} is 0" in page.text

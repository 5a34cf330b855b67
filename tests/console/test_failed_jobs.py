"""The form that sends failed jobs again. tests/cli/test_resend.py has the rules, which it shares with the command."""

import html
import re

import pytest

from tests.support.console import PATIENT, Visitor, console, run_command_of
from tests.support.failed_jobs import FailedJobs


@pytest.fixture
def queue(broker, topic):
    with FailedJobs(broker, f"{topic}-jobs") as made:
        yield made


def hidden_in(page):
    fields = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page.body.decode())
    return {name: html.unescape(value) for name, value in fields}


def test_only_the_previewed_letters_are_sent_and_a_repeated_form_sends_none(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"previewed")
    form = hidden_in(visitor.get(path))
    queue.fail(b"later")

    told = [visitor.follow(visitor.post(path, **form, confirmed=1)).text for _ in range(2)]

    assert ["Sent 1 job again", "Sent 0 jobs again"] == [
        re.search(r"Sent \d jobs? again", each)[0] for each in told
    ]
    assert [b"previewed", b"later", b"previewed"] == queue.values()


@pytest.mark.slow
def test_the_command_of_a_preview_sends_its_jobs(visitor, queue):
    queue.fail(b"a", b"b")
    fields = {"from": "1h", "cause": "rejected", "record": f"{queue.name}:0:1", "originals_only": 1}

    run_command_of(visitor.get(f"/groups/{queue.name}/resend", **fields))

    assert [b"a", b"b", b"b"] == queue.values()


def test_wrong_fields_and_a_form_without_a_preview_get_a_sentence(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"a")

    assert "is no time" in visitor.get(path, until="soon").text
    assert "no cause" in visitor.get(path, cause="boredom").text
    assert "names no record" in visitor.get(path, record="17").text
    assert "press Preview first" in visitor.submit(path, confirmed=1).text
    assert [b"a"] == queue.values()


def test_a_record_with_the_headers_of_a_letter_in_another_topic_is_sent_as_any_record(
    broker, visitor, queue, topic
):
    queue.fail(b"a")
    broker.produce(topic, "a", headers=broker.records(queue.letters)[0].headers)

    assert "Send this record again" in visitor.get(f"/topics/{topic}/records/0/0/resend").text


@pytest.mark.slow
def test_jobs_beyond_the_time_of_one_request_are_left_for_the_next_preview(broker, queue):
    limits = PATIENT | {
        "console.pages.failed_jobs:ROUNDS_SECONDS": 0,
        "client.resending.run:ROUND_JOBS_MAX": 2,
    }
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"a", b"b", b"c")
    with console(broker.bootstrap_servers, limits=limits) as running:
        visitor = Visitor.with_link(running.link)

        page = visitor.follow(visitor.post(path, **hidden_in(visitor.get(path)), confirmed=1))

    assert "Sent 2 jobs again. The preview shows those that are left." in page.text
    assert "Send 1 job" in page.text

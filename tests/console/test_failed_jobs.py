"""The form that sends failed jobs again. tests/cli/group/test_resend.py has the rules, which it shares with the command."""

import html
import re

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from kbroker.testing import FaultyBroker
from tests.support.console import PATIENT, Visitor, console, run_command_of
from tests.support.failed_jobs import FailedJobs
from tests.support.raw_share import TAKES_LETTERS, configure, letters_to
from tests.support.waiting import LIMIT_S, eventually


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

    assert ["Sent 1 job again"] * 2 == [re.search(r"Sent \d jobs? again", each)[0] for each in told]
    assert [False, True] == ["Nothing was done this time" in each for each in told]
    assert [b"previewed", b"later", b"previewed"] == queue.values()


def test_a_groups_page_warns_of_failed_jobs_until_they_are_sent_again_and_marks_those(visitor, queue):
    def marks():
        page = visitor.get(f"/groups/{queue.name}")
        return "Jobs have failed" in page.text, page.body.count(b">sent again<")

    path = f"/groups/{queue.name}/resend"
    queue.fail(b"a")
    assert (True, 0) == marks()

    visitor.post(path, **hidden_in(visitor.get(path)), confirmed=1)

    eventually(lambda: marks() == (False, 1))


def test_the_warning_stays_while_a_dead_letter_beyond_the_newest_ten_is_unsent(visitor, queue):
    def marks():
        page = visitor.get(f"/groups/{queue.name}")
        return (
            "Jobs have failed" in page.text,
            "may have failed" in page.text,
            page.body.count(b">sent again<"),
        )

    def resend(**query):
        path = f"/groups/{queue.name}/resend"
        visitor.follow(visitor.post(path, **hidden_in(visitor.get(path, **query)), confirmed=1))

    queue.fail(b"oldest")
    queue.fail(*[b"newer"] * 10)
    for offset in range(1, 11):
        resend(record=f"{queue.name}:0:{offset}")
    assert (True, False, 10) == eventually(marks, such_that=lambda found: found[2] == 10)

    resend()

    eventually(lambda: marks() == (False, False, 10))


def test_a_copy_is_sent_only_after_a_preview_that_shows_one_and_the_result_names_it(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"a")
    form = hidden_in(visitor.get(path))
    with AdminClient({"bootstrap.servers": queue.broker.bootstrap_servers}) as admin:
        [deleted] = admin.delete_records([TopicPartition(queue.name, 0, 1)]).values()
        deleted.result(LIMIT_S)

    page = visitor.follow(visitor.post(path, **form, confirmed=1))
    assert "Sent 0 jobs again. The preview shows the remaining jobs." in page.text
    page = visitor.follow(visitor.post(path, **hidden_in(page), confirmed=1))

    assert f"Sent 1 job again. {queue.name}:0:0: the original is gone" in page.text
    assert [b"a"] == queue.values()


def change_letter_topic(queue):
    queue.letters = queue.broker.create_topic(f"{queue.letters}-new", config=TAKES_LETTERS)
    configure(queue.at, queue.name, **letters_to(queue.letters))


def topic_in(page):
    return re.search(r'<input name="topic" value="([^"]*)"', page.body.decode())[1]


def test_the_preview_of_a_former_dead_letter_topic_sends_no_letter_of_the_new_one(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"previewed")
    form = hidden_in(visitor.get(path))
    change_letter_topic(queue)
    queue.fail(b"unseen")

    assert ". Preview its dead letters first" in visitor.post(path, **form, confirmed=1).text
    assert [b"previewed", b"unseen"] == queue.values()


def test_the_preview_of_a_recreated_dead_letter_topic_is_shown_again(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"previewed")
    form = hidden_in(visitor.get(path))
    queue.broker.delete_topic(queue.letters)
    queue.broker.create_topic(queue.letters, config=TAKES_LETTERS)
    queue.fail(b"unseen")

    assert "has been replaced since you were asked" in visitor.post(path, **form, confirmed=1).text
    assert [b"previewed", b"unseen"] == queue.values()


def proposals_for(visitor, topic, offset=0):
    """Return the topic that each form proposes for a record, and whether it calls the headers unverified."""
    path = f"/topics/{topic}/records/0/{offset}"
    pages = [visitor.get(f"{path}/{form}") for form in ("resend", "edit")]
    return [(topic_in(page), "unverified" in page.text) for page in pages]


def test_a_letter_in_a_former_dead_letter_topic_does_not_choose_the_topic(visitor, queue):
    former = queue.letters
    queue.fail(b"a")
    change_letter_topic(queue)

    assert [(former, True)] * 2 == proposals_for(visitor, former)


def test_a_forged_letter_for_a_topic_that_the_group_does_not_read_does_not_choose_it(visitor, queue, topic):
    queue.fail(b"real")
    queue.forge(0, b"forged", topic=topic)

    form, of_group = (
        visitor.get(f"/topics/{queue.letters}/records/0/1/edit"),
        visitor.get(f"/groups/{queue.name}"),
    )

    assert (queue.letters, True) == (topic_in(form), "unverified" in form.text)
    assert 1 == of_group.body.count(b">unverified<")
    assert f"/topics/{queue.name}/records/0/0".encode() in of_group.body
    assert f"/topics/{topic}/records/0/0".encode() not in of_group.body


def test_a_letter_that_names_a_group_that_does_not_exist_does_not_choose_the_topic(visitor, queue):
    queue.fail(b"real")
    queue.forge(0, b"forged", group="nobody")

    assert [(queue.letters, True)] * 2 == proposals_for(visitor, queue.letters, 1)


def test_a_letter_that_names_a_group_beyond_kafkas_limit_is_an_ordinary_record(visitor, queue):
    queue.forge(0, b"forged", group="g" * 32_768)

    assert [(queue.letters, False)] * 2 == proposals_for(visitor, queue.letters)


def test_editing_a_letter_proposes_the_topic_of_its_job_and_none_without_a_copy(visitor, queue):
    queue.fail(b"a", None)

    copy, empty = (visitor.get(f"/topics/{queue.letters}/records/0/{offset}/edit") for offset in (0, 1))

    assert (queue.name, "") == (topic_in(copy), topic_in(empty))
    assert "without the job's headers" in copy.text
    assert "has no copy of the job" in empty.text
    assert queue.name == topic_in(visitor.get(f"/topics/{queue.name}/records/0/0/edit"))
    assert "Produce a record" in visitor.get(f"/topics/{queue.letters}/produce").text


@pytest.mark.slow
def test_the_command_of_a_preview_sends_its_jobs(visitor, queue):
    queue.fail(b"a", b"b")
    fields = {"from": "1h", "cause": "rejected", "record": f"{queue.name}:0:1", "originals_only": 1}

    run_command_of(visitor.get(f"/groups/{queue.name}/resend", **fields))

    assert [b"a", b"b", b"b"] == queue.values()


def test_wrong_fields_and_a_form_without_a_preview_get_a_sentence(visitor, queue):
    path = f"/groups/{queue.name}/resend"
    queue.fail(b"a")

    assert "is not a valid time" in visitor.get(path, until="soon").text
    assert "failure cause" in visitor.get(path, cause="boredom").text
    assert "does not identify a record" in visitor.get(path, record="17").text
    assert "Press Preview first" in visitor.submit(path, confirmed=1).text
    assert [b"a"] == queue.values()


def test_a_record_with_the_headers_of_a_letter_in_another_topic_is_sent_as_any_record(
    broker, visitor, queue, topic
):
    queue.fail(b"a")
    broker.produce(topic, "a", headers=broker.records(queue.letters)[0].headers)

    assert "Send this record again" in visitor.get(f"/topics/{topic}/records/0/0/resend").text
    assert [(topic, True)] * 2 == proposals_for(visitor, topic)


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

    assert "Sent 2 jobs again. The preview shows the remaining jobs." in page.text
    assert "Send 1 job" in page.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("api", "heading"),
    [
        ("AddPartitionsToTxn", "before stopping The brokers"),
        ("EndTxn", "before stopping, and perhaps 1 more"),
    ],
)
def test_a_resend_that_runs_out_of_time_says_what_it_sent_and_leads_to_the_rest(api, heading):
    limits = PATIENT | {
        "console.pages.failed_jobs:WORK_SECONDS_MAX": 3,
        "client.resending.run:ROUND_JOBS_MAX": 1,
    }
    with (
        FaultyBroker() as broker,
        FailedJobs(broker, "slow") as queue,
        console(broker.bootstrap_servers, limits=limits) as running,
    ):
        visitor, path = Visitor.with_link(running.link), "/groups/slow/resend"
        queue.fail(b"a", b"b", b"c")
        broker.delay(api, LIMIT_S, nth=2)

        stopped = visitor.post(path, **hidden_in(visitor.get(path)), confirmed=1)

        assert (503, True) == (stopped.status, f"Sent 1 job {heading}" in stopped.text), stopped.text
        rest = visitor.get(stopped.link("Preview the remaining jobs"))
        visitor.follow(visitor.post(path, **hidden_in(rest), confirmed=1))
        assert [b"a", b"b", b"c"] * 2 == queue.values()

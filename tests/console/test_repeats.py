"""A form takes effect once. tests/browser/test_repeated_forms.py submits every form; these tests cover the rules."""

import html
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from kbroker.console import submissions
from kbroker.console.pages.forwarding import ROUND_RECORDS_MAX
from kbroker.console.submissions import HOLD_MS, Change, Done, Failed, Repeat, Submissions
from kbroker.testing import FaultyBroker
from tests.support.console import PATIENT, Visitor, commit, console, hidden_fields

HELD = "Nothing was done this time"
NEWER = "Preview only the newer records"


@pytest.fixture(scope="module")
def faulty():
    with FaultyBroker() as running:
        yield running


@pytest.fixture(scope="module")
def impatient(faulty):
    """A visitor of a console that does not retry after a lost connection."""
    with console(faulty.bootstrap_servers, limits=PATIENT | {"console.clusters:RETRY_SECONDS": 0}) as running:
        yield Visitor.with_link(running.link)


def again_in(page, note="repeat"):
    """Return the address and the fields of the "Do it again" form."""
    note = re.search(rb'id="%b".*?</form>' % note.encode(), page.body, re.S)[0]
    return html.unescape(re.search(r'action="([^"]*)"', note.decode())[1]), hidden_fields(
        page._replace(body=note)
    )


def test_a_repeat_shows_the_first_result_and_its_time_and_do_it_again_takes_effect_once(
    broker, visitor, topic
):
    first, second = (
        visitor.follow(visitor.submit(f"/topics/{topic}/produce", value='a\r\n"<b>')) for _ in range(2)
    )

    assert (False, True) == (HELD in first.text, f"Sent a record to partition 0 of {topic}" in second.text)
    assert re.search(rf"{HELD}\. You already made this change at 20[-\d]+ [:\d]+ UTC, \d+ s ago", second.text)
    assert second.text.index(HELD) < second.text.index("The result at that time: Sent a record")
    assert (1, False) == (len(broker.records(topic)), b"note ok" in second.body)

    path, fields = again_in(second)
    pages = [visitor.follow(visitor.post(path, **fields)) for _ in range(2)]

    assert [False, True] == [HELD in page.text for page in pages]
    assert [b'a\n"<b>'] * 2 == [each.value for each in broker.records(topic)]


def test_a_config_can_be_set_changed_and_set_back(visitor, topic):
    for value in "1d", "7d", "1d":
        path = f"/topics/{topic}/configure"
        question = visitor.submit(path, config="retention.ms", value=value)
        page = visitor.follow(visitor.post(path, **hidden_fields(question), confirmed=1))

    assert (False, True) == (HELD in page.text, "86400000 1 d" in page.text)


def test_after_another_change_only_a_form_from_before_the_first_is_held_back(broker, visitor, topic):
    path = f"/topics/{topic}/produce"
    stale = hidden_fields(visitor.get(path))
    for value in "xy":
        visitor.post(path, **hidden_fields(visitor.get(path)), value=value)

    assert HELD in visitor.follow(visitor.post(path, **stale, value="x")).text
    visitor.post(path, **hidden_fields(visitor.get(path)), value="x")

    assert [b"x", b"y", b"x"] == [each.value for each in broker.records(topic)]


class Sending:
    """Opens and submits the forms that send one selection to one topic."""

    def __init__(self, visitor, source, target, **selection):
        self.visitor, self.target, self.selection = visitor, target, selection
        self.path = f"/topics/{source}/send"

    def opened(self, url=None):
        page = self.visitor.get(url) if url else self.visitor.get(self.path, **self.selection)
        return hidden_fields(page) | {"topic": self.target}

    def submit(self, form=None):
        return self.visitor.follow(self.visitor.post(self.path, **form or self.opened()))


def test_a_later_form_sends_the_same_selection_only_if_it_has_no_sent_record(broker, visitor, topic, send):
    sending = Sending(visitor, topic, broker.create_topic(f"{topic}-target"), **{"from": "-3", "q": "job"})
    send(b"job 1", b"job 2", b"other")
    assert HELD not in sending.submit().text
    send(b"job 3")
    assert "You already sent 1 of this form's 3 offsets" in sending.submit().text

    send(b"other")
    assert HELD not in sending.submit().text
    send(b"other")

    assert f"{HELD}. You already made this change" in sending.submit().text
    assert [b"1", b"2", b"3"] == [each.value[4:] for each in broker.records(sending.target)]


def test_a_send_of_a_grown_topic_is_held_back_and_offers_the_newer_records(broker, visitor, topic):
    source = broker.create_topic(f"{topic}-source", partitions=3)
    sending = Sending(visitor, source, broker.create_topic(f"{topic}-target"))
    broker.produce(source, b"a", b"b", partition=0)
    broker.produce(source, b"c", partition=1)
    sending.submit()

    for sent, (value, partition) in enumerate([("d", 0), ("e", 2)], 3):
        visitor.submit(f"/topics/{source}/produce", value=value, partition=partition)
        held = sending.submit()
        assert f"{HELD}. You already sent {sent} of this form's {sent + 1} offsets" in held.text
        newer = held.link(NEWER)
        assert [False, True] == [HELD in sending.submit(sending.opened(newer)).text for _ in range(2)]

    held = sending.submit()
    assert (True, None) == ("You already made this change" in held.text, held.link(NEWER))
    assert b"abcde" == b"".join(sorted(each.value for each in broker.records(sending.target)))


def test_a_topic_that_was_sent_to_itself_is_sent_again_only_on_request(broker, visitor, topic, send):
    sending = Sending(visitor, topic, topic)
    send(b"a", b"b")
    sending.submit()

    held = sending.submit()

    assert "You already sent 2 of this form's 4 offsets" in held.text
    assert (4, None) == (len(broker.records(topic)), held.link(NEWER))
    sending.submit(again_in(held)[1])
    assert 8 == len(broker.records(topic))


def test_a_send_is_compared_beyond_its_first_round(broker, visitor, topic, send):
    sending = Sending(visitor, topic, broker.create_topic(f"{topic}-target"))
    send(*[b"x"] * (ROUND_RECORDS_MAX + 100))
    sending.submit(hidden_fields(sending.submit()) | {"topic": sending.target})
    send(*[b"y"] * 50)

    held = sending.submit()

    assert "You already sent 1,100 of this form's 1,150 offsets" in held.text
    assert "Sent 50 records" in sending.submit(sending.opened(held.link(NEWER))).text
    assert 1150 == len(broker.records(sending.target))


def test_an_earlier_tab_with_other_records_is_not_told_that_they_were_sent(broker, visitor, topic, send):
    sending = Sending(visitor, topic, broker.create_topic(f"{topic}-target"), **{"from": "-2"})
    send(b"a", b"b")
    older = sending.opened()
    send(b"c", b"d")
    sending.submit()

    held = sending.submit(older)

    assert (True, False) == ("That send had none of this form's records" in held.text, "already" in held.text)
    sending.submit(again_in(held)[1])
    assert b"cdab" == b"".join(each.value for each in broker.records(sending.target))


def test_a_later_reset_to_the_end_is_new_once_the_topic_has_grown(broker, visitor, topic, send):
    def reset():
        form = hidden_fields(visitor.get(f"/groups/{topic}/reset", to="end"))
        return visitor.follow(visitor.post(f"/groups/{topic}/reset", **form, confirmed=1)).text

    send(b"a")
    commit(broker.bootstrap_servers, topic, topic, 0)
    assert [False, True] == [HELD in reset(), HELD in reset()]

    send(b"b")

    assert f"{topic}-0 2 2" in reset()


def test_back_after_adding_partitions_says_that_the_topic_has_them(visitor, topic):
    path = f"/topics/{topic}/add-partitions?partitions=3"
    visitor.post(path, **hidden_fields(visitor.get(path)), confirmed=1)

    assert f"{topic} already has 3 partitions." in visitor.follow(visitor.get(path)).text


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", ["create", "configure", "empty", "reset", "delete group", "produce", "send"]
)
def test_a_new_form_takes_effect_once_the_first_change_has_been_undone(
    broker, running, visitor, topic, send, change
):
    other, new = Visitor.with_link(running.link), f"{topic}-new"
    configure, target = (
        f"/topics/{topic}/configure?config=retention.ms",
        broker.create_topic(f"{topic}-target"),
    )

    def consume():
        commit(broker.bootstrap_servers, topic, topic, 1)

    def set_a_week():
        other.submit(configure, config="retention.ms", value="7d", confirmed=1)

    def empty(name):
        path = f"/topics/{name}/empty"
        other.post(path, **hidden_fields(other.get(path)), confirmed=1)

    path, typed, undo = {
        "create": ("/new-topic", {"topic": new}, lambda: broker.delete_topic(new)),
        "configure": (configure, {"config": "retention.ms", "value": "1d", "confirmed": 1}, set_a_week),
        "empty": (f"/topics/{topic}/empty", {"confirmed": 1}, lambda: send(b"b")),
        "reset": (f"/groups/{topic}/reset?to=beginning", {"confirmed": 1}, consume),
        "delete group": (f"/groups/{topic}/delete", {"confirmed": 1}, consume),
        "produce": (f"/topics/{topic}/produce", {"value": "x"}, lambda: empty(topic)),
        "send": (f"/topics/{topic}/send", {"topic": target}, lambda: empty(target)),
    }[change]

    def opened():
        return hidden_fields(visitor.get(path)) | typed

    def is_held(form):
        return HELD in visitor.follow(visitor.post(path, **form)).text

    send(b"a")
    consume()
    stale = opened()
    assert not is_held(stale)
    assert change == "delete group" or is_held(opened())  # a deleted group has no form

    undo()

    assert is_held(stale)
    fresh = opened()
    assert [False, True] == [is_held(fresh), is_held(fresh)]


def test_a_form_that_is_opened_much_later_is_not_a_repeat(broker, visitor, topic):
    path = f"/topics/{topic}/produce"
    visitor.post(path, **hidden_fields(visitor.get(path)), value="x")
    form = hidden_fields(visitor.get(path))

    for later_ms, count in (HOLD_MS // 2, 1), (HOLD_MS + 1, 2):
        visitor.post(path, **form | {"opened": int(form["opened"]) + later_ms}, value="x")
        assert count == len(broker.records(topic))


def test_a_rejected_form_can_be_submitted_again_and_does_not_replace_the_latest_change(
    broker, visitor, topic
):
    visitor.submit(f"/topics/{topic}/produce", value="x")
    taken = broker.create_topic(f"{topic}-taken")
    assert 400 == visitor.submit("/new-topic", topic=taken).status
    assert HELD in visitor.follow(visitor.submit(f"/topics/{topic}/produce", value="x")).text
    broker.delete_topic(taken)

    assert HELD not in visitor.follow(visitor.submit("/new-topic", topic=taken)).text
    assert taken in broker.topics()


def test_browsers_that_share_the_token_are_told_apart(broker, running, topic):
    for _ in range(2):
        Visitor.with_link(running.link).submit(f"/topics/{topic}/produce", value="x")

    assert 2 == len(broker.records(topic))


def test_a_shift_that_is_previewed_again_after_back_is_held_back(broker, visitor, topic, send):
    send(b"a", b"b", b"c")
    commit(broker.bootstrap_servers, topic, topic, 0)
    path = f"/groups/{topic}/reset"

    for _ in range(2):
        page = visitor.follow(visitor.post(path, **hidden_fields(visitor.get(path, by=1)), confirmed=1))

    assert (True, True) == (HELD in page.text, f"{topic}-0 1 3 2" in page.text)


def test_a_question_that_follows_do_it_again_is_not_held_back(broker, visitor, topic, send):
    send(b"a", b"b", b"c")
    commit(broker.bootstrap_servers, topic, topic, 0)
    path = f"/groups/{topic}/reset"
    form = hidden_fields(visitor.get(path, by=1))
    visitor.post(path, **form, confirmed=1)
    _, fields = again_in(visitor.follow(visitor.post(path, **form, confirmed=1)))

    question = visitor.post(path, **fields)
    assert f"{topic}-0 1 2 skips offset 1" in question.text

    assert (
        f"{topic}-0 2 3 1" in visitor.follow(visitor.post(path, **hidden_fields(question), confirmed=1)).text
    )


def test_a_recreated_topic_is_deleted_by_a_new_confirmation(broker, visitor, topic):
    path = f"/topics/{topic}/delete"
    visitor.post(path, **hidden_fields(visitor.get(path)), confirmed=1)
    broker.create_topic(topic)

    visitor.post(path, **hidden_fields(visitor.get(path)), confirmed=1)

    assert topic not in broker.topics()


def test_a_page_that_refreshes_itself_leaves_the_notice_to_the_tab_that_made_the_change(visitor, topic):
    done = visitor.submit(f"/topics/{topic}/produce", value="x")
    visitor.get("/topics", {"Sec-Fetch-Dest": "empty"})

    assert "Sent a record" in visitor.follow(done).text


@pytest.mark.slow
def test_a_second_click_waits_for_the_first(faulty, impatient):
    topic = faulty.create_topic("slow")
    faulty.delay("Produce", 1, topic=topic)

    with ThreadPoolExecutor() as pool:
        first = pool.submit(impatient.submit, f"/topics/{topic}/produce", value="x")
        faulty.wait_for_records(topic, 1)
        second = impatient.submit(f"/topics/{topic}/produce", value="x")

    assert (303, 303, 1) == (first.result().status, second.status, len(faulty.records(topic)))
    assert HELD in impatient.follow(second).text


@pytest.mark.slow
def test_a_form_that_was_opened_while_the_change_was_running_is_held_back(faulty, impatient):
    source, target = faulty.create_topic("running"), faulty.create_topic("running-target")
    path = f"/topics/{source}/send"
    faulty.produce(source, b"a")
    faulty.delay("Produce", 2, topic=target)

    with ThreadPoolExecutor() as pool:
        first = pool.submit(impatient.post, path, **hidden_fields(impatient.get(path)), topic=target)
        faulty.wait_for_records(target, 1)
        faulty.produce(source, b"b")
        form = hidden_fields(impatient.get(path))
        assert not first.done()

    assert HELD in impatient.follow(impatient.post(path, **form, topic=target)).text


@pytest.mark.slow
def test_a_later_form_is_held_back_if_the_brokers_cannot_tell_whether_it_is_new(faulty, impatient):
    topic = faulty.create_topic("untold")
    path = f"/topics/{topic}/produce"
    impatient.post(path, **hidden_fields(impatient.get(path)), value="x")
    form = hidden_fields(impatient.get(path))
    planned = faulty.error("Metadata", "TOPIC_AUTHORIZATION_FAILED", topic=topic, times=None)

    held = impatient.post(path, **form, value="x")

    planned.cancel()
    assert HELD in impatient.follow(held).text


@pytest.mark.slow
@pytest.mark.parametrize("api", ["Metadata", "InitProducerId"])
def test_a_round_that_cannot_reach_the_brokers_shows_the_count_so_far_and_continues(faulty, impatient, api):
    source, target = faulty.create_topic(f"cut-{api}"), faulty.create_topic(f"cut-{api}-target")
    path, values = f"/topics/{source}/send", [b"%d" % each for each in range(ROUND_RECORDS_MAX + 1)]
    faulty.produce(source, *values)
    onwards = impatient.post(path, **hidden_fields(impatient.get(path)), topic=target).headers["location"]
    form = hidden_fields(impatient.get(onwards)) | {"topic": target}
    planned = faulty.disconnect(api, times=None)

    failed = impatient.post(path, **form)

    planned.cancel()
    assert (503, True) == (failed.status, "So far, 1,000 sent and 0 skipped." in failed.text)
    assert "may have been made" not in failed.text
    done = impatient.follow(impatient.post(path, **hidden_fields(failed) | {"topic": target}))
    assert "In total, 1,001 sent" in done.text
    impatient.submit(f"/topics/{source}/produce", value="another change")
    after_back = impatient.post(path, **hidden_fields(impatient.get(onwards)), topic=target)
    assert HELD in impatient.follow(after_back).text
    assert values == [each.value for each in faulty.records(target)]


@pytest.mark.slow
def test_a_change_with_an_unknown_outcome_is_repeated_only_on_request(faulty, impatient):
    topic = faulty.create_topic("unknown")
    faulty.lose_response("Produce", topic=topic)

    first, second = (impatient.submit(f"/topics/{topic}/produce", value="x") for _ in range(2))

    assert (503, 503, 1) == (first.status, second.status, len(faulty.records(topic)))
    assert "The change may have been made" in first.text
    assert f"{HELD}. You already submitted this form" in second.text
    path, fields = again_in(second)
    impatient.follow(impatient.post(path, **fields))
    assert 2 == len(faulty.records(topic))


@pytest.mark.slow
def test_a_rejection_after_a_lost_response_leaves_an_admin_change_in_doubt(faulty):
    faulty.lose_response("CreateTopics")
    faulty.error("CreateTopics", "POLICY_VIOLATION", nth=2)

    with console(faulty.bootstrap_servers, limits=PATIENT) as running:
        visitor = Visitor.with_link(running.link)
        first, second = (visitor.submit("/new-topic", topic="in-doubt") for _ in range(2))

    assert "POLICY_VIOLATION" in first.text
    assert f"{HELD}. You already submitted this form" in second.text


@pytest.mark.slow
@pytest.mark.parametrize("action", ["produce", "records/0/0/resend"])
def test_a_rejected_retry_leaves_an_earlier_attempt_in_doubt(faulty, action):
    topic = faulty.create_topic(f"retried-{action.rpartition('/')[2]}")
    faulty.produce(topic, b"x")
    path, typed = f"/topics/{topic}/{action}", {"topic": topic, "value": "x"}
    with console(faulty.bootstrap_servers, limits=PATIENT | {"console.clusters:RETRY_SECONDS": 1}) as running:
        visitor = Visitor.with_link(running.link)
        planned = faulty.error("Produce", "NOT_ENOUGH_REPLICAS", topic=topic, times=None)
        rejected = visitor.submit(path, **typed)
        planned.cancel()
        faulty.lose_response("Produce", topic=topic)
        planned = faulty.error("Produce", "NOT_ENOUGH_REPLICAS", topic=topic, nth=2, times=None)
        doubtful = visitor.submit(path, **typed)
        planned.cancel()
        repeated = visitor.submit(path, **typed)

    assert [False, True] == ["The change may have been made" in each.text for each in (rejected, doubtful)]
    assert (2, True) == (len(faulty.records(topic)), HELD in repeated.text)


@pytest.mark.slow
def test_a_send_does_not_offer_to_skip_a_record_after_a_temporary_error(faulty, impatient):
    topic = faulty.create_topic("temporary")
    faulty.produce(topic, b"x")
    path = f"/topics/{topic}/send"
    form = hidden_fields(impatient.get(path)) | {"topic": topic}
    planned = faulty.error("Produce", "NOT_ENOUGH_REPLICAS", topic=topic, times=None)

    failed = impatient.post(path, **form)

    planned.cancel()
    assert ["Continue"] == re.findall(r"<button[^>]*>(Continue[^<]*)", failed.body.decode())
    impatient.post(path, **hidden_fields(failed))
    assert "You already sent 1 of this form's 2 offsets" in Sending(impatient, topic, topic).submit().text


@pytest.mark.slow
def test_a_send_that_failed_halfway_is_not_restarted_by_a_reload_or_by_back(broker, visitor, topic, send):
    send(b"small", b"x" * 200_000, b"last")
    target = broker.create_topic(f"{topic}-narrow", config={"max.message.bytes": 100_000})
    path = f"/topics/{topic}/send"
    form = hidden_fields(visitor.get(path)) | {"topic": target}
    failed = visitor.post(path, **form)

    reloaded = visitor.post(path, **form)
    assert (True, True) == (HELD in reloaded.text, "Sent 1 of 3 records" in reloaded.text)
    # The record is still too large. That rejection is not remembered, so the form works once the cause is fixed.
    assert HELD not in visitor.post(path, **hidden_fields(failed)).text
    visitor.submit(f"/topics/{target}/configure", config="max.message.bytes", value="1MiB", confirmed=1)
    reloaded = visitor.post(path, **form)
    assert HELD in reloaded.text
    assert ["Continue", "Continue without the refused record"] == re.findall(
        r"<button[^>]*>([^<]*)", reloaded.body.decode()
    )
    assert HELD not in visitor.follow(visitor.post(path, **hidden_fields(reloaded))).text

    assert HELD in visitor.follow(visitor.post(path, **form)).text
    assert [5, 200_000, 4] == [len(each.value) for each in broker.records(target)]


@pytest.mark.slow
def test_an_unfinished_send_is_not_started_over_by_a_form_that_is_opened_much_later(
    broker, visitor, topic, send
):
    send(b"small", b"x" * 200_000)
    target = broker.create_topic(f"{topic}-narrow", config={"max.message.bytes": 100_000})
    path = f"/topics/{topic}/send"
    form = hidden_fields(visitor.get(path)) | {"topic": target}
    assert "Sent 1 of 2 records" in visitor.post(path, **form).text

    late = visitor.post(path, **form | {"opened": int(form["opened"]) + 2 * HOLD_MS})

    assert ([b"small"], True) == ([each.value for each in broker.records(target)], HELD in late.text)


@pytest.mark.slow
def test_no_earlier_round_of_a_send_is_repeated_except_on_request(broker, visitor, topic, send):
    send(*[b"x"] * (2 * ROUND_RECORDS_MAX + 1))
    path, target = f"/topics/{topic}/send", broker.create_topic(f"{topic}-target")

    def send_from(url):
        return visitor.post(path, **hidden_fields(visitor.get(url)), topic=target, partitioner="")

    second = send_from(path).headers["location"]
    third = send_from(second).headers["location"]
    visitor.submit(f"/topics/{target}/configure", config="retention.ms", value="1d", confirmed=1)

    for url in second, path:
        held = send_from(url)
        page = visitor.follow(held)
        assert (third, True, False) == (
            held.headers["location"],
            HELD in page.text,
            "Do it again" in page.text,
        )
    assert "You already sent a part of the same selection" in page.text
    assert page.text.index("Send 1 record") < page.text.index("Start over instead")
    assert 2 * ROUND_RECORDS_MAX == len(broker.records(target))

    _, fields = again_in(page, "restart")
    assert [False, True] == [HELD in visitor.follow(visitor.post(path, **fields)).text for _ in range(2)]
    assert 3 * ROUND_RECORDS_MAX == len(broker.records(target))


@pytest.mark.parametrize(("limit", "value"), [("FORMS_MAX", 3), ("KEPT_BYTES_MAX", 3500)])
def test_a_browsers_finished_changes_are_forgotten_before_its_unfinished_ones(monkeypatch, limit, value):
    monkeypatch.setattr(submissions, limit, value)
    kept, seen = Submissions(), []

    for name in "AbcdEFg":
        kept.remember(
            "browser", name, Change(0, Failed(503, b"x" * 1000), name, is_unfinished=name.isupper())
        )
        seen.append("".join(kept.changes_of("browser")))

    assert ["Abc", "Acd", "AdE", "AEF", "EFg"] == seen[2:]


def test_the_browsers_that_were_idle_the_longest_are_forgotten_at_either_limit(monkeypatch):
    monkeypatch.setattr(submissions, "BROWSERS_MAX", 3)
    monkeypatch.setattr(submissions, "KEPT_BYTES_MAX", 15_000)
    kept, small = Submissions(), Change(0, Done("/", "Done.", "kbroker"), "id")

    def remembered():
        return "".join(browser for browser in "abcdef" if kept.changes_of(browser))

    for browser in "abcad":
        kept.remember(browser, "digest", small)
    assert "acd" == remembered()

    kept.remember("e", "digest", replace(small, outcome=Failed(503, b"x" * 10_000)))
    kept.remember("f", "digest", replace(small, repeat=Repeat("/", {"value": "x" * 10_000})))
    assert "f" == remembered()

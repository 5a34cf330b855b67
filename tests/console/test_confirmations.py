"""A confirmation states its consequences and obstacles, and applies only to the facts that it showed."""

import pytest

from tests.support.console import Visitor, commit, hidden_fields
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import committed, join


def confirm(visitor, path, question):
    return visitor.post(path, **hidden_fields(question), confirmed=1)


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


@pytest.mark.parametrize(
    "action, fields",
    [
        ("delete", {}),
        ("empty", {}),
        ("add-partitions", {"partitions": 2}),
        ("configure", {"config": "retention.ms", "value": "1d"}),
        ("produce", {"key": "k", "value_as": "null"}),
    ],
)
def test_a_question_about_a_topic_is_asked_again_for_a_recreated_topic(
    broker, visitor, topic, action, fields
):
    path = f"/topics/{topic}/{action}"
    question = visitor.submit(path, **fields)
    broker.delete_topic(topic)
    broker.produce(broker.create_topic(topic), b"new")

    again = confirm(visitor, path, question)

    assert "has been replaced since you were asked. Nothing was done." in again.text
    assert [b"new"] == [each.value for each in broker.records(topic)]
    assert 303 == confirm(visitor, path, again).status


@pytest.mark.parametrize("action", ["delete", "empty"])
def test_new_records_and_commits_do_not_make_a_question_outdated(broker, visitor, topic, send, action):
    path = f"/topics/{topic}/{action}"
    question = visitor.get(path)
    send(b"later")
    commit(broker.bootstrap_servers, topic, topic, 1)

    assert 303 == confirm(visitor, path, question).status
    left = [each.value for each in broker.records(topic)] if topic in broker.topics() else None
    assert {"delete": None, "empty": [b"later"]}[action] == left


def test_a_config_that_was_changed_meanwhile_is_shown_before_it_is_replaced(running, visitor, topic):
    path = f"/topics/{topic}/configure"
    question = visitor.submit(path, config="retention.ms", value="1d")
    Visitor.with_link(running.link).submit(path, config="retention.ms", value="30d", confirmed=1)

    assert "The current value is 2592000000 (30 d)" in confirm(visitor, path, question).text


@pytest.mark.parametrize("action", ["reset?to=1", "delete"])
def test_a_question_about_a_group_is_asked_again_after_the_group_has_moved(
    broker, visitor, raw, topic, send, action
):
    send(b"a", b"b", b"c")
    commit(broker.bootstrap_servers, topic, topic, 0)
    path = f"/groups/{topic}/{action}"
    question = visitor.get(path)
    commit(broker.bootstrap_servers, topic, topic, 3)

    again = confirm(visitor, path, question)

    assert "The details have changed since you were asked" in again.text
    assert {(topic, 0): 3} == committed(raw, topic)
    assert 303 == confirm(visitor, path, again).status


def test_a_reset_is_previewed_again_for_a_recreated_topic_with_the_same_offsets(broker, visitor, topic):
    def fill():
        broker.produce(topic, b"x")
        commit(broker.bootstrap_servers, topic, topic, 0)

    fill()
    path = f"/groups/{topic}/reset?to=end"
    question = visitor.get(path)
    broker.delete_topic(topic)
    broker.create_topic(topic)
    fill()

    assert "has been replaced since you were asked" in confirm(visitor, path, question).text


@pytest.mark.parametrize("action, typed", [("resend", {}), ("edit", {"value": "old"})])
def test_a_record_of_a_recreated_topic_is_shown_before_it_is_sent(broker, visitor, topic, action, typed):
    path, target = f"/topics/{topic}/records/0/0/{action}", broker.create_topic(f"{topic}-target")
    broker.produce(topic, b"old")
    form = hidden_fields(visitor.get(path))
    broker.delete_topic(topic)
    broker.produce(broker.create_topic(topic), b"never shown")

    again = visitor.post(path, **form, **typed, topic=target)

    assert "the record has been replaced since you were asked" in again.text
    assert (True, []) == ("never shown" in again.text, broker.records(target))
    assert 303 == visitor.post(path, **hidden_fields(again), **typed, topic=target).status


def test_deleting_and_emptying_count_the_records_and_name_the_groups(broker, visitor, topic, send):
    send(b"a", b"b")
    commit(broker.bootstrap_servers, f"{topic}-behind", topic, 1)
    commit(broker.bootstrap_servers, f"{topic}-done", topic, 2)

    deleting, emptying = (visitor.get(f"/topics/{topic}/{action}").text for action in ("delete", "empty"))

    assert "about 2 records will be deleted with it" in deleting
    assert (
        f"The committed offsets of groups {topic}-behind, {topic}-done in {topic} will be deleted."
        in deleting
    )
    assert "It has about 2 records. Records that arrive later are kept." in emptying
    assert f"Some of these records have not been read by group {topic}-behind." in emptying


def test_a_group_with_members_is_not_offered_for_deletion(visitor, raw, topic):
    member = join(raw, topic)

    page = visitor.get(f"/groups/{topic}/delete")

    member.leave()
    assert ("Stop its consumers first" in page.text, b'name="confirmed"' in page.body) == (True, False)

"""The reset of a group that has members, without JavaScript: its preview, refusals, stale forms and result."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.support.console import LIMIT_S, commit, hidden_fields
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
HELD = "Nothing was done this time"


class Application:
    """A consumer in the group that is named as its topic. It polls and commits only when the test says so."""

    def __init__(self, consumer, topic):
        self.consumer, self.topic, self.offsets = consumer, topic, []
        self.on_revoke = lambda: None
        consumer.subscribe([topic], on_revoke=lambda *_: self.on_revoke())
        eventually(lambda: self.poll() or consumer.assignment(), "the member has its partitions")

    def poll(self):
        if (message := self.consumer.poll(0.05)) is not None:
            self.offsets.append(message.offset())

    def commit(self, offset):
        self.consumer.commit(offsets=[TopicPartition(self.topic, 0, offset)], asynchronous=False)

    def follow(self, visitor, started, words):
        """Poll until the page of the started reset has these words, and return that page."""

        def look():
            self.poll()
            return visitor.follow(started)

        return eventually(look, words, such_that=lambda page: words in page.text, limit_s=LIMIT_S)


@pytest.fixture
def path(topic):
    return f"/groups/{topic}/reset"


@pytest.fixture
def consumer(broker, topic):
    options = {"group.id": topic, "enable.auto.commit": False, "heartbeat.interval.ms": 100}
    with closing(Consumer({"bootstrap.servers": broker.bootstrap_servers} | options)) as made:
        yield made


@pytest.fixture
def application(broker, consumer, topic, send):
    """A running group that has received ten records, and has committed offset 3."""
    send(*[b"x"] * 10)
    commit(broker.bootstrap_servers, topic, topic, 3)
    running = Application(consumer, topic)
    eventually(lambda: running.poll() or running.offsets[-1:] == [9], "all records are received")
    running.offsets.clear()
    return running


def confirm(visitor, path, preview):
    return visitor.post(path, **hidden_fields(preview), confirmed=1)


def test_a_running_group_is_reset_once_and_the_page_refreshes_until_that_is_verified(
    visitor, topic, path, application
):
    preview = visitor.get(path, to=8)
    for words in (f"{topic}-0 3 8 skips offsets 3 to 7", "does not respond within 30 seconds is removed"):
        assert words in preview.text
    application.commit(5)  # ordinary progress does not outdate the preview

    started, second_click = confirm(visitor, path, preview), confirm(visitor, path, preview)

    waiting = visitor.follow(second_click)
    assert started.headers["location"] == second_click.headers["location"]
    assert "Nothing was done this time" in waiting.text
    assert ("2", True) == (waiting.headers["refresh"], "In progress" in waiting.text)
    eventually(lambda: application.poll() or application.offsets, equals=[8, 9])
    application.commit(10)
    result = application.follow(visitor, started, "Verified")
    assert f"{topic}-0 5 8 skips offsets 5 to 7 verified offset 8 was written and fetched" in result.text
    assert (None, False) == (result.headers["refresh"], "--running" in preview.text + result.text)


def test_a_new_form_repeats_a_rewind_only_after_the_group_has_read_on(visitor, path, application):
    def rewind():
        return confirm(visitor, path, visitor.get(path, to=2))

    stale, started = visitor.get(path, to=2), rewind()
    eventually(lambda: application.poll() or application.offsets, equals=[*range(2, 10)])
    assert HELD in visitor.follow(rewind()).text
    application.commit(10)
    application.follow(visitor, started, "Verified")
    assert HELD in visitor.follow(confirm(visitor, path, stale)).text

    assert HELD not in visitor.follow(rewind()).text

    eventually(lambda: application.poll() or application.offsets, equals=[*range(2, 10)] * 2)


@pytest.mark.parametrize("passes", ["before the confirmation", "during the reset"])
def test_a_reset_to_the_end_skips_a_backlog_and_leaves_a_partition_that_keeps_up(
    broker, visitor, topic, path, consumer, passes
):
    source = broker.create_topic(f"{topic}-two", 2)
    stuck, healthy = (TopicPartition(source, partition, 1) for partition in (0, 1))
    for partition in 0, 1:
        broker.produce(source, "a", "b", "c", partition=partition)
    application = Application(consumer, source)
    consumer.commit(offsets=[stuck, healthy], asynchronous=False)
    preview = visitor.get(path, to="end")
    broker.produce(source, "d", "e", partition=1)
    healthy.offset = 5

    if passes == "before the confirmation":
        consumer.commit(offsets=[healthy], asynchronous=False)
    else:
        application.on_revoke = lambda: consumer.commit(offsets=[healthy], asynchronous=False)
    started = confirm(visitor, path, preview)

    assert "that partition stays where it is" in preview.text
    assert (passes == "before the confirmation") == ("omits 1 partition" in visitor.follow(started).text)
    application.follow(visitor, started, "next commits agree")
    application.on_revoke = lambda: None
    assert [3, 5] == [each.offset for each in consumer.committed([stuck, healthy], LIMIT_S)]


def test_a_reset_to_an_end_that_the_group_has_passed_everywhere_changes_nothing(
    visitor, topic, path, application, send
):
    preview = visitor.get(path, to="end")
    send(b"y")
    application.commit(11)

    page = visitor.follow(confirm(visitor, path, preview))

    assert ("Nothing was changed" in page.text, f"{topic}-0 11 11" in page.text) == (True, True)


def test_a_reset_to_the_end_rewinds_a_group_that_is_beyond_the_end(visitor, topic, path, application):
    application.commit(50)

    started = confirm(visitor, path, visitor.get(path, to="end"))

    assert f"{topic}-0 50 10" in application.follow(visitor, started, "next commits agree").text


def test_a_reset_that_a_commit_overwrites_is_not_verified_and_can_be_repeated(visitor, path, application):
    started = confirm(visitor, path, visitor.get(path, to=8))
    eventually(lambda: application.poll() or application.offsets, equals=[8, 9])

    application.commit(3)

    result = application.follow(visitor, started, "Not verified")
    assert "a consumer then committed 3, which is below the new offset. Stop client rdkafka" in result.text
    again = confirm(visitor, path, visitor.get(path, to=8))
    assert (303, False) == (again.status, started.headers["location"] == again.headers["location"])


@pytest.mark.parametrize(
    ("offset", "reason", "effect"),
    [(10, "already passed the new offset", "10 8 repeats"), (1, "has moved back", "1 8 skips")],
)
def test_a_skip_is_previewed_again_if_the_group_has_passed_it_or_moved_back(
    visitor, topic, path, application, offset, reason, effect
):
    preview = visitor.get(path, to=8)
    application.commit(offset)

    question = confirm(visitor, path, preview)

    for words in ("Nothing was done", reason, f"{topic}-0 {effect}"):
        assert words in question.text
    assert 303 == confirm(visitor, path, question).status


def test_the_preview_of_a_stopped_group_does_not_reset_it_once_it_runs(
    broker, visitor, topic, path, send, consumer
):
    send(b"a", b"b")
    commit(broker.bootstrap_servers, topic, topic, 2)
    preview = visitor.get(path, to=0)
    Application(consumer, topic)

    question = confirm(visitor, path, preview)

    assert (True, True) == ("Nothing was done" in question.text, "within 30 seconds" in question.text)


def test_a_running_group_cannot_be_shifted_and_its_form_has_no_field_for_that(visitor, path, application):
    preview, form = visitor.get(path, by=1), visitor.get(path)
    application.consumer.close()

    assert [False, True] == ["Or shift by" in each.text for each in (form, visitor.get(path))]
    assert ("cannot be shifted" in preview.text, "Reset to these offsets" in preview.text) == (True, False)


def test_the_user_chooses_the_offset_of_another_partition_without_a_commit(broker, visitor, topic, consumer):
    source = broker.create_topic(f"{topic}-two", 2)
    for partition in 0, 1:
        broker.produce(source, "a", "b", partition=partition)
    commit(broker.bootstrap_servers, topic, source, 0)
    Application(consumer, source)
    path = f"/groups/{topic}/reset"

    refused = visitor.get(path, to=1, topic=source, partition=0)

    assert f"no committed offset in {source}:1" in refused.text
    assert "Reset to these offsets" not in refused.text
    for choice, offset in {"beginning": 0, "end": 2}.items():
        preview = visitor.get(refused.link(f"Preview with their {choice}"))
        assert f"{source}-1 – {offset} starts at offset {offset}" in preview.text
    assert f"{source}-1 – 2" in visitor.follow(confirm(visitor, path, preview)).text


def test_an_unknown_reset_has_no_page(visitor, topic):
    assert 404 == visitor.get(f"/groups/{topic}/resets/00").status

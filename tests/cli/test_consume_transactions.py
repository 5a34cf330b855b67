"""`kbroker consume` with aborted, open and hanging transactions."""

import re

import pytest

from kbroker.cli.records import reading
from kbroker.client.consuming import consumer
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S
from tests.support.mirrors import begin, transactional
from tests.support.peers import ROOT
from tests.support.transactions import leave_hanging

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(reading, "TRANSACTION_SECONDS_MAX", 0)


@pytest.fixture
def producer(broker, topic):
    """A producer whose open transaction is between two plain records of partition 0. Partition 1 has one record."""
    broker.produce(topic, "before", partition=0)
    found = transactional(broker, topic)
    begin(found, (topic, "open", None, 0))
    broker.produce(topic, "behind", partition=0)
    broker.produce(topic, "other", partition=1)
    return found


@pytest.fixture
def while_waiting(monkeypatch):
    """Call a function once, when the command has printed what it can and begins to wait."""
    monkeypatch.setattr(reading, "TRANSACTION_SECONDS_MAX", LIMIT_S)
    read_held = reading.Reader.read_held

    def arrange(act):
        async def acting(self, stops):
            act()
            await read_held(self, stops)

        monkeypatch.setattr(reading.Reader, "read_held", acting)

    return arrange


def words(done):
    return " ".join(done.err.split())


@pytest.mark.parametrize("options", [("-e",), ("--until", "end"), ("-e", "--group", "TOPIC")])
@pytest.mark.parametrize(("end", "released"), [("commit", {"open"}), ("abort", set())])
def test_it_waits_for_a_transaction_and_prints_only_committed_records(
    cli, broker, topic, producer, while_waiting, options, end, released
):
    def finish():
        broker.produce(topic, "later", partition=0)
        getattr(producer, f"{end}_transaction")(LIMIT_S)

    while_waiting(finish)

    done = cli("consume", topic, *(each.replace("TOPIC", topic) for each in options))

    assert (sorted({"before", "behind", "other"} | released), "") == (sorted(done.out.split()), done.err)


@pytest.mark.parametrize(
    ("options", "code"),
    [
        (("-e",), 1),
        (("--until", 2), 1),
        (("--until", "end"), 1),
        (("-e", "--isolation", "read_committed"), 0),
    ],
)
def test_a_transaction_that_stays_open_is_named(cli, topic, producer, options, code):
    done = cli("consume", topic, *options, code=code)

    assert ["before", "other"] == sorted(done.out.split())
    assert f"the open transaction of '{topic}' holds back {topic}-0 from offset 1." in words(done)


def test_the_mirror_guide_does_not_mistake_an_incomplete_copy_for_a_complete_one(cli, topic, producer):
    guide = (ROOT / "docs/second-migration.md").read_text()
    whole, newer = re.findall(r"\$ kbroker consume orders (.*) --command-config \S+ > ", guide)

    for options in whole, re.sub(r"\d{4}-\S+", "1h", newer):
        assert "holds back" in cli("consume", topic, *options.split(), code=1).err


def test_a_group_commits_what_it_read_and_gets_the_rest_later(
    cli, topic, producer, while_waiting, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr(reading, "TRANSACTION_SECONDS_MAX", 0)
        first = cli("consume", topic, "-e", "--group", topic)
    while_waiting(lambda: producer.commit_transaction(LIMIT_S))

    assert (["before", "other"], True) == (sorted(first.out.split()), "holds back" in first.err)
    assert ["open", "behind"] == cli("consume", topic, "-e", "--group", topic).out.split()


@pytest.mark.parametrize(
    ("options", "printed"),
    [
        (("--until", 1), ["before", "other"]),
        (("-e", "-p", 1), ["other"]),
        (("-e", "-n", 2), ["before", "other"]),
        (("-e", "--from", 3), []),
        (("-e", "--isolation", "read_uncommitted"), ["before", "behind", "open", "other"]),
    ],
)
def test_a_transaction_that_holds_back_no_wanted_record_is_ignored(cli, topic, producer, options, printed):
    done = cli("consume", topic, *options)

    assert (printed, "") == (sorted(done.out.split()), done.err)


def test_a_hanging_transaction_is_named_by_its_producer(cli):
    with Broker() as broker:
        leave_hanging(broker, broker.create_topic("t"), producer_id=4242)

        done = cli("consume", "t", "-e", "-b", broker.bootstrap_servers, code=1)

    assert "the hanging transaction of producer 4242 holds back t-0 from offset 1." in words(done)
    assert ("before\n", True) == (done.out, "kbroker transaction find-hanging" in words(done))


def test_a_reader_that_follows_the_topic_says_what_it_waits_for(cli, topic, producer, monkeypatch):
    said = []

    def echo(message, err):
        said.append(message)
        producer.commit_transaction(LIMIT_S)

    monkeypatch.setattr(consumer, "STALL_SECONDS", 0)
    monkeypatch.setattr(reading.click, "echo", echo)

    assert ["before", "open"] == cli("consume", topic, "-p", 0, "-n", 2).out.split()
    assert [f"waiting for offset 1 of {topic}-0: an open transaction holds it back"] == [
        each.partition(". ")[0] for each in said
    ]

"""`kbroker consume` with a range of times, on partitions whose timestamps are out of order."""

import pytest

from kbroker.cli.records import reading
from tests.cli.conftest import LIMIT_S
from tests.support.mirrors import begin, transactional
from tests.support.timestamps import EARLIER, FROM, HOUR_MS, LATER, NOON_MS, UNTIL, write, write_windows

RANGE = ("--from", FROM, "--until", UNTIL)


def numbers(done):
    return list(map(int, done.out.split()))


@pytest.fixture(scope="module")
def mixed(broker):
    name = broker.create_topic("out-of-order", 2)
    write(broker, name, [LATER], [0, 1], [2, EARLIER, 3], [EARLIER], [4, LATER, HOUR_MS - 1], [LATER])
    return name


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (RANGE, [0, 1, 2, 3, 4, HOUR_MS - 1]),
        ((*RANGE, "-n", 4), [0, 1, 2, 3]),
        ((*RANGE, "--value", "1"), [1]),
        (("--until", UNTIL), [0, 1, 2, EARLIER, 3, EARLIER, 4, HOUR_MS - 1]),
        (("--from", 6, "--until", UNTIL), [EARLIER, 4, HOUR_MS - 1]),
        (("--from", FROM, "-n", 5), [LATER, 0, 1, 2, EARLIER]),
        (("--from", FROM, "--until", 5), [LATER, 0, 1, 2, EARLIER]),
        (("--from", FROM, "--until", "end", "-n", 5), [LATER, 0, 1, 2, EARLIER]),
    ],
)
def test_until_a_time_selects_by_each_timestamp(cli, mixed, options, expected):
    done = cli("consume", mixed, *options)

    assert (expected, "") == (numbers(done), done.err)


def test_a_group_stops_at_the_first_later_record_and_skips_none(cli, broker, topic):
    write(broker, topic, [0, EARLIER, LATER, 1])

    assert [0, EARLIER] == numbers(cli("consume", topic, "-g", topic, *RANGE))
    assert [LATER, 1] == numbers(cli("consume", topic, "-g", topic, "-e"))


def test_an_early_stop_is_reported_only_for_timestamps_out_of_order(cli, broker, topic):
    write(broker, topic, [0], partition=0)
    write(broker, topic, [LATER, 1], partition=1)
    for partition in (0, 1):
        write_windows(broker, topic, 5, LATER, partition)

    done = cli("consume", topic, *RANGE)

    assert [0, 1] == sorted(numbers(done))
    assert f"stopped early in {topic}-1 at offset 2. To check every record" in done.err
    assert "" == cli("consume", topic, *RANGE, "-p", 1, "-n", 1).err
    write(broker, topic, [2], partition=1)
    advised = ("--from", FROM, "--stop-at-end", "--filter", f"timestamp < `{NOON_MS + HOUR_MS}`")
    assert [0, 1, 2] == sorted(numbers(cli("consume", topic, *advised)))


@pytest.mark.slow
def test_reading_past_a_later_record_waits_for_no_transaction(cli, broker, topic, monkeypatch):
    monkeypatch.setattr(reading, "TRANSACTION_SECONDS_MAX", 100 * LIMIT_S)
    write(broker, topic, [LATER, 0])
    producer = transactional(broker, topic)
    begin(producer, (topic, "open", None, 0))

    complete = cli("consume", topic, *RANGE)
    write(broker, topic, [1])
    held = cli("consume", topic, *RANGE, code=1)
    producer.abort_transaction(LIMIT_S)

    assert ([0], "") == (numbers(complete), complete.err)
    assert ([0], True) == (numbers(held), f"holds back {topic}-0 from offset 2" in " ".join(held.err.split()))

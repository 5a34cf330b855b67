"""A record whose fields do not fit its length, which older brokers accepted: readers name its offset, and can read on."""

import pytest

from kbroker.cli import kafka_tools
from kbroker.testing import Broker
from tests.support.batches import with_overlong_value
from tests.support.odd_batches import UNCHECKED, store_unchecked

DAMAGE = "the record at offset 2 is damaged: value of 5 bytes does not fit in the 4 bytes left"


@pytest.fixture(scope="module")
def broker():
    with Broker(UNCHECKED) as running:
        yield running


@pytest.fixture
def topic(broker, topic):
    """Partition 0 has a sound batch, and one whose second record, at offset 2, is damaged."""
    broker.produce(topic, b"zero", key=b"k", partition=0)
    batch = with_overlong_value((b"k", b"one"), (b"k", b"abc"), (b"k", b"three"))
    store_unchecked(broker, topic, batch)
    return topic


@pytest.mark.parametrize(
    "options, printed",
    [
        ((), "zero\none\n"),
        (("-K", ":"), "k:zero\nk:one\n"),
        (("-f", "%o "), "0 1 "),
        (("--value-as", "text"), "zero\none\n"),
        (("--from", "2"), ""),
        (("-n", "3"), "zero\none\n"),
    ],
)
def test_consume_prints_the_records_before_a_damaged_one_and_names_its_offset(cli, topic, options, printed):
    failed = cli("consume", topic, "-e", *options, code=1)

    assert printed == failed.out
    assert (
        f"Error: {topic}-0: {DAMAGE}. To continue after the damage, run `kbroker consume {topic} -p 0 --from 3`"
        in failed.err
    )


@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
def test_the_command_that_continues_repeats_the_isolation_level(cli, topic, level):
    assert f"-p 0 --from 3 --isolation {level}`" in cli("consume", topic, "--isolation", level, code=1).err


@pytest.mark.parametrize(
    "options, offsets", [(("--from", "3"), [3]), (("--until", "2"), [0, 1]), (("-n", "2"), [0, 1])]
)
def test_the_other_records_of_its_batch_can_be_read(cli, topic, options, offsets):
    assert offsets == [each["offset"] for each in cli("consume", topic, "-e", "-o", "json", *options).lines]


def test_a_group_stops_at_the_damaged_record_until_it_is_moved(cli, topic):
    assert "zero\none\n" == cli("consume", topic, "-e", "-g", topic, code=1).out
    assert "" == cli("consume", topic, "-e", "-g", topic, code=1).out

    cli("group", "reset-offsets", topic, "--topic", f"{topic}:0", "--to", "3", "--execute")

    assert "three\n" == cli("consume", topic, "-e", "-g", topic).out


def test_consume_names_the_offset_after_the_batch_for_java_consumers(cli, topic):
    advice = cli("consume", topic, "-e", code=1).err

    assert f"run `kbroker group reset-offsets GROUP --topic {topic}:0 --to 3 --execute`." in advice
    assert "For them, use --to 4, which skips 1 readable record." in advice


def test_all_consumers_get_the_same_offset_after_the_last_record_of_a_batch(broker, cli, topic):
    store_unchecked(broker, topic, with_overlong_value((b"k", b"four"), (b"k", b"abc")))

    assert cli("consume", topic, "-e", "-p", "0", "--from", "4", code=1).err.endswith(
        f"{topic}:0 --to 6 --execute`.\n"
    )


def test_kafkas_console_consumer_names_the_damaged_record(broker, topic, capsys):
    line = f"kafka-console-consumer --bootstrap-server {broker.bootstrap_servers} --topic {topic} --from-beginning"

    assert 1 == kafka_tools.main(line.split())

    printed = capsys.readouterr()
    assert "zero\none\n" == printed.out
    assert DAMAGE in printed.err

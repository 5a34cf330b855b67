"""read_committed in the client, in `kbroker consume`, in the console consumer and in `records()` of the fixtures."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from kbroker.cli import kafka_tools, main
from kbroker.cli.records import reading
from kbroker.client.admin.isolation import aborted_batches
from kbroker.node.node import Node
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.testing import Broker, ExternalBroker
from tests.support.transactions import Writer
from tests.support.waiting import eventually

TOPIC = "mixed"
ALL = ["plain", "aborted", "committed", "aborted too", "again", "open", "behind"]
COMMITTED = ["plain", "committed", "again"]


def write(node: Node) -> None:
    partition = node.partitions.get(TOPIC, 0)
    assert partition is not None
    writer = Writer(partition.log, partition.leader_epoch)
    writer.plain(b"plain")
    writer.send(1, b"aborted")
    writer.send(2, b"committed")
    writer.send(1, b"aborted too")  # offset 3
    writer.abort(1)
    writer.commit(2)
    writer.send(1, b"again")
    writer.commit(1)
    writer.send(2, b"open")  # offset 8
    writer.plain(b"behind")


@pytest.fixture(scope="module")
def broker() -> Iterator[Broker]:
    with Broker() as running:
        running.create_topic(TOPIC)
        running.call(write)
        eventually(lambda: len(running.records(TOPIC, isolation="read_uncommitted")), equals=len(ALL))
        yield running


@pytest.fixture(autouse=True)
def no_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """The open transaction has no coordinator, so the broker would abort it while the commands wait."""
    monkeypatch.setattr(reading, "TRANSACTION_SECONDS_MAX", 0)


def consume(broker: Broker, options: str, code: int = 0) -> list[str]:
    done = CliRunner().invoke(main, f"consume {TOPIC} -e -b {broker.bootstrap_servers} {options}".split())
    assert code == done.exit_code, done.output
    return done.stdout.splitlines()


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--isolation read_uncommitted", ALL),
        ("--isolation read_committed", COMMITTED),
        ("--isolation read_committed -n 2", ["plain", "committed"]),
        ("--isolation read_committed --from 3", ["again"]),
        ("--isolation read_committed --from -2", ["again"]),
        ("--isolation read_committed --from 9", []),
    ],
)
def test_consume_prints_what_its_isolation_level_shows(
    broker: Broker, options: str, expected: list[str]
) -> None:
    assert expected == consume(broker, options)


def test_consume_prints_committed_records_by_default_and_fails_at_the_open_transaction(
    broker: Broker,
) -> None:
    assert COMMITTED == consume(broker, "", code=1)


def test_a_read_committed_member_commits_no_further_than_the_open_transaction(broker: Broker) -> None:
    assert COMMITTED == consume(broker, "--group careful --isolation read_committed")

    assert ["open", "behind"] == consume(broker, "--group careful --isolation read_uncommitted")


@pytest.mark.parametrize(
    "option", ["--isolation-level read_committed", "--command-property isolation.level=read_committed"]
)
def test_the_console_consumer_leaves_aborted_records_out(
    broker: Broker, capsys: pytest.CaptureFixture[str], option: str
) -> None:
    line = f"kafka-console-consumer -b {broker.bootstrap_servers} --topic {TOPIC} --from-beginning --max-messages 3"

    assert 0 == kafka_tools.main(f"{line} {option}".split())

    assert COMMITTED == capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("outside", [False, True], ids=["embedded", "external"])
def test_records_of_a_fixture_are_those_of_the_isolation_level(broker: Broker, outside: bool) -> None:
    with ExternalBroker(broker.bootstrap_servers) as external:
        asked = external if outside else broker

        assert [value.encode() for value in ALL] == [
            each.value for each in asked.records(TOPIC, isolation="read_uncommitted")
        ]
        assert [0, 2, 6] == [each.offset for each in asked.records(TOPIC, isolation="read_committed")]
        with pytest.raises(
            ValueError, match="isolation must be read_uncommitted or read_committed, not 'committed'"
        ):
            asked.records(TOPIC, isolation="committed")


def test_a_marker_that_compaction_has_emptied_still_ends_its_transaction() -> None:
    def batch(offset: int, *, control: bool = False) -> RecordBatch:
        records = [] if control else [record(b"")]
        built = build_batch(
            records,
            base_offset=offset,
            producer_id=7,
            transactional=True,
            control=control,
            last_offset_delta=0,
        )
        return RecordBatch(memoryview(built))

    assert {5} == aborted_batches([batch(5), batch(6, control=True), batch(7)], [(7, 2)])

"""`kbroker transaction`, and the transactions that `kbroker group describe` names."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from confluent_kafka import KafkaException, Producer

from kbroker.cli import common, kafka_tools
from kbroker.cli.terminal import questions
from kbroker.client.monitoring import open_transactions
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S, Done, on_terminal
from tests.support.acls import AUTHORIZER
from tests.support.transactions import leave_hanging
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

Cli = Callable[..., Done]
TIMEOUT_MS = 600_000
STRAY = 4242  # a producer id that no coordinator knows


def begun(broker: Broker, topic: str) -> Producer:
    """Return a producer with the topic's name as its id, whose transaction is open in partitions 0 and 1."""
    settings = {"transactional.id": topic, "transaction.timeout.ms": TIMEOUT_MS, "log_level": 0}
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, **settings})
    producer.init_transactions(LIMIT_S)
    producer.list_topics(topic, LIMIT_S)
    producer.begin_transaction()
    for partition in (0, 1):
        producer.produce(topic, b"open", partition=partition)
    assert 0 == producer.flush(LIMIT_S)
    return producer


@pytest.fixture
def live(broker: Broker, topic: str) -> Producer:
    return begun(broker, topic)


@pytest.fixture
def hanging() -> Iterator[Broker]:
    """A broker in whose topic `orders` a transaction hangs at offset 1."""
    with Broker() as broker:
        leave_hanging(broker, broker.create_topic("orders"), producer_id=STRAY)
        yield broker


def committed(broker: Broker, topic: str) -> list[bytes | None]:
    return [record.value for record in broker.records(topic, isolation="read_committed")]


def in_partition(topic: str, offset: int) -> list[Any]:
    return ["transaction", "abort", "--topic", topic, "--partition", 0, "--start-offset", offset]


def test_list_and_describe_show_a_transaction_from_its_begin_to_its_commit(
    cli: Cli, live: Producer, topic: str
) -> None:
    def listed(*options: object) -> list[list[str]]:
        return [row for row in cli("transaction", "list", *options).rows if row[0] == topic]

    told = cli("transaction", "describe", topic, "-o", "json").json
    first = [topic, "Ongoing", str(told["producer_id"]), str(told["coordinator"])]
    [row] = cli("transaction", "describe", topic).rows

    assert [{"topic": topic, "partition": 0}, {"topic": topic, "partition": 1}] == told["partitions"]
    assert [*first, "0", str(TIMEOUT_MS), f"{topic}-0,{topic}-1"] == [*row[:6], row[7]]
    assert [first] == listed() == listed("--state", "ongoing") == listed("--older-than", 0)
    assert [] == listed("--state", "Empty") == listed("--older-than", 3600)
    assert dict(list(told.items())[:4]) in cli("transaction", "list", "-o", "json").json

    live.commit_transaction(LIMIT_S)

    eventually(lambda: listed()[0][1], equals="CompleteCommit")
    assert ["-", "-"] == cli("transaction", "describe", topic).rows[0][6:]
    assert [] == listed("--older-than", 0)
    assert "Its state is CompleteCommit" in cli("transaction", "abort", topic, code=1).err


def test_abort_by_id_ends_the_transaction_everywhere_and_fences_its_producer(
    cli: Cli, broker: Broker, live: Producer, topic: str
) -> None:
    cli("produce", topic, "-p", 1, stdin=b"behind\n")

    assert f"fenced the producer of {topic}" in cli("transaction", "abort", topic).out

    assert [b"behind"] == committed(broker, topic)
    with pytest.raises(KafkaException, match="fenced"):
        live.commit_transaction(LIMIT_S)


def test_a_live_transaction_does_not_hang_and_is_not_aborted_in_one_partition(
    cli: Cli, broker: Broker, live: Producer, topic: str
) -> None:
    found = cli("transaction", "find-hanging", "--topic", topic)
    refused = cli(*in_partition(topic, 0), code=1)

    assert ("", "no hanging transactions found\n") == (found.out, found.err)
    assert (
        f"the transaction is still active. To abort it in all its partitions, run `kbroker transaction abort {topic}`"
        in refused.err
    )
    live.commit_transaction(LIMIT_S)
    eventually(lambda: committed(broker, topic), equals=[b"open", b"open"])


def test_force_tears_a_live_transaction(cli: Cli, broker: Broker, live: Producer, topic: str) -> None:
    cli(*in_partition(topic, 0), "--force")

    live.commit_transaction(LIMIT_S)

    eventually(lambda: committed(broker, topic), equals=[b"open"])
    assert [] == broker.records(topic, 0, isolation="read_committed")


def test_a_transaction_that_ends_during_the_search_does_not_hang(
    cli: Cli, broker: Broker, live: Producer, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    listing = open_transactions.list_transactions

    def commit_first(*arguments: Any, **filters: Any) -> Any:
        live.commit_transaction(LIMIT_S)
        eventually(lambda: committed(broker, topic), equals=[b"open", b"open"])
        return listing(*arguments, **filters)

    monkeypatch.setattr(open_transactions, "list_transactions", commit_first)

    assert [] == cli("transaction", "find-hanging", "--topic", topic, "-o", "json").json


def test_a_hanging_transaction_is_found_and_aborted(cli: Cli, hanging: Broker) -> None:
    there = ("-b", hanging.bootstrap_servers)
    [row] = cli("transaction", "find-hanging", *there).rows
    [found] = cli("transaction", "find-hanging", "-o", "json", *there).json
    assert ["orders", "0", "1", str(STRAY), "0", "-", "hanging"] == [*row[:5], *row[6:]]
    assert "open transactions begin at 1" in cli(*in_partition("orders", 2), *there, code=1).err

    assert found == cli(*in_partition("orders", 1), "-o", "json", *there).json

    assert [b"before", b"behind"] == committed(hanging, "orders")
    assert "none is open" in cli(*in_partition("orders", 1), *there, code=1).err


def test_kafka_transactions_aborts_by_producer_id_and_epochs(hanging: Broker) -> None:
    line = f"kafka-transactions -b {hanging.bootstrap_servers} abort --topic orders --partition 0 --producer-id {STRAY}"

    assert 1 == kafka_tools.main(line.split())
    assert 0 == kafka_tools.main(f"{line} --producer-epoch 0 --coordinator-epoch -1".split())

    assert [b"before", b"behind"] == committed(hanging, "orders")


def test_a_transaction_whose_id_is_hidden_from_the_user_is_not_taken_for_hanging(cli: Cli) -> None:
    with Broker(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as broker:
        there = ("-b", broker.bootstrap_servers)
        producer = begun(broker, broker.create_topic("orders", 2))
        cli("acl", "allow", "ann", "all", "--transactional-id", "*", *there)

        found = cli("transaction", "find-hanging", "--topic", "orders", *there)
        refused = cli(*in_partition("orders", 0), *there, code=1)

        assert ["unknown", "unknown"] == [row[-1] for row in found.rows]
        assert "may still be active" in found.err
        assert "you do not have DESCRIBE" in refused.err
        del producer


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        (["describe", "nobody"], 1, "there is no transactional id 'nobody'"),
        (["abort", "nobody"], 1, "there is no transactional id 'nobody'"),
        (["describe", ""], 2, "the transactional id is empty"),
        (["abort"], 2, "specify either a transactional id by itself, or all of"),
        (
            ["abort", "--topic", "t", "--partition", "0"],
            2,
            "specify either a transactional id by itself, or all of",
        ),
        (["abort", "some", "--partition", "0"], 2, "specify either a transactional id by itself, or all of"),
        (["find-hanging", "--topic", "none"], 1, "there is no topic 'none'"),
        (in_partition("none", 0)[1:], 1, "there is no topic 'none'"),
    ],
)
def test_a_wrong_command_is_refused_in_one_sentence(
    cli: Cli, words: list[str], code: int, expected: str
) -> None:
    assert expected in cli("transaction", *words, code=code).err


def test_group_describe_names_the_transaction_that_readers_wait_for(
    cli: Cli, live: Producer, topic: str, process: Any
) -> None:
    cli("group", "reset-offsets", topic, "--topic", topic, "--to", "beginning", "--execute")
    producer_id = cli("transaction", "describe", topic, "-o", "json").json["producer_id"]
    held = {"offset": 0, "transactional_id": topic, "producer_id": producer_id, "status": "live"}

    def held_by() -> list[Any]:
        return [each["held_by"] for each in cli("group", "describe", topic, "-o", "json").json["partitions"]]

    assert [held, held, None] == held_by()
    assert [["0", topic], ["0", topic], ["-", "-"]] == [
        row[9:] for row in cli("group", "describe", topic).rows
    ]
    line = f"{topic}-1: read_committed waits at offset 0 for the transaction of {topic}"
    assert line.encode() in on_terminal(process, "group", "describe", topic)
    live.abort_transaction(LIMIT_S)
    eventually(held_by, equals=[None] * 3)


def test_group_describe_tells_a_hanging_transaction(
    cli: Cli, hanging: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kbroker.cli.records.reading.TRANSACTION_SECONDS_MAX", 0)
    there = ("-b", hanging.bootstrap_servers)
    cli("consume", "orders", "-e", "--group", "billing", "--isolation", "read_committed", *there)

    [partition] = cli("group", "describe", "billing", "-o", "json", *there).json["partitions"]

    assert {"offset": 1, "transactional_id": None, "producer_id": STRAY, "status": "hanging"} == partition[
        "held_by"
    ]


@pytest.mark.parametrize("by_id", [True, False])
def test_a_slow_answer_does_not_abort_the_producers_next_transaction(
    cli: Cli, broker: Broker, topic: str, live: Producer, monkeypatch: pytest.MonkeyPatch, by_id: bool
) -> None:
    def agree_late(question: str) -> bool:
        live.commit_transaction(LIMIT_S)
        live.begin_transaction()
        live.produce(topic, b"next", partition=0)
        assert 0 == live.flush(LIMIT_S)
        return True

    monkeypatch.setattr(questions, "find_caller", lambda: questions.Caller.TYPED)
    monkeypatch.setattr(common, "agrees", agree_late)

    failed = cli(*["transaction", "abort", topic] if by_id else [*in_partition(topic, 0), "--force"], code=1)

    assert ("has already ended" if by_id else "no open transaction begins at offset 0") in failed.err
    live.commit_transaction(LIMIT_S)
    eventually(lambda: b"next" in committed(broker, topic))

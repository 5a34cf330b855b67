"""Kafka's kafka-transactions.sh against the broker, and kbroker's version of it beside the original."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import pytest

from kbroker.cli.kafka_tools import main
from kbroker.testing import Broker
from tests.compat import registry
from tests.compat.driver import Client, ClientFailed
from tests.compat.tools import LOG_ENTRY, Tools
from tests.compat.transactional import TIMEOUT_MS, Transactional, values
from tests.support.peers import Endpoint
from tests.support.transactions import leave_hanging
from tests.support.waiting import eventually

Tool = Callable[[Endpoint, str], tuple[int, str]]


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tool]:
    tools = Tools(
        [*registry.CLIENTS["java"].argv()[:-1], "Tools"], tmp_path_factory.mktemp("java") / "tools.log"
    )

    def run(at: Endpoint, line: str) -> tuple[int, str]:
        done = tools(
            "org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", at.servers, *line.split()
        )
        return done.code, LOG_ENTRY.sub("", done.out)

    yield run
    tools.close()


@pytest.fixture
def ours(capsys: pytest.CaptureFixture[str]) -> Tool:
    def run(at: Endpoint, line: str) -> tuple[int, str]:
        return main(
            ["kafka-transactions.sh", "--bootstrap-server", at.servers, *line.split()]
        ), capsys.readouterr().out

    return run


@pytest.fixture(params=["theirs", "ours"])
def tool(request: pytest.FixtureRequest) -> Tool:
    return request.getfixturevalue(request.param)


@pytest.fixture
def live(helper: Client, at: Endpoint, topic: str) -> Iterator[Transactional]:
    """A producer with the topic's name as its id. Its second transaction is open, at offset 2 of partition 0."""
    helper.create(at, topic)
    with Transactional(helper, at, topic).open() as producer:
        producer.write(topic, "committed", commit=True)
        producer.begin()
        producer.send(topic, "open")
        yield producer


def rows(result: tuple[int, str]) -> list[dict[str, str]]:
    code, out = result
    assert 0 == code, out
    headings, *lines = ([cell.strip() for cell in line.split("\t")[:-1]] for line in out.splitlines())
    return [dict(zip(headings, line, strict=True)) for line in lines]


@pytest.mark.usefixtures("live")
def test_a_live_transaction_is_listed_and_described_and_does_not_hang(
    tool: Tool, at: Endpoint, topic: str
) -> None:
    [listed] = [row for row in rows(tool(at, "list")) if row["TransactionalId"] == topic]
    [described] = rows(tool(at, f"describe --transactional-id {topic}"))
    [producer] = rows(tool(at, f"describe-producers --topic {topic} --partition 0"))

    assert "Ongoing" == listed["TransactionState"] == described["TransactionState"]
    assert listed["Coordinator"] == described["CoordinatorId"]
    assert listed["ProducerId"] == described["ProducerId"] == producer["ProducerId"]
    assert (f"{topic}-0", str(TIMEOUT_MS)) == (
        described["TopicPartitions"],
        described["TransactionTimeoutMs"],
    )
    assert ("2", "1") == (producer["CurrentTransactionStartOffset"], producer["LastSequence"])
    assert [] == rows(tool(at, f"find-hanging --topic {topic} --max-transaction-timeout 0"))


def test_both_tools_print_the_same(
    theirs: Tool, ours: Tool, live: Transactional, at: Endpoint, topic: str
) -> None:
    def printed(tool: Tool, line: str) -> tuple[int, str]:
        code, out = tool(at, line)
        return code, re.sub(
            r"(\d{13} +\t)\d+ *", r"\1DURATION", out
        ) if "--transactional-id " in line else out

    broker = rows(theirs(at, f"describe --transactional-id {topic}"))[0]["CoordinatorId"]
    lines = [
        f"list --transactional-id-pattern {topic}",
        f"list --transactional-id-pattern {topic} --duration-filter {TIMEOUT_MS}",
        f"describe --transactional-id {topic}",
        f"describe-producers --topic {topic} --partition 0",
        f"find-hanging --broker-id {broker}",
    ]
    refused = [
        "describe --transactional-id nobody",
        "list --transactional-id-pattern (",
        "find-hanging",
        f"abort --topic {topic} --partition 0",
        f"abort --topic {topic} --partition 0 --start-offset 1",
    ]

    assert [printed(theirs, line) for line in lines] == [printed(ours, line) for line in lines]
    assert (
        [1] * len(refused)
        == [theirs(at, line)[0] for line in refused]
        == [ours(at, line)[0] for line in refused]
    )
    live.end(commit=True)


def test_a_transaction_that_is_terminated_by_its_id_cannot_be_committed(
    tool: Tool, live: Transactional, at: Endpoint, topic: str
) -> None:
    assert (0, "") == tool(at, f"forceTerminateTransaction --transactionalId {topic}")

    with pytest.raises(ClientFailed, match="fenced"):
        live.end(commit=True)
    [producer] = rows(tool(at, f"describe-producers --topic {topic} --partition 0"))
    assert ("None", ["committed"]) == (producer["CurrentTransactionStartOffset"], values(at, topic))


def test_a_hanging_transaction_is_found_and_aborted(tool: Tool) -> None:
    """On a broker of its own: no client can make a transaction hang."""
    with Broker() as broker:
        leave_hanging(broker, broker.create_topic("orders"), producer_id=4242)
        at = Endpoint(broker.bootstrap_servers)
        finding = "find-hanging --topic orders --max-transaction-timeout 0"
        eventually(lambda: len(rows(tool(at, finding))), equals=1)

        [found] = rows(tool(at, finding))
        assert ["orders", "0", "4242", "0", "-1", "1"] == list(found.values())[:6]
        assert (0, "") == tool(at, "abort --topic orders --partition 0 --start-offset 1")

        assert ([], ["before", "behind"]) == (rows(tool(at, finding)), values(at, "orders"))

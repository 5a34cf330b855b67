"""Transactions of stock clients: commits, aborts, offsets, fencing, time-outs, and those in a directory of Apache Kafka."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.transactions import DescribeTransactionsRequest
from tests.compat import registry
from tests.compat.application import Looker
from tests.compat.driver import Client, ClientFailed, Record
from tests.compat.registry import names
from tests.compat.scenario import each_client
from tests.compat.successor import Successor
from tests.compat.transactional import Transactional, values
from tests.support import kafka_transactions
from tests.support.kafka_transactions import ARCHIVE, MIXED
from tests.support.peers import Certificates, Endpoint, Peer, free_ports
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of
from tests.support.waiting import eventually

PARTITIONS = 3
TRANSACTION = 1  # FindCoordinator's type of key
ADD_PARTITIONS_TO_TXN, END_TXN = 24, 26
# From 5 on it is transaction.version 2, in which Produce adds its partition.
END_TXN_VERSIONS = {"java": 5, "franz-go": 5, "kafka-python": 3, "confluent": 1, "kafkajs": 1, "aiokafka": 0}
# librdkafka and aiokafka report a fenced producer by errors of their own, without a code.
FENCED = {ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED}
# On a busy machine a short time-out can pass before the record is sent. The next one is tried then.
TIMEOUTS_MS = (1_500, 10_000, 40_000)

each_producer = each_client("transaction scenarios")


@pytest.fixture
def peer(peers: dict[str, Any]) -> Peer:
    """A broker that looks for timed-out transactions often."""
    return peers["transactions"].get()


def assert_fenced(error: ClientFailed) -> None:
    assert error.code in FENCED or "fenced" in error.message.lower(), error


@pytest.mark.parametrize(
    "client", sorted(set(names("transactions")) - set(names("transaction scenarios"))), indirect=True
)
def test_a_transactional_producer_of_another_client_gets_its_producer_id(
    client: Client, at: Endpoint, topic: str
) -> None:
    client.call("begin_transaction", at, transactional_id=topic, give_up_ms=60_000)

    with RawClient(address_of(coordinator_of(at, topic, key_type=TRANSACTION).servers)) as raw:
        [told] = raw.ask(DescribeTransactionsRequest(transactional_ids=[topic]), 0).transaction_states
    assert 0 == told.error_code


@each_producer
def test_a_reader_sees_a_commit_in_all_partitions_and_an_abort_in_none(
    client: Client, helper: Client, peer: Peer, at: Endpoint, topic: str
) -> None:
    helper.create(at, topic, partitions=PARTITIONS)
    mark = peer.proxy.mark()

    with Transactional(client, peer.recorded, topic).open() as producer:
        producer.write(topic, "first", PARTITIONS, commit=True)
        producer.write(topic, "aborted", PARTITIONS, commit=False)
        producer.begin()
        producer.send(topic, "last", PARTITIONS)
        assert ["first", "aborted", "last"] * PARTITIONS == values(at, topic, "read_uncommitted")
        assert ["first"] * PARTITIONS == values(at, topic)
        producer.end(commit=True)

    eventually(lambda: values(at, topic), equals=["first", "last"] * PARTITIONS)
    reader = client if "committed" in client.can else helper
    read = reader.consume(at, topic, "earliest", 2, partition=PARTITIONS - 1, committed=True, max_wait_ms=100)
    assert [(0, b"first"), (4, b"last")] == [(record.offset, record.value) for record in read]
    asked = [request for request in peer.proxy.since(mark) if request.client_id == topic]
    version = END_TXN_VERSIONS[client.name]
    assert {version} == {request.version for request in asked if request.api_key == END_TXN}
    assert (version < 5) == any(request.api_key == ADD_PARTITIONS_TO_TXN for request in asked)


@each_producer
def test_records_are_copied_once_when_their_offsets_are_in_the_transaction(
    client: Client, helper: Client, peer: Peer, at: Endpoint, topic: str
) -> None:
    """Each copy is by a new member of the group, which begins at the offsets of the last committed transaction."""
    source, target, group = f"{topic}-in", f"{topic}-out", f"{topic}-group"
    for name in (source, target):
        helper.create(at, name)
    helper.produce(at, source, [Record(value=b"a"), Record(value=b"b")])

    with Transactional(client, at, topic).open() as producer:
        producer.write(source, "aborted", commit=False)
        producer.write(source, "c", commit=True)
        for count, commit in ((1, True), (2, False), (2, True)):
            producer.begin()
            producer.copy(group, source, target, count)
            producer.end(commit=commit)
            # aiokafka and KafkaJS do not ask for stable offsets, so their next member must not come before the marker
            eventually(lambda: Looker(peer).committed(group, source, 1)[0] > 0, equals=True)

    eventually(lambda: values(at, target), equals=["A", "B", "C"])
    assert ["A", "B", "C", "B", "C"] == values(at, target, "read_uncommitted")
    eventually(
        lambda: Looker(peer).committed(group, source, 1)[0] >= 5, equals=True
    )  # franz-go counts the marker too


@each_producer
def test_a_second_instance_aborts_the_transaction_of_the_first_and_fences_it(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    helper.create(at, topic, partitions=PARTITIONS)

    with Transactional(client, at, topic).open() as first:
        first.begin()
        first.send(topic, "of the first", PARTITIONS)
        with Transactional(client, at, topic).open() as second:
            second.begin()
            second.send(topic, "of the second")
            with pytest.raises(ClientFailed) as refused:
                first.end(commit=True)
            second.end(commit=True)

    assert_fenced(refused.value)
    helper.produce(at, topic, [Record(value=b"behind")], partition=PARTITIONS - 1)
    eventually(lambda: values(at, topic), equals=["of the second", "behind"])


def left_open(stack: ExitStack, client: Client, at: Endpoint, topic: str) -> Transactional:
    """Return a producer that has sent a record in a transaction with a short time-out."""
    for timeout_ms in TIMEOUTS_MS:
        producer = stack.enter_context(Transactional(client, at, topic, timeout_ms=timeout_ms).open())
        producer.begin()
        try:
            producer.send(topic, "too slow")
            break
        except ClientFailed:
            if timeout_ms == TIMEOUTS_MS[-1]:
                raise
    return producer


@each_producer
def test_a_transaction_that_times_out_is_aborted_and_cannot_be_committed(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    helper.create(at, topic)

    with ExitStack() as stack:
        slow = left_open(stack, client, at, topic)
        helper.produce(at, topic, [Record(value=b"behind")])
        eventually(lambda: values(at, topic), equals=["behind"])
        with pytest.raises(ClientFailed) as refused:
            slow.end(commit=True)
    with Transactional(client, at, topic).open() as successor:
        successor.write(topic, "in time", commit=True)

    if (
        refused.value.code != ErrorCode.INVALID_TXN_STATE
    ):  # the answer of Kafka 4.3 to EndTxn v5 (KAFKA-20785)
        assert_fenced(refused.value)
    eventually(lambda: values(at, topic), equals=["behind", "in time"])


@pytest.mark.parametrize("version", [1, 2], ids="transaction.version={}".format)
@pytest.mark.parametrize("client", ["java"], indirect=True)
def test_another_process_resumes_a_transaction_by_producer_id_and_epoch_and_commits_it(
    client: Client, helper: Client, at: Endpoint, topic: str, tmp_path: Path, version: int
) -> None:
    """Flink's sink does so after a restore, and again after a second restore from the same checkpoint."""
    helper.create(at, topic, partitions=PARTITIONS)
    with closing(registry.start("java", tmp_path)) as process:
        writer = Transactional(process, at, topic).open()
        writer.write(topic, "before", commit=True)
        writer.begin()
        writer.send(topic, "checkpointed", PARTITIONS)
        identity = writer.identity()
        process.kill()
    assert ["before"] == values(at, topic)

    for _ in range(2):
        with Transactional(client, at, topic).resume(identity, version=version) as restored:
            restored.end(commit=True)
        eventually(lambda: values(at, topic), equals=["before", *["checkpointed"] * PARTITIONS])


# They ask for committed records, and show aborted ones or markers as well, also of an Apache Kafka.
SHOW_ALL = {"kafka-go", "platformatic"}


@pytest.fixture(scope="module")
def taken_over(
    certificates: Certificates, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Endpoint, dict[int, list[int]]]]:
    """kbroker on the directory of a killed Kafka, and the offsets that Kafka showed, by partition."""
    folder = tmp_path_factory.mktemp("transactions")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(folder)
    responses = json.loads((folder / "answers.json").read_text())
    shown = {
        partition: sorted(
            {at for response in responses[f"{MIXED}-{partition}"]["seen"]["1"] for at in response[3]}
        )
        for partition in range(kafka_transactions.PARTITIONS[MIXED])
    }
    successor = Successor(folder / "kbroker", certificates, folder / "killed", free_ports(1)[0])
    successor.start()
    yield successor.plain, shown
    successor.close()


@pytest.mark.parametrize("client", sorted(set(names("consume", "committed")) - SHOW_ALL), indirect=True)
def test_committed_records_are_read_and_aborted_ones_are_not(
    client: Client, helper: Client, taken_over: tuple[Endpoint, dict[int, list[int]]]
) -> None:
    at, shown = taken_over
    for partition, offsets in shown.items():
        helper.produce(at, MIXED, [Record(value=b"later")], partition=partition)

        read = client.consume(
            at, MIXED, "earliest", len(offsets) + 1, partition=partition, committed=True, timeout_ms=20_000
        )

        assert offsets == [record.offset for record in read][: len(offsets)]
        assert b"later" == read[-1].value

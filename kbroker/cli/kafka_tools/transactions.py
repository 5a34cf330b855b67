"""kafka-transactions lists and describes transactions and producers, and finds and aborts hanging transactions."""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Iterable, Sequence

from kbroker.cli.common import Failure
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.kafka_tools.flags import INT16_MAX, INT64_MAX, Parser, given, number, one_of
from kbroker.cli.terminal.output import printable
from kbroker.client.admin.transactions import describe_transaction, fence, list_transactions
from kbroker.client.cluster import Cluster
from kbroker.client.monitoring.open_transactions import (
    Status,
    open_at,
    open_transactions,
    producers_of,
    write_abort_marker,
)

MINUTE_MS = 60_000
SILENT_MINUTES = 15  # Kafka's default transaction.max.timeout.ms
EPOCHS = ("--producer-epoch", "--coordinator-epoch")

# Maps each command to its required flags and its optional flags.
FLAGS = {
    "list": ((), ("--duration-filter", "--transactional-id-pattern")),
    "describe": (("--transactional-id",), ()),
    "describe-producers": (("--topic", "--partition"), ("--broker-id",)),
    "abort": (("--topic", "--partition"), ("--start-offset", "--producer-id", *EPOCHS)),
    "find-hanging": ((), ("--topic", "--partition", "--broker-id", "--max-transaction-timeout")),
    "forceTerminateTransaction": (("--transactional-id",), ()),
}


def main(args: Sequence[str]) -> None:
    flags = _parser().read(args)
    _check(flags)
    commands = {
        "list": _list,
        "describe": _describe,
        "describe-producers": _describe_producers,
        "abort": _abort,
        "find-hanging": _find_hanging,
        "forceTerminateTransaction": _terminate,
    }
    run(flags, commands[flags.command])


def _parser() -> Parser:
    parser = client_parser(
        "kafka-transactions", "List and describe transactions, and find and abort hanging ones."
    )
    parser.add_argument("command", choices=FLAGS)
    parser.flag(
        "--transactional-id",
        "--transactionalId",
        metavar="ID",
        help="the transactional id, for describe and forceTerminateTransaction",
    )
    parser.flag(
        "--duration-filter",
        type=number(-INT64_MAX, INT64_MAX),
        metavar="MS",
        help="list only transactions that are older than this",
    )
    parser.flag(
        "--transactional-id-pattern",
        metavar="REGEX",
        help="list only transactional ids that match this pattern",
    )
    parser.flag("--topic", help="the topic, for describe-producers, abort and find-hanging")
    parser.flag("--partition", type=number(0), metavar="N", help="the partition number (requires --topic)")
    parser.flag(
        "--broker-id",
        type=number(0),
        metavar="ID",
        help="query this broker's replicas instead of the leaders",
    )
    parser.flag(
        "--start-offset",
        type=number(0, INT64_MAX),
        metavar="OFFSET",
        help="the first offset of the transaction to abort",
    )
    parser.flag(
        "--producer-id",
        type=number(0, INT64_MAX),
        metavar="ID",
        help="the producer id of the transaction to abort, instead of --start-offset",
    )
    parser.flag(
        "--producer-epoch",
        type=number(0, INT16_MAX),
        metavar="EPOCH",
        help="the producer epoch, used with --producer-id",
    )
    parser.flag(
        "--coordinator-epoch",
        type=number(-1),
        metavar="EPOCH",
        help="the coordinator epoch, used with --producer-id",
    )
    parser.flag(
        "--max-transaction-timeout",
        type=number(0),
        metavar="MINUTES",
        help="with find-hanging, show only transactions that have been idle for this long (default: "
        f"{SILENT_MINUTES})",
    )
    return parser


def _check(flags: Namespace) -> None:
    needed, optional = FLAGS[flags.command]
    for name in given(flags, *sorted({name for names in FLAGS.values() for each in names for name in each})):
        if name not in (*needed, *optional):
            raise Failure(f"{name} cannot be used with {flags.command}. Remove the option")
    if flags.command == "abort" and flags.start_offset is None:
        one_of(flags, "--start-offset", "--producer-id")
        needed += EPOCHS
    if flags.command == "find-hanging" and flags.topic is None:
        one_of(flags, "--topic", *(["--broker-id"] if flags.partition is None else []))
    for name in needed:
        one_of(flags, name)


async def _list(cluster: Cluster, flags: Namespace) -> None:
    duration_ms = flags.duration_filter
    found = await list_transactions(
        cluster,
        older_than_ms=None if duration_ms is None or duration_ms < 0 else duration_ms,
        pattern=flags.transactional_id_pattern or None,
    )
    rows = [(each.transactional_id, each.coordinator, each.producer_id, each.state) for each in found]
    _print("TransactionalId Coordinator ProducerId TransactionState", rows)


async def _describe(cluster: Cluster, flags: Namespace) -> None:
    found = await describe_transaction(cluster, flags.transactional_id)
    row = {
        "CoordinatorId": found.coordinator,
        "TransactionalId": found.transactional_id,
        "ProducerId": found.producer_id,
        "ProducerEpoch": found.producer_epoch,
        "TransactionState": found.state,
        "TransactionTimeoutMs": found.timeout_ms,
        "CurrentTransactionStartTimeMs": found.start_ms,
        "TransactionDurationMs": None if found.start_ms is None else _now_ms() - found.start_ms,
        "TopicPartitions": ",".join(f"{topic}-{partition}" for topic, partition in found.partitions),
    }
    _print(" ".join(row), [row.values()])


async def _describe_producers(cluster: Cluster, flags: Namespace) -> None:
    tp = (flags.topic, flags.partition)
    found = (await producers_of(cluster, [tp], broker=flags.broker_id))[tp]
    rows = [
        (
            each.producer_id,
            each.producer_epoch,
            each.coordinator_epoch,
            each.last_sequence,
            each.last_timestamp,
            each.current_txn_start_offset if each.current_txn_start_offset >= 0 else None,
        )
        for each in sorted(found, key=lambda each: each.producer_id)
    ]
    _print(
        "ProducerId ProducerEpoch LatestCoordinatorEpoch LastSequence LastTimestamp CurrentTransactionStartOffset",
        rows,
    )


async def _abort(cluster: Cluster, flags: Namespace) -> None:
    tp = (flags.topic, flags.partition)
    named = flags if flags.start_offset is None else await open_at(cluster, tp, flags.start_offset)
    await write_abort_marker(
        cluster,
        tp,
        producer_id=named.producer_id,
        producer_epoch=named.producer_epoch,
        coordinator_epoch=named.coordinator_epoch,
    )


async def _find_hanging(cluster: Cluster, flags: Namespace) -> None:
    if flags.partition is not None:
        tps = [(flags.topic, flags.partition)]
    else:
        topics = (
            (await cluster.metadata(None)).topics
            if flags.topic is None
            else [await cluster.topic(flags.topic)]
        )
        tps = [
            (topic.name or "", part.partition_index)
            for topic in topics
            for part in topic.partitions
            if flags.broker_id in (None, *part.replica_nodes)
        ]
    minutes = SILENT_MINUTES if flags.max_transaction_timeout is None else flags.max_transaction_timeout
    found = await open_transactions(cluster, tps, broker=flags.broker_id)
    now_ms = _now_ms()
    rows = [
        (
            *each.tp,
            each.producer_id,
            each.producer_epoch,
            each.coordinator_epoch,
            each.start_offset,
            each.last_timestamp,
            (now_ms - each.last_timestamp) // MINUTE_MS,
        )
        for each in found
        if each.status != Status.LIVE and now_ms - each.last_timestamp > minutes * MINUTE_MS
    ]
    _print(
        "Topic Partition ProducerId ProducerEpoch CoordinatorEpoch StartOffset LastTimestamp Duration(min)",
        rows,
    )


async def _terminate(cluster: Cluster, flags: Namespace) -> None:
    await fence(cluster, await describe_transaction(cluster, flags.transactional_id))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _print(headings: str, rows: Iterable[Iterable[object]]) -> None:
    """Print a table in the format of Kafka's kafka-transactions, which pads each cell and follows it with a tab."""
    lines = [headings.split(), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        print("".join(f"{cell.ljust(width)}\t" for cell, width in zip(line, widths, strict=True)))

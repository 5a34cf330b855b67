"""Scenes of transactions."""

from __future__ import annotations

from typing import Any

from bench.stalls.groups import join_share_group
from bench.stalls.partitions import fetch_of
from bench.stalls.stage import LIFE_MS, Stage, Topic, check, production, scenes, until
from kbroker.protocol.messages import groups, producers, transactions
from kbroker.protocol.wire import Message

TRANSACTION = 1  # the key type of FindCoordinator
READ_COMMITTED = 1
CLIENTS_ADD = 3  # the last version of AddPartitionsToTxn for clients


def wide_transaction(stage: Stage) -> None:
    wide = stage.wide
    stage.start_groups()
    (producer,) = start_producers(stage, ["wide"])
    stage.measure("# partitions", addition(producer, wide), version=CLIENTS_ADD)
    stage.measure("# partitions in a transaction", _record_for(stage, producer, wide))
    stage.measure("", transactions.AddOffsetsToTxnRequest(**producer, group_id="copier"))
    parts = [
        transactions.TxnOffsetCommitRequestPartition(partition_index=each, committed_offset=1)
        for each in wide.partitions
    ]
    offsets = [transactions.TxnOffsetCommitRequestTopic(topic_id=wide.id, partitions=parts)]
    stage.measure(
        "# partitions", transactions.TxnOffsetCommitRequest(**producer, group_id="copier", topics=offsets)
    )
    stage.measure("# partitions", transactions.DescribeTransactionsRequest(transactional_ids=["wide"]))
    request = transactions.EndTxnRequest(**producer, committed=True)
    with stage.measuring("EndTxn: # partitions and offsets", api_key=request.API_KEY):
        producer["producer_epoch"] = stage.ask(request).producer_epoch
        until("the markers are written", lambda: not ongoing(stage))
    stage.measure("# partitions that it adds to a transaction", _record_for(stage, producer, wide))
    marked = [transactions.WritableTxnMarkerTopic(name=wide.name, partition_indexes=wide.partitions)]
    marker = transactions.WritableTxnMarker(
        producer_id=producer["producer_id"], producer_epoch=producer["producer_epoch"], topics=marked
    )
    stage.measure("# partitions", transactions.WriteTxnMarkersRequest(markers=[marker]), version=1)
    with stage.measuring("InitProducerId: it aborts that transaction", api_key=22):
        stage.connection.insist(_initialization("wide"))


def many_transactions(stage: Stage) -> None:
    names, topic = stage.names("aborting"), stage.create("aborted", 1)
    long, *short = start_producers(stage, ["long", *names])
    stage.ask(_record_for(stage, long, topic))
    stage.ask_all(_record_for(stage, producer, topic) for producer in short)
    stage.measure(
        "# ids", transactions.ListTransactionsRequest(duration_filter=-1, transactional_id_pattern="abort.*")
    )
    stage.measure("# ids", transactions.DescribeTransactionsRequest(transactional_ids=names))
    asked = [transactions.TopicRequest(name=topic.name, partition_indexes=[0])]
    stage.measure("# producers in a partition", transactions.DescribeProducersRequest(topics=asked))
    stage.ask_all(transactions.EndTxnRequest(**producer, committed=False) for producer in short)
    stage.ask(transactions.EndTxnRequest(**long, committed=False))
    until("the markers are written", lambda: not ongoing(stage))
    stage.ask(production(topic, stage.batch(1)))
    (read,) = stage.measure(
        "# aborted transactions", fetch_of(topic, [0], isolation_level=READ_COMMITTED)
    ).responses
    if not read.partitions[0].aborted_transactions:
        raise RuntimeError("the fetch names no aborted transaction")
    session = join_share_group(stage, "decided", topic, {"share.isolation.level": "read_committed"})
    with stage.measuring("ShareFetch: past # aborted transactions"):
        session.acquire_from_all()
    check("the first record", 2 * (stage.size + 1), session.acquired[0][0].first_offset)
    stage.ask(session.end())


def start_producers(stage: Stage, names: list[str]) -> list[dict[str, Any]]:
    """Return the fields that name each producer in its requests."""
    stage.connection.insist(groups.FindCoordinatorRequest(key_type=TRANSACTION, coordinator_keys=["any"]))
    stage.connection.insist(transactions.ListTransactionsRequest(state_filters=["Dead"]))
    responses = stage.ask_all(map(_initialization, names))
    return [
        {"transactional_id": name, "producer_id": each.producer_id, "producer_epoch": each.producer_epoch}
        for name, each in zip(names, responses, strict=True)
    ]


def ongoing(stage: Stage) -> int:
    """Return the number of transactions that have not ended."""
    states = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"]
    return len(stage.ask(transactions.ListTransactionsRequest(state_filters=states)).transaction_states)


def addition(producer: dict[str, Any], topic: Topic) -> Message:
    added = [transactions.AddPartitionsToTxnTopic(name=topic.name, partitions=topic.partitions)]
    return transactions.AddPartitionsToTxnRequest(
        **{f"v3_and_below_{name}": value for name, value in producer.items()}, v3_and_below_topics=added
    )


def _initialization(name: str) -> Message:
    return producers.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=LIFE_MS)


def _record_for(stage: Stage, producer: dict[str, Any], topic: Topic) -> Message:
    batch = stage.batch(
        1,
        producer_id=producer["producer_id"],
        producer_epoch=producer["producer_epoch"],
        base_sequence=0,
        transactional=True,
    )
    return production(topic, batch, producer["transactional_id"])


SCENES = scenes(wide_transaction, many_transactions)

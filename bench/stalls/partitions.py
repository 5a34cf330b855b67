"""Scenes of Produce, Fetch, ListOffsets and the other requests about partitions."""

from __future__ import annotations

import os

from bench.stalls.stage import (
    EARLIEST,
    LATEST,
    MAX_TIMESTAMP,
    TIMEOUT_MS,
    Stage,
    Topic,
    check,
    production,
    scenes,
    search,
)
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.cooperative import SLICE
from kbroker.protocol import compression
from kbroker.protocol.messages import cluster, fetch, list_offsets, own, topics, transactions
from kbroker.protocol.wire import Message

# A huge batch has this many times `size` records: nearly the 16 MiB that a batch may have after decompression.
HUGE = 30
# So many partitions for each one with a large batch.
DEEP = 100


def produce(stage: Stage) -> None:
    stage.measure("# partitions", production(stage.wide, stage.batch(1)))
    some = stage.wide.partitions[: SLICE - 1]  # the most that do not make a large request
    stage.measure(
        f"{len(some):,} partitions", production(stage.wide._replace(partitions=some), stage.batch(1))
    )
    for name, codec in compression.CODECS.items():
        stage.measure(
            f"a batch of # records, {name}", production(stage.narrow, stage.batch(stage.size, codec))
        )
    batch = stage.batch(stage.size, compression.LZ4)
    deep = stage.create("produced", max(1, stage.size // DEEP))
    stage.measure(f"such a batch, lz4, for {len(deep.partitions)} partitions", production(deep, batch))
    recompressed = stage.create("recompressed", 1, {"compression.type": "gzip"})
    stage.measure("such a batch, from lz4 to gzip", production(recompressed, batch))


def fetches(stage: Stage) -> None:
    wide = stage.wide
    stage.measure("# partitions", fetch_of(wide, [0] * stage.size))
    _drop_from_page_cache(stage, wide)
    stage.measure("# partitions, not in the page cache", fetch_of(wide, [0] * stage.size))
    ends = stage.offsets(wide)
    stage.measure("# partitions without new records", fetch_of(wide, ends))
    session = stage.measure("a new session of # partitions", fetch_of(wide, ends, session_epoch=0)).session_id
    stage.ask(production(wide, stage.batch(1)))
    request = fetch_of(wide._replace(partitions=[]), [], session_id=session, session_epoch=1)
    (topic_response,) = stage.measure("that session, a record in each partition", request).responses
    check("partitions with records", stage.size, len(topic_response.partitions))
    stage.measure("its end", fetch_of(wide._replace(partitions=[]), [], session_id=session))


def fetch_of(topic: Topic, offsets: list[int], **fields: int) -> Message:
    asked = [
        fetch.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
        for index, offset in zip(topic.partitions, offsets, strict=True)
    ]
    wanted = [fetch.FetchTopic(topic_id=topic.id, partitions=asked)] if asked else []
    return fetch.FetchRequest(max_wait_ms=20, min_bytes=1, max_bytes=50 << 20, topics=wanted, **fields)


def _drop_from_page_cache(stage: Stage, topic: Topic) -> None:
    """Drop the topic's segments. Pages that are not on the disk yet stay, so the file system is synced first."""
    os.sync()
    for path in stage.broker.data.glob(f"{topic.name}-*/*.log"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def searches(stage: Stage) -> None:
    for what, timestamp in (
        ("end", LATEST),
        ("start", EARLIEST),
        ("newest record", MAX_TIMESTAMP),
        ("time", 0),
    ):
        stage.measure(f"{what}, # partitions", search(stage.wide, timestamp))
    deep = stage.create("deep", max(1, stage.size // DEEP))
    stage.ask(production(deep, stage.batch(stage.size, compression.LZ4)))
    _search_last(stage, f"{len(deep.partitions)} partitions with a batch of # records", deep, stage.size)
    records = HUGE * stage.size
    for name in ("none", "gzip"):
        huge = stage.create(f"huge-{name}", 1)
        batch = stage.batch(records, compression.CODECS[name])
        stage.measure(f"a batch of {records:,} records, {name}", production(huge, batch))
        _search_last(stage, f"that batch, {name}", huge, records)


def _search_last(stage: Stage, what: str, topic: Topic, records: int) -> None:
    for kind, timestamp in (("time", stage.began_ms - 1), ("newest record", MAX_TIMESTAMP)):
        (found,) = stage.measure(f"{kind}, {what}", search(topic, timestamp)).topics
        check("offsets found", {records - 1}, {each.offset for each in found.partitions})


def partition_views(stage: Stage) -> None:
    name, _, indexes = stage.wide
    epochs = [list_offsets.OffsetForLeaderPartition(partition=index) for index in indexes]
    moved = cluster.AlterReplicaLogDirTopic(name=name, partitions=indexes)
    for request in (
        list_offsets.OffsetForLeaderEpochRequest(
            topics=[list_offsets.OffsetForLeaderTopic(topic=name, partitions=epochs)]
        ),
        transactions.DescribeProducersRequest(
            topics=[transactions.TopicRequest(name=name, partition_indexes=indexes)]
        ),
        cluster.DescribeLogDirsRequest(
            topics=[cluster.DescribableLogDirTopic(topic=name, partitions=indexes)]
        ),
        own.DescribeSegmentsRequest(topic=name),
        own.DescribeTiersRequest(topics=None),
        own.ReuseOffsetsRequest(validate_only=True),
        cluster.AlterReplicaLogDirsRequest(
            dirs=[cluster.AlterReplicaLogDir(path=str(stage.broker.data), topics=[moved])]
        ),
    ):
        stage.measure("# partitions", request)
    stage.measure("all", cluster.DescribeLogDirsRequest(topics=None))
    stage.measure("one partition", own.DescribeDamageRequest(topic=name, partition=0, offset=0))


def delete_records(stage: Stage) -> None:
    name, _, indexes = stage.wide
    stage.ask(production(stage.wide, stage.batch(1)))
    cuts = [topics.DeleteRecordsPartition(partition_index=index, offset=1) for index in indexes]
    request = topics.DeleteRecordsRequest(
        topics=[topics.DeleteRecordsTopic(name=name, partitions=cuts)], timeout_ms=TIMEOUT_MS
    )
    stage.measure("# partitions", request)


def restore_records(stage: Stage) -> None:
    source, batch = "bench", stage.batch(1)
    topic = stage.create("restored", 1, {RESTORE_SOURCE: source})
    request = own.RestoreRecordsRequest(
        topic=topic.name,
        topic_id=topic.id,
        source=source,
        end_offset=stage.size,
        records=b"".join(offset.to_bytes(8) + batch[8:] for offset in range(stage.size)),
        is_last=True,
    )
    check("end of the restored log", stage.size, stage.measure("# batches", request).end_offset)


SCENES = scenes(produce, fetches, searches, partition_views, delete_records, restore_records)

"""WriteTxnMarkers: markers that a tool asks for. Those of coordinators come by calls between brokers."""

from __future__ import annotations

from kbroker.cooperative import Awaited, Steps, slices
from kbroker.errors import ErrorCode
from kbroker.model import NO_EPOCH, TopicPartition
from kbroker.protocol.messages.transactions import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kbroker.replication.transaction_rules import EndMarker
from kbroker.server.call import Call
from kbroker.server.services import Services

RAISES_EPOCH_FROM = 2  # the marker's transaction.version
MARKER_ITEMS = 4  # of work, that a marker counts for: its file is written at the end of the turn


def handle_write_txn_markers(
    services: Services, call: Call, request: WriteTxnMarkersRequest
) -> Steps[WriteTxnMarkersResponse]:
    """WriteTxnMarkers: v1-2.

    Answered when the markers are committed. The coordinator is not told: a marker for a live transaction tears it.
    v1 flexible · v2 the transaction's version (KIP-1228)
    """
    response = WriteTxnMarkersResponse()
    for asked in request.markers:
        response.markers.append(result := WritableTxnMarkerResult(producer_id=asked.producer_id))
        for topic in asked.topics:
            result.topics.append(results := WritableTxnMarkerTopicResult(name=topic.name))
            for indexes in slices(list(dict.fromkeys(topic.partition_indexes)), MARKER_ITEMS):
                errors = yield from _write(
                    services, asked, [TopicPartition(topic.name, at) for at in indexes]
                )
                results.partitions += [
                    WritableTxnMarkerPartitionResult(partition_index=index, error_code=error)
                    for index, error in zip(indexes, errors, strict=True)
                ]
                yield MARKER_ITEMS * len(indexes)
            yield 1
        yield 1
    return response


def _write(
    services: Services, asked: WritableTxnMarker, partitions: list[TopicPartition]
) -> Steps[list[ErrorCode]]:
    if asked.producer_id < 0 or asked.producer_epoch < 0:
        return [ErrorCode.INVALID_REQUEST] * len(partitions)
    marker = EndMarker(
        asked.producer_id,
        asked.producer_epoch,
        asked.transaction_result,
        asked.coordinator_epoch,
        asked.transaction_version >= RAISES_EPOCH_FROM,
    )
    ended: Awaited[list[ErrorCode]] = Awaited()
    services.transactions.marker_writer.write_all(marker, [(tp, NO_EPOCH) for tp in partitions], ended)
    return (yield from ended)

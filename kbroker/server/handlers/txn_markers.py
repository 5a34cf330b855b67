"""WriteTxnMarkers: write markers for an admin tool. Coordinators use internal calls between brokers instead."""

from __future__ import annotations

from kbroker.cooperative import Awaited, Steps, slices
from kbroker.errors import ErrorCode
from kbroker.model import NO_EPOCH, TopicPartition
from kbroker.protocol.messages.changes import Action, Kind, Subject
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
from kbroker.server.handlers.noting import note_values
from kbroker.server.services import Services

# From this transaction.version on, a marker bumps the producer epoch.
RAISES_EPOCH_FROM = 2
# The cost of one marker in the scheduler's work items, including its file write at the end of the event loop turn.
MARKER_ITEMS = 4


def handle_write_txn_markers(
    services: Services, call: Call, request: WriteTxnMarkersRequest
) -> Steps[WriteTxnMarkersResponse]:
    """WriteTxnMarkers: v1-2.

    Responds when the markers are committed. The coordinator is not notified, so a marker for an ongoing transaction
    breaks that transaction's atomicity.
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
            _note(services, call, asked, results)
            yield 1
        yield 1
    return response


def _note(
    services: Services, call: Call, asked: WritableTxnMarker, topic: WritableTxnMarkerTopicResult
) -> None:
    action = Action.COMMIT_TRANSACTION if asked.transaction_result else Action.ABORT_TRANSACTION
    written = (each.partition_index for each in topic.partitions if not each.error_code)
    values = ((Kind.PRODUCER, "", at, asked.producer_id, None) for at in written)
    note_values(services, call, Subject.TOPIC, topic.name, action, values)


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

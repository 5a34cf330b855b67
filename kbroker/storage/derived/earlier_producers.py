"""The producers' state below an offset, as a leader sends it to a replica whose log begins there (rule T22). Pure.

The replica learns all later batches from its copy. Unlike a snapshot, this has every batch that a producer may repeat,
since the replica cannot read those from its log. It has no open transactions: sealed records are all decided, and a
transaction that spans the offset begins with its first local record, as behind any deleted records.
"""

from __future__ import annotations

from struct import Struct

from kbroker.errors import ProtocolError
from kbroker.storage.derived.producers import Producer, ProducerBatch, ProducerStates

# Only the producers that wrote last are sent, since both sides work in one step. The others count as expired.
PRODUCERS_MAX = 10_000

# id, epoch, timestamp, coordinator epoch, and the number of _BATCH entries that follow
_PRODUCER = Struct(">qhqiB")
# the fields of a `ProducerBatch`
_BATCH = Struct(">iiqiq")


def encode_below(states: ProducerStates, offset: int) -> bytes:
    """Return the producers with their batches below `offset`, and those that have only a marker; or nothing."""
    found = []
    for producer_id, known in states.producers.items():
        oldest = known.batch(0)
        if oldest is None or oldest.last_offset < offset:
            found.append((known.timestamp, producer_id))
    pieces = []
    for _, producer_id in sorted(found)[-PRODUCERS_MAX:]:
        known = states.producers[producer_id]
        batches = [
            _BATCH.pack(
                each.first_sequence, each.last_sequence, each.last_offset, each.offset_delta, each.timestamp
            )
            for each in known.sent
            if each.last_offset < offset
        ]
        pieces.append(
            _PRODUCER.pack(producer_id, known.epoch, known.timestamp, known.coordinator_epoch, len(batches))
        )
        pieces += batches
    return b"".join(pieces)


def decode(data: memoryview) -> ProducerStates:
    """Read the result of `encode_below`. ProtocolError if it is incomplete."""
    states, at = ProducerStates(), 0
    while at + _PRODUCER.size <= len(data):
        producer_id, epoch, timestamp, coordinator_epoch, count = _PRODUCER.unpack_from(data, at)
        first, at = at + _PRODUCER.size, at + _PRODUCER.size + count * _BATCH.size
        if at <= len(data):
            sent = tuple(ProducerBatch(*each) for each in _BATCH.iter_unpack(data[first:at]))
            empty = Producer(epoch, b"", 0, timestamp, coordinator_epoch, -1)
            states.producers[producer_id] = empty.with_batches(sent, timestamp)
    if at != len(data):
        raise ProtocolError("the leader's producer state is incomplete")
    return states

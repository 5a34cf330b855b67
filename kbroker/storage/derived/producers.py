"""Producer state of one partition: each producer's newest batches, so that retries are recognised. A function of the log.

Knows batch headers and the `.snapshot` format (Kafka's); opens no files itself.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.crc import crc32c, crc32c_from
from kbroker.seams import File
from kbroker.storage.derived.snapshot_entries import ENTRY_BYTES, PARTS, SnapshotEntries

# Batches remembered per producer: a client keeps at most five in flight, so a retry is always among them.
BATCHES_KEPT: Final = 5
# The snapshot of up to so many producers is encoded at once, in some milliseconds. That of more is encoded ahead, in steps
# of about a millisecond that the appends take.
ENCODED_AT_ONCE_MAX: Final = 4000
ENTRIES_PER_STEP: Final = 200

SEQUENCES: Final = 2**31  # a sequence number wraps from 2^31-1 to 0
_VERSION: Final = 1
_HEAD: Final = struct.Struct(">hI")
_COUNT: Final = struct.Struct(">i")
_ENTRY: Final = struct.Struct(">qhiqiqiq")
# In memory: the fields of a `ProducerBatch`.
_SENT: Final = struct.Struct("=iiqiq")
_SENT_BYTES: Final = 28
_pack_sent: Final = _SENT.pack


class SentBatch(NamedTuple):
    """A batch as its producer knows it, without offsets."""

    producer_id: int
    epoch: int
    sequence: int  # of its first record
    next_sequence: int  # behind its last one


class ProducerBatch:
    """The sequence numbers, offsets and timestamp of one batch of an idempotent producer."""

    __slots__ = ("first_sequence", "last_offset", "last_sequence", "offset_delta", "timestamp")

    def __init__(
        self, first_sequence: int, last_sequence: int, last_offset: int, offset_delta: int, timestamp: int
    ) -> None:
        self.first_sequence = first_sequence
        self.last_sequence = last_sequence
        self.last_offset = last_offset
        self.offset_delta = offset_delta  # last offset - base offset
        self.timestamp = timestamp

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ProducerBatch) and self._values() == other._values()

    def __repr__(self) -> str:
        return f"ProducerBatch{self._values()}"

    def packed(self) -> bytes:
        """Return the batch as a `Producer` keeps it."""
        return _SENT.pack(*self._values())

    def _values(self) -> tuple[int, ...]:
        return self.first_sequence, self.last_sequence, self.last_offset, self.offset_delta, self.timestamp


class Producer:
    """One producer's newest batches. Replaced, never changed: what was before can be put back.

    The batches are packed into one object: an append to one of many partitions finds none of its state in the CPU's caches.
    """

    __slots__ = ("coordinator_epoch", "epoch", "next_sequence", "packed", "timestamp", "transaction_start")

    def __init__(
        self,
        epoch: int,
        packed: bytes,
        next_sequence: int,
        timestamp: int,
        coordinator_epoch: int,
        transaction_start: int,
    ) -> None:
        self.epoch = epoch
        self.packed = packed  # its batches, oldest first
        self.next_sequence = next_sequence  # behind the newest one; 0 without any
        self.timestamp = timestamp  # of its last batch or marker: its state expires by it
        self.coordinator_epoch = coordinator_epoch  # -1: no marker so far
        self.transaction_start = transaction_start  # first offset of the transaction in progress; -1: none

    @property
    def sent(self) -> tuple[ProducerBatch, ...]:
        """The batches, oldest first."""
        return tuple([ProducerBatch(*values) for values in _SENT.iter_unpack(self.packed)])

    def batch(self, index: int) -> ProducerBatch | None:
        """Return the oldest batch (0) or the newest (-1); None if there is none."""
        if not self.packed:
            return None
        first, last, last_offset, delta, timestamp = _SENT.unpack_from(self.packed, index * _SENT_BYTES)
        return ProducerBatch(first, last, last_offset, delta, timestamp)

    def with_batches(self, sent: tuple[ProducerBatch, ...], timestamp: int) -> Producer:
        """Return this producer with other batches."""
        packed = b"".join([each.packed() for each in sent])
        following = (sent[-1].last_sequence + 1) % SEQUENCES if sent else 0
        return Producer(
            self.epoch, packed, following, timestamp, self.coordinator_epoch, self.transaction_start
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Producer) and self._values() == other._values()

    def __repr__(self) -> str:
        return f"Producer{self._values()}"

    def _values(self) -> tuple[object, ...]:
        return self.epoch, self.sent, self.timestamp, self.coordinator_epoch, self.transaction_start


class ProducerStates:
    """The state of all producers of one partition."""

    __slots__ = ("_ahead", "_before", "_before_write", "_first_before", "_first_id", "producers", "recall")

    def __init__(self) -> None:
        self.producers: dict[int, Producer] = {}
        self._ahead: SnapshotEntries | None = None  # only with many producers
        # A snapshot has each producer's newest batch only: this reads the ones before it from the log. Called when a
        # batch comes that is neither known nor next (it may be a retry from before the stop), until it does not raise.
        self.recall: Callable[[ProducerStates], None] | None = None
        # what producers touched since the last `mark_written` were before (None: unknown): a failed write goes back to it
        self._before: dict[int, Producer | None] | None = None  # an empty dict would cost 64 bytes
        # The first of these is kept apart, since mostly no other follows. Its id is -1 while there is none.
        self._first_id = -1
        self._first_before: Producer | None = None
        # likewise, for the batches that a thread is writing
        self._before_write: dict[int, Producer | None] | None = None

    def recall_with(self, recall: Callable[[ProducerStates], None] | None) -> None:
        """Read earlier batches with `recall` when they are needed."""
        self.recall = recall

    def read_earlier_batches(self) -> None:
        """Read the batches that the snapshot lacks from the log, once. OSError when they cannot be read now."""
        if self.recall is not None:
            self.recall(self)
            self.recall = None

    def check(self, producer_id: int, epoch: int, first: int, count: int) -> int | None:
        """Check whether a batch may be appended. Returns None, or the base offset of the batch that it repeats.

        KafkaError INVALID_PRODUCER_EPOCH for an older epoch, OUT_OF_ORDER_SEQUENCE_NUMBER for a gap. OSError when
        earlier batches had to be read from the log, and could not be.
        """
        known = self.producers.get(producer_id)
        if known is None:
            return None  # an unknown producer may start anywhere: its state may have expired
        if epoch < known.epoch:
            why = (
                f"producer {producer_id} sent epoch {epoch}, but has already written with epoch {known.epoch}"
            )
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH, why)
        if epoch > known.epoch:
            if first != 0:
                why = f"epoch {epoch} of producer {producer_id} starts at sequence {first} instead of 0"
                raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, why)
            return None
        expected = known.next_sequence
        if first != expected:
            last = (first + count - 1) % SEQUENCES
            for sent in known.sent:
                if sent.first_sequence == first and sent.last_sequence == last:
                    return sent.last_offset - sent.offset_delta
            if self.recall is not None:
                self.read_earlier_batches()
                return self.check(producer_id, epoch, first, count)
            why = f"producer {producer_id} sent sequence {first}, but {expected} was expected"
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, why)
        return None

    def timestamp_of(self, producer_id: int, base: int) -> int:
        """Return the largest timestamp of a batch that `check` found at `base`."""
        return next(
            sent.timestamp
            for sent in self.producers[producer_id].sent
            if sent.last_offset - sent.offset_delta == base
        )

    def note_batch(
        self,
        producer_id: int,
        epoch: int,
        first: int,
        base: int,
        delta: int,
        timestamp: int,
        transactional: int,
    ) -> None:
        """Take note of a producer's data batch that was appended at offset `base`."""
        producers = self.producers
        known = producers.get(producer_id)
        self._remember(producer_id, known)
        last = (first + delta) % SEQUENCES
        packed, following = _pack_sent(first, last, base + delta, delta, timestamp), (last + 1) % SEQUENCES
        if known is None:
            start = base if transactional else -1
            producers[producer_id] = Producer(epoch, packed, following, timestamp, -1, start)
            return
        start = known.transaction_start
        if transactional and start < 0:
            start = base
        if known.epoch == epoch:
            packed = known.packed[max(len(known.packed) - (BATCHES_KEPT - 1) * _SENT_BYTES, 0) :] + packed
        producers[producer_id] = Producer(epoch, packed, following, timestamp, known.coordinator_epoch, start)

    def took_marker(self, producer_id: int, epoch: int, timestamp: int, coordinator_epoch: int) -> None:
        """Take note of an end marker that was appended: the producer's transaction is over."""
        known = self.producers.get(producer_id)
        if epoch < 0:  # a substitute for a lost marker, which knows no epochs
            if known is None:
                return
            epoch, coordinator_epoch = known.epoch, known.coordinator_epoch
        self._remember(producer_id, known)
        packed, following = b"", 0
        if known is not None and known.epoch == epoch:
            packed, following = known.packed, known.next_sequence
        self.producers[producer_id] = Producer(epoch, packed, following, timestamp, coordinator_epoch, -1)

    def _remember(self, producer_id: int, known: Producer | None) -> None:
        if self._ahead is not None or len(self.producers) > ENCODED_AT_ONCE_MAX:
            self._will_change(producer_id)
        if self._first_id < 0 and self._before is None:
            self._first_id, self._first_before = producer_id, known
        elif producer_id != self._first_id:
            self._all_before().setdefault(producer_id, known)

    def _all_before(self) -> dict[int, Producer | None]:
        before = self._before = self._before or {}
        if self._first_id >= 0:
            before[self._first_id] = self._first_before
            self._first_id, self._first_before = -1, None
        return before

    def recalled(self, batches: Iterable[tuple[int, int, ProducerBatch]]) -> None:
        """Add earlier batches that were read from the log, oldest first: (producer id, epoch, batch)."""
        earlier: dict[int, list[ProducerBatch]] = {}
        for producer_id, epoch, sent in batches:
            known = self.producers.get(producer_id)
            oldest = None if known is None or known.epoch != epoch else known.batch(0)
            if oldest is not None and sent.last_offset < oldest.last_offset:
                earlier.setdefault(producer_id, []).append(sent)
        for producer_id, before in earlier.items():
            known = self.producers[producer_id]
            self.producers[producer_id] = known.with_batches(
                (*before, *known.sent)[-BATCHES_KEPT:], known.timestamp
            )

    def write_begins(self) -> None:
        """Take note that a thread writes all batches so far."""
        self._before_write, self._before = self._all_before(), None

    def write_ended(self) -> None:
        """Take note that the batches before `write_begins` are written: `take_back` does not remove them any more."""
        self._before_write = None

    def mark_written(self) -> None:
        """Take note that all batches so far are written: `take_back` does not remove them any more."""
        self._before, self._first_id, self._first_before = None, -1, None

    def unwritten(self, end: int) -> list[SentBatch]:
        """Return the batches that `take_back` would remove. The written ones end at offset `end`."""
        return [
            SentBatch(
                each, self.producers[each].epoch, sent.first_sequence, (sent.last_sequence + 1) % SEQUENCES
            )
            for each in self._all_before() | (self._before_write or {})
            if each in self.producers
            for sent in self.producers[each].sent
            if sent.last_offset >= end
        ]

    def take_back(self) -> None:
        """Remove the batches that were not written."""
        for producer_id, before in (self._all_before() | (self._before_write or {})).items():
            if self._ahead is not None:
                self._ahead.outdated.add(producer_id)
            if before is None:
                self.producers.pop(producer_id, None)
            else:
                self.producers[producer_id] = before
        self._before = self._before_write = None

    def before(self, end: int) -> ProducerStates | None:
        """Return the state without the batches from `end` on, for a log without transactions.

        None if no batch of some producer would be left: only the log tells whether it had earlier ones. Fewer than five
        may be left, since a producer repeats nothing older than five before its newest.
        """
        states = ProducerStates()
        states.recall_with(self.recall)
        for producer_id, known in self.producers.items():
            kept = tuple(sent for sent in known.sent if sent.last_offset < end)
            if not kept:
                return None
            states.producers[producer_id] = known.with_batches(kept, kept[-1].timestamp)
        return states

    def expire(self, before_ms: int) -> None:
        """Forget producers whose last batch or marker is older than `before_ms`, but for those in a transaction."""
        old = [
            producer_id
            for producer_id, known in self.producers.items()
            if known.timestamp < before_ms and known.transaction_start < 0
        ]
        for producer_id in old:
            del self.producers[producer_id]
            if self._before is not None or self._first_id >= 0:
                self._all_before().pop(producer_id, None)
            if self._before_write is not None:
                self._before_write.pop(producer_id, None)
        if len(old) > len(self.producers) or len(self.producers) <= ENCODED_AT_ONCE_MAX:
            self._ahead = None  # the others are encoded sooner than these are removed
        elif self._ahead is not None:
            self._ahead.outdated.update(old)

    def begun(self) -> dict[int, int]:
        """Return the open transactions: producer id -> offset of the first record."""
        return {
            producer_id: known.transaction_start
            for producer_id, known in self.producers.items()
            if known.transaction_start >= 0
        }

    @property
    def have_ended(self) -> bool:
        """Whether any of the producers has ended a transaction."""
        return any(known.coordinator_epoch >= 0 for known in self.producers.values())

    def encode(self) -> bytes:
        """Return the content of a `.snapshot` file: each producer with its newest batch."""
        body = b"".join([_COUNT.pack(len(self.producers)), *[self._entry(each) for each in self.producers]])
        return _HEAD.pack(_VERSION, crc32c(body)) + body

    def write_to(self, file: File) -> None:
        """Write a snapshot into an empty file. Entries that are encoded ahead are only copied, a part at a time."""
        ahead = self._ahead
        if ahead is None:
            file.append([self.encode()])
            return
        self._encode_ahead(ahead, len(ahead.outdated))
        count = _COUNT.pack(len(self.producers))
        crc = crc32c(count)
        for number in range(PARTS):
            crc = crc32c_from(ahead.part(number), crc)
        file.append([_HEAD.pack(_VERSION, crc), count])
        for number in range(PARTS):
            file.append([ahead.part(number)])

    def _will_change(self, producer_id: int) -> None:
        """Take note that one of many producers is about to change, and take a step of the next snapshot if one is due."""
        ahead = self._ahead
        if ahead is None:
            ahead = self._ahead = SnapshotEntries()
            ahead.outdated.update(self.producers)
        if len(ahead.outdated) >= ENTRIES_PER_STEP:
            self._encode_ahead(ahead, ENTRIES_PER_STEP)
        ahead.outdated.add(producer_id)

    def _encode_ahead(self, ahead: SnapshotEntries, count: int) -> None:
        for _ in range(count):
            producer_id = ahead.outdated.pop()
            ahead.replace(producer_id, self._entry(producer_id))
        if not ahead.outdated:
            ahead.outdated.clear()  # an emptied set keeps its table, through which `pop` searches

    def _entry(self, producer_id: int) -> bytes:
        """Return a producer's entry in a snapshot; nothing for an unknown one."""
        known = self.producers.get(producer_id)
        if known is None:
            return b""
        newest = known.batch(-1) or ProducerBatch(-1, -1, -1, 0, known.timestamp)
        return _ENTRY.pack(
            producer_id,
            known.epoch,
            newest.last_sequence,
            newest.last_offset,
            newest.offset_delta,
            known.timestamp,
            known.coordinator_epoch,
            known.transaction_start,
        )

    @staticmethod
    def decode(raw: bytes) -> ProducerStates:
        """Read the content of a `.snapshot` file. Raises ValueError when it is torn or of another version."""
        states, entries = ProducerStates(), _entries(raw)
        for entry in _ENTRY.iter_unpack(entries):
            producer_id, epoch, last_sequence, last_offset, delta, timestamp, coordinator_epoch, start = entry
            packed, following = b"", 0
            if last_offset >= 0 and last_sequence >= 0:
                first = (last_sequence - delta) % SEQUENCES
                packed = _pack_sent(first, last_sequence, last_offset, delta, timestamp)
                following = (last_sequence + 1) % SEQUENCES
            states.producers[producer_id] = Producer(
                epoch, packed, following, timestamp, coordinator_epoch, start
            )
        if len(entries) == len(states.producers) * ENTRY_BYTES > ENCODED_AT_ONCE_MAX * ENTRY_BYTES:
            ahead = states._ahead = SnapshotEntries()
            for number, producer_id in enumerate(states.producers):
                ahead.add(producer_id, entries[number * ENTRY_BYTES : (number + 1) * ENTRY_BYTES])
        return states


def transactions_in(raw: bytes) -> tuple[dict[int, int], bool]:
    """Return the transactions in a `.snapshot` file's content: the open ones, as `begun`, and whether any has ended.

    Raises ValueError as `decode` does.
    """
    begun, have_ended = {}, False
    for producer_id, _, _, _, _, _, coordinator_epoch, start in _ENTRY.iter_unpack(_entries(raw)):
        have_ended |= coordinator_epoch >= 0
        if start >= 0:
            begun[producer_id] = start
    return begun, have_ended


def _entries(raw: bytes) -> bytes:
    """Check a snapshot's header, and return the bytes of its entries."""
    if len(raw) < _HEAD.size + _COUNT.size:
        raise ValueError("the snapshot is incomplete")
    version, crc = _HEAD.unpack_from(raw)
    if version != _VERSION:
        raise ValueError(f"unsupported snapshot version {version}")
    if crc32c(raw[_HEAD.size :]) != crc:
        raise ValueError("the snapshot's CRC is wrong")
    (count,) = _COUNT.unpack_from(raw, _HEAD.size)
    entries = raw[_HEAD.size + _COUNT.size :]
    if count < 0 or len(entries) != count * _ENTRY.size:
        raise ValueError(f"a snapshot of {count} producers has an invalid size of {len(entries)} bytes")
    return entries

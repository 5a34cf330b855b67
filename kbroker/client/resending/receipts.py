"""Stores which failed records (*jobs*) were resent for a share group, as one *receipt* each in a compacted topic.

A receipt is written in the transaction of its job, and before it. So a committed receipt means a committed job.

An interrupted transaction is aborted, but a share group reads aborted records unless it is set to read_committed. For such
a group an aborted job has been sent. Its aborted receipt names the producer and the offset from which to look for the
job, which `delivered` does. The topic's `min.compaction.lag.ms` keeps aborted receipts for that purpose. If records
were deleted where the job would be, it is in doubt, and the next run commits a receipt that says so.

A receipt's key identifies the original by topic, partition and offset, and also by its timestamp and a digest: a recreated
topic has other records at the same offsets. It has no topic id, which a mirror or a restore would change. Key and value
are JSON objects. Later versions may add fields, and must keep these.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import aclosing
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from kbroker.client.admin import topic_changes
from kbroker.client.admin.topic_description import cleanup_policy
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import body_of, records_of
from kbroker.client.consuming.log_reader import Kind, LogReader
from kbroker.client.errors import ClientError, TopicError, Unreachable, naming_denial
from kbroker.client.progress.dead_letters import Original
from kbroker.client.search.browsing import Browser
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.record import Record

PREFIX = "_resent."
# The minimum time for which the record of a resend (its receipt) is kept, even if it is aborted or its dead letters are
# deleted. A dead letter may be written twice, and the duplicate must not cause a second resend.
KEPT_MS = 7 * 86_400_000

# Group ids that can be used unchanged in a topic name. "_" is excluded, because Kafka rejects two topic names that
# differ only in "." and "_".
_PLAIN_NAME = re.compile(r"[A-Za-z0-9.-]{1,200}")
_CONFIGS = {
    "cleanup.policy": "compact",
    "min.compaction.lag.ms": str(KEPT_MS),
    "segment.bytes": str(16 << 20),
}


class Key(msgspec.Struct, frozen=True):
    """Identifies a resent record. It is the key in the topic that tracks a group's resends."""

    topic: str
    partition: int
    offset: int
    # The failed record's timestamp, or None if the dead letter's copy of it was resent instead.
    timestamp: int | None
    digest: str  # a hash of the failed record's key and value

    @property
    def original(self) -> Original:
        """The topic, partition and offset of the failed record."""
        return Original(self.topic, self.partition, self.offset)


class Sending(msgspec.Struct, frozen=True):
    """When and where a failed record was resent. It is the value in the topic that tracks a group's resends."""

    letter_topic: str
    letter_timestamp: int
    sent_timestamp: int
    partition: int  # the partition to which the record was resent
    offset_min: int  # that partition's end offset before the transaction
    producer_id: int
    producer_epoch: int
    is_in_doubt: bool = False  # whether it is unknown if the group received the resent record


class Receipts(NamedTuple):
    """The contents of the topic that tracks a group's resends, with one entry (receipt) per resent record."""

    committed: dict[Key, Sending]
    # The entries of aborted or open transactions, for records whose committed entry is missing or has `is_in_doubt` set.
    uncommitted: dict[Key, Sending]
    end: int = 0
    is_open: bool = False  # the last transaction has not ended


def topic_of(group: str) -> str:
    """Return the name of the topic that tracks a group's resends, which is also the transactional id that writes it."""
    if _PLAIN_NAME.fullmatch(group):
        return PREFIX + group
    plain = re.sub(r"[^A-Za-z0-9._-]", "-", group[:200])
    return f"{PREFIX}{plain}-{blake2b(group.encode(), digest_size=8).hexdigest()}"


def digest_of(record: Record) -> str:
    """Return a hash of a record's key and value."""
    return blake2b(msgspec.msgpack.encode((record.key, record.value)), digest_size=12).hexdigest()


def as_record(key: Key, sending: Sending | None, now_ms: int) -> Record:
    """Return the record that tracks one resend, or a tombstone if `sending` is None."""
    return Record(
        -1, now_ms, msgspec.json.encode(key), None if sending is None else msgspec.json.encode(sending)
    )


async def count_partitions(cluster: Cluster, topic: str) -> int:
    """Return the number of a topic's partitions; 0 if there is no such topic."""
    try:
        return len((await cluster.retry(lambda: cluster.topic(topic))).partitions)
    except TopicError as error:
        if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise
        return 0


async def open_reader(cluster: Cluster, topic: str, partitions: Iterable[int], **options: int) -> LogReader:
    """Open a `LogReader` for these partitions.

    Raises Unreachable if a partition has no responding leader, because the partition would otherwise look empty.
    """
    wanted = set(partitions)
    reader = await LogReader.open(cluster, topic, wanted, **options)
    if silent := wanted - reader.bounds.keys():
        raise Unreachable(
            f"{topic}-{min(silent)} has no responding leader. Run `{cluster.commands.line('cluster status')}`"
        )
    return reader


async def prepare(cluster: Cluster, topic: str, replicas: int) -> None:
    """Create the topic that tracks a group's resends, if it is missing.

    Raises ClientError if the existing topic's cleanup.policy lets retention delete its records.
    """
    if not await count_partitions(cluster, topic):
        try:
            await topic_changes.create_topic(
                cluster, topic, partitions=1, replicas=replicas, configs=_CONFIGS, follows_cluster=True
            )
        except KafkaError as error:
            if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                why = (error.message or "you are not authorized").rstrip(".")
                refusal = KafkaError(error.code, f"the receipt topic {topic} cannot be created: {why}")
                raise naming_denial(refusal, topic, "create") from None
        return
    if await cleanup_policy(cluster, topic) not in (None, "compact"):
        compacting = cluster.commands.line(
            "topic alter", topic, options=["--config", "cleanup.policy=compact"]
        )
        raise ClientError(
            f"the receipts in {topic} record which jobs were resent, but the topic's cleanup.policy lets "
            f"retention delete them, so jobs could be sent twice. Run `{compacting}`"
        )


async def read(cluster: Cluster, topic: str, *, start: int = 0, is_settled: bool = False) -> Receipts:
    """Read the topic that tracks a group's resends, from offset `start`.

    With `is_settled`, first wait until the topic's open transactions have ended.
    """
    found, end = Receipts({}, {}), None

    async def opened() -> LogReader:
        nonlocal end
        cluster.forget_silence()  # otherwise, a retry would skip a leader whose connection broke once
        await cluster.topic(topic)
        reader = await open_reader(cluster, topic, [0])
        end = reader.bounds[0].end if end is None else end
        if is_settled and reader.bounds[0].stable < end:
            why = f"a transaction in {topic} is still open. Run `{cluster.commands.line('transaction find-hanging')}`"
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, why)
        return reader

    reader = await cluster.retry(opened, also=frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}))
    assert end is not None
    offsets = range(max(start, reader.bounds[0].start), end)
    # Fetch even if there is nothing to read, so that a missing READ permission fails before the first record is resent.
    if not offsets:
        async with aclosing(reader.forwards(0, range(end, end + 1))) as stretches:
            await anext(stretches)
    async with aclosing(Browser(reader, as_stored=True).whole(0, offsets)) as entries:
        async for entry in entries:
            if entry.kind is Kind.MARKER:
                continue
            if entry.note:
                raise ClientError(
                    f"cannot determine which jobs were sent, because a record in {topic} is unreadable: {entry.note}"
                )
            _apply(found, entry.record, is_committed=entry.kind is Kind.DATA)
    return found._replace(end=end, is_open=reader.bounds[0].stable < end)


def _apply(found: Receipts, record: Record, *, is_committed: bool) -> None:
    try:
        key = msgspec.json.decode(record.key or b"", type=Key)
        sending = None if record.value is None else msgspec.json.decode(record.value, type=Sending)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return  # the record is not a receipt
    found.uncommitted.pop(key, None)
    if sending is None:
        if is_committed:
            found.committed.pop(key, None)
    elif is_committed:
        found.committed[key] = sending
    elif key not in found.committed or found.committed[key].is_in_doubt:
        found.uncommitted[key] = sending


async def delivered(cluster: Cluster, known: Receipts) -> dict[Key, Sending]:
    """Return the uncommitted resends whose records were nevertheless written to their partitions, or may have been.

    `is_in_doubt` is set in the result if the partition's log no longer shows whether the record was written.
    """
    transactions: dict[tuple[str, int, int, int, int], list[Key]] = defaultdict(list)
    for key, each in known.uncommitted.items():
        transactions[
            key.topic, each.partition, each.offset_min, each.producer_id, each.producer_epoch
        ].append(key)
    found = {}
    for transaction, keys in transactions.items():
        written, is_complete = await _digests_written(cluster, *transaction, is_open=known.is_open)
        for key in keys:
            if written[key.digest]:
                written[key.digest] -= 1
                found[key] = msgspec.structs.replace(known.uncommitted[key], is_in_doubt=False)
            elif not is_complete:
                found[key] = msgspec.structs.replace(known.uncommitted[key], is_in_doubt=True)
    return found


async def _digests_written(
    cluster: Cluster,
    topic: str,
    partition: int,
    offset_min: int,
    producer_id: int,
    epoch: int,
    *,
    is_open: bool,
) -> tuple[Counter[str], bool]:
    """Count a producer's records by digest, from `offset_min` to the abort marker, which has a later epoch.

    Also return whether the count is complete. It is not if records in that range were deleted, or if the marker is
    missing because the topic was recreated.
    """
    written: Counter[str] = Counter()
    if partition >= await count_partitions(cluster, topic):
        return written, False
    reader = await open_reader(cluster, topic, [partition])
    start, _, end = reader.bounds[partition]
    records = 0
    async with aclosing(reader.forwards(partition, range(max(start, offset_min), end))) as stretches:
        async for stretch in stretches:
            if stretch.damage is not None:
                raise ClientError(f"{topic}-{partition} cannot be read: {stretch.damage}")
            for batch, kind in stretch.batches:
                if batch.producer_id == producer_id and batch.producer_epoch > epoch:
                    return written, records == batch.base_offset - offset_min
                records += batch.count
                is_own = (batch.producer_id, batch.producer_epoch) == (producer_id, epoch)
                if is_own and kind is not Kind.MARKER:
                    written.update(map(digest_of, records_of(batch, body_of(batch))))
    return written, is_open and records == end - offset_min

"""Histories of the three coordinators as batches, in kbroker's own encoding. Each change is a batch of its own.

A history is one round of about 2 MB. Repeated, it is what hours of the same clients leave in a segment.
"""

from __future__ import annotations

import random
import uuid
from collections.abc import Iterator
from typing import NamedTuple

from bench import group_frames
from kbroker.cooperative import run_now
from kbroker.coordination.record_building import build
from kbroker.groups import records as group_records
from kbroker.groups.consumer import records as consumer_records
from kbroker.groups.consumer.member import Current, Profile
from kbroker.groups.events import GroupRecord, MemberRecord, Offset
from kbroker.model import TopicPartition
from kbroker.protocol.markers import ABORT, COMMIT, Marker, build_marker
from kbroker.share import records as share_records
from kbroker.share.stored import ACKNOWLEDGED, AVAILABLE, ShareKey, Span, StoredState
from kbroker.transactions import records as transaction_records
from kbroker.transactions.machine import NO_PARTITIONS, Status, Transaction

TOPIC, PARTITIONS = "billing-invoices", 12
TRANSACTIONAL_IDS, GROUPS, SHARE_GROUPS = 1_000, 300, 10
MEMBERS = 3
ABORTED_SHARE = 0.05
FIRST_PRODUCER_ID = 1_000_000

# The key that a bench asks for, and the number that the history leaves for it.
PROBE, PROBED = "billing-0", 77


class Setting(NamedTuple):
    """The broker for which a history is made."""

    topic_id: bytes
    now_ms: int


def transactions(setting: Setting) -> Iterator[bytes]:
    """Each id runs four transactions in two partitions. The producer of `PROBE` ends at epoch `PROBED`."""
    rng, now = random.Random(1), setting.now_ms
    ids = [PROBE] + [f"billing-{_uuid(rng)}" for _ in range(TRANSACTIONAL_IDS - 1)]
    keys = [transaction_records.state_key(each) for each in ids]
    for epoch in range(PROBED - 4, PROBED):
        for producer_id, key in enumerate(keys, FIRST_PRODUCER_ID):
            written = frozenset(TopicPartition(TOPIC, at) for at in rng.sample(range(PARTITIONS), 2))
            ongoing = Transaction(producer_id, epoch, 60_000, Status.ONGOING, written, now, now, True)
            aborts = rng.random() < ABORTED_SHARE
            prepared = ongoing._replace(epoch=epoch + 1, status=Status(Status.PREPARE_COMMIT + aborts))
            status = Status(Status.COMPLETE_COMMIT + aborts)
            for state in (ongoing, prepared, prepared._replace(status=status, partitions=NO_PARTITIONS)):
                yield bytes(build([(key, transaction_records.state_value(state))], now))


def groups(setting: Setting) -> Iterator[bytes]:
    """A third of the groups are classic, a third are of the consumer protocol, and a third commit in transactions.

    Each group replaces its members once. Then each member commits its partitions four times, last at offset `PROBED`.
    """
    rng, now = random.Random(2), setting.now_ms
    for number in range(GROUPS):
        rebalance = _consumer_rebalance if number % 3 == 1 else _classic_rebalance
        yield from rebalance(f"billing-{number}", setting, rng)
    for offset in range(PROBED - 3, PROBED + 1):
        value = group_records.offset_value(Offset(offset, 0, "", now, -1, setting.topic_id))
        for number in range(GROUPS):
            keys = group_records.OffsetKeys(f"billing-{number}")
            for member in range(MEMBERS):
                records = [(keys.key(TOPIC, at), value) for at in _partitions_of(member)]
                if number % 3 != 2:
                    yield bytes(build(records, now))
                    continue
                producer_id = FIRST_PRODUCER_ID + number * MEMBERS + member
                yield bytes(build(records, now, producer_id=producer_id, producer_epoch=0))
                marker = Marker(ABORT if rng.random() < ABORTED_SHARE else COMMIT, 0)
                yield build_marker(marker, producer_id=producer_id, producer_epoch=0, now_ms=now)


def _classic_rebalance(group_id: str, setting: Setting, rng: random.Random) -> Iterator[bytes]:
    members: tuple[MemberRecord, ...] = ()
    for generation in range(MEMBERS):
        said = group_frames.assignment(TOPIC, generation)
        member_id, timeout_ms = f"consumer-{_uuid(rng)}", group_frames.SESSION_MS
        members += (MemberRecord(member_id, None, "consumer", "/10.0.0.1", 300_000, timeout_ms, said, said),)
        record = GroupRecord("consumer", generation + 1, "range", member_id, setting.now_ms, members)
        value = run_now(group_records.group_value(record))
        yield bytes(build([(group_records.group_key(group_id), value)], setting.now_ms))


def _consumer_rebalance(group_id: str, setting: Setting, rng: random.Random) -> Iterator[bytes]:
    """New members join and leave, and then those that stay join."""
    profile = Profile(None, None, "consumer", "/10.0.0.1", frozenset({TOPIC}), "", 300_000)
    leaving = [str(_uuid(rng)) for _ in range(MEMBERS)]
    for epoch, member_id in enumerate([*leaving, *(str(_uuid(rng)) for _ in range(MEMBERS))], 2):
        partitions = _partitions_of(epoch)
        current = Current(epoch, epoch - 1, assigned={setting.topic_id: dict.fromkeys(partitions, epoch)})
        changes = [
            [
                consumer_records.profile(group_id, member_id, profile),
                consumer_records.group_epoch(group_id, epoch, 0),
            ],
            [
                consumer_records.TARGETS.part(group_id, member_id, {setting.topic_id: frozenset(partitions)}),
                consumer_records.TARGETS.epoch(group_id, epoch, setting.now_ms),
            ],
            [consumer_records.current(group_id, member_id, current)],
        ]
        if member_id in leaving:
            changes.append(consumer_records.TARGETS.member_tombstones(group_id, member_id))
        yield from (bytes(build(records, setting.now_ms)) for records in changes)


def shares(setting: Setting) -> Iterator[bytes]:
    """Each share partition has a snapshot and `PROBED` updates, which each move its start offset by one.

    kbroker keeps this log short, so a full segment is that of a Kafka cluster whose directory was taken over.
    """
    rng, now = random.Random(3), setting.now_ms
    keys = [
        ShareKey(f"billing-{number}", setting.topic_id, at)
        for number in range(SHARE_GROUPS)
        for at in range(PARTITIONS)
    ]
    for key in keys:
        yield bytes(build([share_records.snapshot_record(key, StoredState(0, 0, 0, []), now)], now))
    for start in range(1, PROBED + 1):
        for key in keys:
            spans = [Span(start + 1, start + 2, ACKNOWLEDGED, 1)]
            if rng.random() < 0.2:
                spans.append(Span(start + 3, start + 3, AVAILABLE, 1))
            yield bytes(
                build([share_records.update_record(key, StoredState(0, 0, start, spans), spans)], now)
            )


def _partitions_of(member: int) -> range:
    return range(member % MEMBERS, PARTITIONS, MEMBERS)


def _uuid(rng: random.Random) -> uuid.UUID:
    return uuid.UUID(int=rng.getrandbits(128))

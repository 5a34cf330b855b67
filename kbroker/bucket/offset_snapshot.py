"""`OffsetCollector`: asks all leaders for their offsets, in an order that yields a consistent `OffsetSnapshot`.

The logs keep growing while their offsets are collected. With the wrong order, a backup could contain half of a
transaction, or a group offset beyond the end of its log. So the controller proceeds in stages (rules B2):

1. Read the high watermarks of `__transaction_state` and freeze them, so that no transaction begins, adds a partition or
   is decided.
2. Read those of the group offsets and then of the share states, before the records that they refer to.
3. Read those of all other partitions, and then end the freeze.
4. Wait for a Raft barrier, and discard the offsets from brokers that are no longer the leader.

A check for changes reads all partitions at once and freezes nothing. This module sends no request to the bucket.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from kbroker.bucket.context import BackupContext
from kbroker.bucket.layout import Key
from kbroker.bucket.methods import (
    COLLECT_OFFSETS,
    RELEASE,
    CollectOffsets,
    OffsetRange,
    Release,
    Stage,
    refusal_of,
)
from kbroker.cluster import restored_state
from kbroker.cluster.archive import Archive
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.snapshot import encode as encode_state
from kbroker.config.topic_state import state_of
from kbroker.cooperative import Steps, sleep
from kbroker.model import NO_BROKER, BrokerId

# The maximum number of attempts at an offset snapshot. A leader change or a slow broker can invalidate an attempt.
TRIES_MAX = 3
RETRY_SECONDS = 0.25

STAGES = {TRANSACTIONS_TOPIC: Stage.TRANSACTIONS, GROUPS_TOPIC: Stage.GROUPS, SHARE_STATE_TOPIC: Stage.SHARES}


@dataclass(slots=True)
class OffsetSnapshot:
    """The offsets of all partitions in the cluster. For a partition without offsets, `missing` gives the reason.

    A partition that is offline because its only replica is lost is in `lost` instead. No backup can get more of its
    records, so it keeps its previous entry and does not make the restore point partial.
    """

    id: bytes
    time_ms: int
    began: float
    brokers: list[BrokerId]  # the brokers that were asked for offsets
    refusals: dict[BrokerId, str]
    # Each partition's leader and offsets.
    ranges: dict[Key, tuple[BrokerId, OffsetRange]] = field(default_factory=dict)
    missing: dict[Key, str] = field(default_factory=dict)
    lost: set[Key] = field(default_factory=set)
    flaw: str = ""  # why the offsets may be inconsistent, or empty
    state: bytes = b""  # the encoded cluster state, as of the end of the collection
    archives: dict[Key, Archive] = field(default_factory=dict)  # the archives of tiered partitions in `state`
    names: dict[Key, str] = field(default_factory=dict)  # the topic name of each partition

    @property
    def problem(self) -> str:
        """A message about the first partition whose offsets are missing, or an empty string if none is missing."""
        key = next(iter(self.missing), None)
        return "" if key is None else f"{self.names[key]}-{key[1]} cannot be saved: {self.missing[key]}"


class OffsetCollector:
    """Takes offset snapshots for the controller."""

    def __init__(self, context: BackupContext) -> None:
        self._context, self._state, self._clock = context, context.cluster.state, context.clock
        # A cache of the encoded cluster state, with the metadata log index at which it was encoded.
        self._encoded_state = -1, b""

    def check(self) -> Steps[OffsetSnapshot]:
        """Collect all offsets at once, without pausing transactions or compaction. The result may be inconsistent."""
        snapshot = self._new_snapshot({})
        yield from self._collect(snapshot, Stage.CHECK)
        yield from self._validate(snapshot)
        return snapshot

    def snapshot(self, check: OffsetSnapshot) -> Steps[OffsetSnapshot]:
        """Take an offset snapshot, retrying a few times if it is inconsistent or has fewer partitions than `check`.

        `check` is the result of the preceding poll of the offsets. Brokers that refused that poll or did not respond
        are not asked, so that transactions are not paused while waiting for them.
        """
        for tries in range(1, TRIES_MAX + 1):
            snapshot = yield from self._try(check)
            if tries == TRIES_MAX or (not snapshot.flaw and snapshot.missing.keys() <= check.missing.keys()):
                break
            yield sleep(self._clock, RETRY_SECONDS * tries)
            check = yield from self.check()
        return snapshot

    def _try(self, check: OffsetSnapshot) -> Steps[OffsetSnapshot]:
        snapshot = self._new_snapshot(check.refusals)
        before = {topic.id: topic.name for topic in self._state.topics.values()}
        for stage in (Stage.TRANSACTIONS, Stage.GROUPS, Stage.SHARES, Stage.RECORDS):
            yield from self._collect(snapshot, stage)
        requests = dict.fromkeys(snapshot.brokers, Release(snapshot.id))
        responses = yield self._context.call_all(RELEASE, requests)
        holders = {
            broker
            for broker, offsets in snapshot.ranges.values()
            if before.get(offsets.topic_id) == TRANSACTIONS_TOPIC
        }
        for broker in sorted(holders):
            if refusal := refusal_of(responses[broker]):
                snapshot.flaw = f"broker {broker} {refusal}"
        # Apply all leader changes first, because a replaced leader may have reported a stale high watermark (rule B2e).
        yield self._context.cluster.barrier
        now = self._state.topics_by_id
        if before.keys() - now.keys() or any(now[id].name in STAGES for id in now.keys() - before.keys()):
            snapshot.flaw = "a topic was deleted, or an internal one created, during the cut"
        yield from self._validate(snapshot)
        return snapshot

    def _new_snapshot(self, refusals: dict[BrokerId, str]) -> OffsetSnapshot:
        id = self._context.random.getrandbits(128).to_bytes(16, "big")
        brokers = [BrokerId(each) for each in self._state.unfenced if each not in refusals]
        return OffsetSnapshot(id, self._clock.wall_ms(), self._clock.monotonic(), brokers, dict(refusals))

    def _collect(self, snapshot: OffsetSnapshot, stage: Stage) -> Steps[None]:
        asked = [each for each in snapshot.brokers if each not in snapshot.refusals]
        request = CollectOffsets(self._context.bucket.url, snapshot.id, stage)
        responses = yield self._context.call_all(COLLECT_OFFSETS, dict.fromkeys(asked, request))
        for broker in asked:
            if refusal := refusal_of(responses[broker]):
                snapshot.refusals[broker] = refusal
                continue
            for offsets in responses[broker].ranges:
                other = snapshot.ranges.get(offsets.key)
                if other is None or other[1].leader_epoch < offsets.leader_epoch:
                    snapshot.ranges[offsets.key] = broker, offsets

    def _validate(self, snapshot: OffsetSnapshot) -> Steps[None]:
        """Keep only the offsets that current leaders reported, and record the reason for each partition without offsets."""
        state, ranges = self._state, snapshot.ranges
        snapshot.ranges, snapshot.state, snapshot.archives = {}, self._state_bytes(), dict(state.archives)
        views = [
            (topic, [(each.leader, each.leader_epoch, each.is_lost) for each in topic.partitions])
            for topic in state.topics.values()
            if state_of(state.topic_config(topic.name)).is_backed_up
        ]
        left_out = {topic.id for topic, _ in views if state.is_left_out(topic.name)}
        for topic, leaders in views:
            for index, (leader, epoch, is_lost) in enumerate(leaders):
                key = topic.id, index
                snapshot.names[key], found = topic.name, ranges.get(key)
                if found and (found[1].leader_epoch, found[1].is_left_out) == (epoch, topic.id in left_out):
                    snapshot.ranges[key] = found
                elif is_lost:
                    snapshot.lost.add(key)
                elif leader == NO_BROKER:
                    snapshot.missing[key] = "it has no leader"
                else:
                    why = snapshot.refusals.get(leader, "cannot tell what is committed")
                    snapshot.missing[key] = f"broker {leader} {why}"
                yield 1

    def _state_bytes(self) -> bytes:
        index = self._context.cluster.status.index
        if index != self._encoded_state[0]:
            saved = restored_state.for_point(self._state.saved(), self._context.settings)
            self._encoded_state = index, encode_state(saved)
        return self._encoded_state[1]

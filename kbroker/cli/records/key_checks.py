"""Keeps `kbroker produce` from reporting success for records that miss the stored records of their keys.

A record replaces or deletes a key only if it has the same key bytes and reaches the same partition. One sample of the
topic's newest keys shows both the partitioner and the keys' schema. It is taken only when needed, and before any record
with a hashed key is sent, so that the command's own keys are never the evidence. The oldest keys, which show
whether partitions were added, are sampled only at the first hashed tombstone.

If the partitioner is uncertain, values are still sent, because they are not lost. A tombstone is refused, because it
would have no effect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from kbroker.client.errors import BadLine, ClientError
from kbroker.client.producing.partitioners import CRC32, MURMUR2, PARTITIONERS, Evidence

if TYPE_CHECKING:
    from kbroker.cli.records.key_lookup import KeyLookup
    from kbroker.client.cluster import Cluster
    from kbroker.client.producing.key_schemas import Mismatch
    from kbroker.client.producing.newest_keys import Sample
    from kbroker.client.producing.producer import Producer
    from kbroker.client.schemas.encoding import Latest


class KeyChecks:
    """Chooses a producer's partitioner, and refuses records that could miss their keys."""

    def __init__(
        self,
        cluster: Cluster,
        producer: Producer,
        lookup: KeyLookup,
        tell: Callable[[str], None],
        *,
        may_delete: bool,
    ) -> None:
        """`tell` prints a notice. `may_delete` says whether the input can have tombstones, which need a thorough sample."""
        self._lookup, self._may_delete = lookup, may_delete
        self._cluster, self._producer, self._tell = cluster, producer, tell
        self._sample: Sample | None = None
        self._lacks_oldest = False
        self._evidence = Evidence()  # stays empty if the user chose the partitioner
        self._mismatch: Mismatch | None = None
        self._notices: list[str] = []
        # Whether `check_tombstone` can fail. A caller with many tombstones can skip the call otherwise.
        self.doubts_tombstones = False

    async def check_schema(self, schema: Latest) -> None:
        """Raise ClientError if the topic is compacted, and its keys do not have this schema."""
        from kbroker.client.decoding.frames import frame_of
        from kbroker.client.producing.key_schemas import mismatch_of
        from kbroker.client.producing.newest_keys import sample_of

        topic = self._producer.topic
        self._sample = await sample_of(self._cluster, topic, key_prefix=frame_of(schema.id))
        self._mismatch = mismatch = await mismatch_of(self._cluster, self._sample, schema)
        if mismatch is None:
            return
        if mismatch.forbids(is_tombstone=False):
            raise ClientError(
                f"the records could miss their keys in the compacted topic {topic}, because {mismatch.reason}"
            )
        self.doubts_tombstones = True
        self._notices.append(
            f"warning: if {topic} is compacted, which cannot be checked without DESCRIBE_CONFIGS, the records could "
            f"miss their keys, because {mismatch.reason}"
        )

    async def choose_partitioner(self) -> None:
        """Give the producer the partitioner of the topic's newest keys."""
        if self._producer.partitions > 1:
            from kbroker.client.producing.newest_keys import sample_of

            self._sample = self._sample or await sample_of(
                self._cluster, self._producer.topic, is_thorough=self._may_delete
            )
            self._evidence, self._lacks_oldest = self._sample.evidence(), True
        self._producer.partitioner = self._evidence.partitioner
        self.doubts_tombstones |= self._lacks_oldest
        if notice := _notice(self._evidence, self._producer.topic):
            self._notices.append(notice)

    async def check_tombstone(self, line: int, key: bytes, *, is_hashed: bool) -> None:
        """Raise BadLine if a tombstone could miss its key. `is_hashed` is false if the user chose its partition."""
        if self._mismatch is not None:
            reason = self._mismatch.reason
        elif is_hashed and await self._may_miss_keys():
            reason = f"{self._evidence.in_words(self._producer.topic)}. {await self._advice(key)}"
        else:
            return
        raise BadLine(line, f"is a tombstone that could miss its key, because {reason}")

    def announce(self) -> None:
        """Print the new notices. Call this after checking the tombstones, because their error gives the same reason."""
        while self._notices:
            self._tell(self._notices.pop(0))

    async def _may_miss_keys(self) -> bool:
        if self._lacks_oldest and self._sample is not None:
            from kbroker.client.producing.oldest_keys import evidence_for_tombstones

            self._evidence = await evidence_for_tombstones(self._cluster, self._sample)
            self._lacks_oldest, self.doubts_tombstones = False, self._evidence.may_miss_keys
        return self._evidence.may_miss_keys

    async def _advice(self, key: bytes) -> str:
        selecting = await self._lookup.options(self._producer.topic, key)
        commands, who = self._cluster.commands, "run"
        if self._evidence.is_denied:
            commands = commands.for_administrator
            who = f"ask an administrator to {self._cluster.commands.administrator_steps}"
        finding = commands.line("consume", self._producer.topic, options=["-e", *selecting, "-f", r"%p\n"])
        by_partition = (
            f"To find the key's partition, {who} `{finding}`. Then send each tombstone to its key's partition with "
            "--partition"
        )
        if self._evidence.fits_no_hash:
            return f"The topic's producers may use another hash, or partitions were added. {by_partition}"
        if self._evidence.misses_oldest:
            return by_partition
        return (
            f"{by_partition}. If you know which client writes to the topic, pass --partitioner {MURMUR2} "
            f"({PARTITIONERS[MURMUR2]}) or --partitioner {CRC32} ({PARTITIONERS[CRC32]}) instead"
        )


def _notice(evidence: Evidence, topic: str) -> str:
    reason = evidence.in_words(topic)
    effect = "records can go to other partitions than earlier records with the same key"
    if evidence.fits_no_hash:
        return (
            f"warning: using the {evidence.partitioner} partitioner, although {reason}. The topic's producers may use "
            f"another hash, or partitions were added, so {effect}. To choose the partition, pass --partition"
        )
    if evidence.is_doubtful:
        return (
            f"warning: using the {MURMUR2} partitioner, because the topic's partitioner is unclear: {reason}. If its "
            f"producers use {CRC32} ({PARTITIONERS[CRC32]}), {effect}. In that case, pass --partitioner {CRC32}"
        )
    if evidence.partitioner == CRC32:
        return f"using the {CRC32} partitioner ({PARTITIONERS[CRC32]}), because {reason}"
    return ""

"""The two hashes with which standard clients partition keys, and the rule that chooses one of them for a topic."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from mypy_extensions import i64

MURMUR2: Final = "murmur2"
CRC32: Final = "crc32"
# Each hash, and the clients that use it by default.
PARTITIONERS = {MURMUR2: "Java, kafka-python, franz-go", CRC32: "librdkafka, confluent-kafka, kcat"}

# Longer keys are ignored when detecting the partitioner, because murmur2 takes 0.1 ms per KB in Python.
JUDGED_KEY_BYTES_MAX = 1024
# CRC32 is chosen only if at least this many keys fit it and not murmur2. Fewer keys can fit by chance, for example if
# they were written before partitions were added.
CRC32_KEYS_MIN = 16
# The keys that fit only CRC32 must also outnumber those that fit only murmur2 by this factor. A few of the latter are
# tolerated, because they are usually left from a repair with another tool.
CRC32_LEAD_MIN = 10
# If more than this share of the keys fits neither hash, the topic's producers use another hash, or partitions were
# added. An unrelated hash gives a share of at least a quarter. A few such keys are tolerated, because they were
# usually sent to a partition by hand.
UNFIT_SHARE_MAX = 0.1
# The size of the cache from keys to partitions. murmur2 is slow in uncompiled Python, and keys often repeat.
KEYS_KEPT_MAX: Final = 100_000


class Evidence(NamedTuple):
    """The hashes that a sample of a topic's stored keys fits, and the partitioner that follows from them."""

    keys: int = 0
    only_crc32: int = 0
    only_murmur2: int = 0
    unfit: int = 0  # the keys that fit neither hash
    is_late: bool = False  # a part of the sample did not arrive
    is_denied: bool = False  # the topic has records, but the user may not read them
    oldest_keys: int = 0  # the size of a separate sample, which only tombstones need
    oldest_missed: int = 0  # the oldest keys that `partitioner` would miss
    is_oldest_late: bool = False

    def with_oldest(self, oldest: Evidence, *, is_late: bool) -> Evidence:
        """Add the evidence of the topic's oldest keys. `is_late` says that some of them did not arrive."""
        only_other = oldest.only_murmur2 if self.partitioner == CRC32 else oldest.only_crc32
        missed = oldest.unfit + only_other
        return self._replace(
            oldest_keys=oldest.keys, oldest_missed=missed, is_oldest_late=is_late and not oldest.keys
        )

    @property
    def partitioner(self) -> str:
        """The partitioner to use if the user specified none."""
        return (
            CRC32 if self.only_crc32 >= max(CRC32_KEYS_MIN, CRC32_LEAD_MIN * self.only_murmur2) else MURMUR2
        )

    @property
    def is_doubtful(self) -> bool:
        """Whether `partitioner` is murmur2 although the topic's producers may use CRC32."""
        may_be_crc32 = self.only_crc32 > 0 or (self.is_late and not self.only_murmur2)
        return may_be_crc32 and self.partitioner == MURMUR2

    @property
    def fits_no_hash(self) -> bool:
        """Whether many keys are in partitions that neither hash chooses."""
        return self.unfit > UNFIT_SHARE_MAX * self.keys

    @property
    def misses_oldest(self) -> bool:
        """Whether many of the oldest keys do not fit today's partition count and partitioner."""
        return self.oldest_missed > UNFIT_SHARE_MAX * self.oldest_keys

    @property
    def needs_partition(self) -> bool:
        """Whether both partitioners can miss a key, so that only its partition is a safe choice."""
        return self.fits_no_hash or self.misses_oldest

    @property
    def may_miss_keys(self) -> bool:
        """Whether `partitioner` is too uncertain for a tombstone, which has no effect in the wrong partition."""
        return self.is_denied or self.is_doubtful or self.needs_partition or self.is_oldest_late

    def in_words(self, topic: str) -> str:
        """Return the reason for the choice or for the doubt, as a clause."""
        if self.is_denied:
            return f"the keys of {topic} cannot be checked without READ on the topic"
        if self.fits_no_hash:
            return (
                f"{self.unfit} of the {self.keys} newest keys of {topic} are in a partition that neither {MURMUR2} "
                f"nor {CRC32} chooses"
            )
        if self.misses_oldest:
            return (
                f"partitions were probably added to {topic}, or its producers have changed their partitioner. "
                f"{self.oldest_missed} of its {self.oldest_keys} oldest keys are not in the partition that "
                f"{self.partitioner} chooses now"
            )
        if self.is_oldest_late:
            return f"the oldest records of {topic} could not be read in time"
        if self.is_late and not self.only_crc32:
            return f"the newest records of {topic} could not be read in time"
        return (
            f"among the newest keys of {topic}, {self.only_crc32} fit only {CRC32} and {self.only_murmur2} fit only "
            f"{MURMUR2}"
        )


class KeyPartitions:
    """Maps keys to the partitions of one topic, with a cache."""

    def __init__(self, partitions: int, partitioner: str) -> None:
        self.partitioner = partitioner
        self._partitions = partitions
        self._by_key: dict[bytes, int] = {}

    def of(self, key: bytes) -> int:
        """Return a key's partition."""
        found = self._by_key.get(key)
        if found is None:
            if len(self._by_key) >= KEYS_KEPT_MAX:
                self._by_key.clear()
            found = self._by_key[key] = partition_of(key, self._partitions, self.partitioner)
        return found


def partition_of(key: bytes, partitions: int, partitioner: str) -> int:
    """Return a key's partition. With CRC32 the empty key goes to partition 0, whereas librdkafka picks any partition."""
    return (zlib.crc32(key) if partitioner == CRC32 else murmur2(key) & 0x7FFFFFFF) % partitions


def evidence_in(placed: Iterable[tuple[bytes | None, int]], partitions: int) -> Evidence:
    """Count the distinct keys that fit each hash. `placed` has stored keys with their partitions."""
    judged = {(key, at) for key, at in placed if key and len(key) <= JUDGED_KEY_BYTES_MAX}
    by_crc32, by_murmur2 = (
        {(key, at) for key, at in judged if partition_of(key, partitions, each) == at}
        for each in (CRC32, MURMUR2)
    )
    unfit = len(judged) - len(by_crc32 | by_murmur2)
    return Evidence(len(judged), len(by_crc32 - by_murmur2), len(by_murmur2 - by_crc32), unfit)


def murmur2(data: bytes) -> int:
    """Return the hash of Java's producer (32 bits, unsigned)."""
    mask: i64 = 0xFFFFFFFF
    mixer: i64 = 0x5BD1E995  # below 2^31, so no product exceeds 63 bits
    length: i64 = len(data)
    value: i64 = (0x9747B28C ^ length) & mask
    whole: i64 = length & ~3
    for at in range(0, whole, 4):
        word: i64 = data[at] | data[at + 1] << 8 | data[at + 2] << 16 | data[at + 3] << 24
        word = word * mixer & mask
        word = (word ^ word >> 24) * mixer & mask
        value = (value * mixer & mask) ^ word
    if whole < length:
        for at in range(whole, length):
            value ^= data[at] << 8 * (at - whole)
        value = value * mixer & mask
    value = (value ^ value >> 13) * mixer & mask
    return value ^ value >> 15

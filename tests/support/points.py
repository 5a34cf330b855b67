"""Restore points that are written by hand, for logs that a backup makes rarely or slowly."""

from uuid import UUID

from msgspec.structs import replace

from kbroker import __version__
from kbroker.bucket import layout
from kbroker.bucket.layout import Extent, PartitionEntry, Point, Summary
from kbroker.bucket.opening import open_bucket
from kbroker.cluster import commands as c
from kbroker.cluster import snapshot
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.protocol.crc import crc32c
from kbroker.protocol.markers import Marker, build_marker
from kbroker.protocol.records import build_batch, record, split_batches
from tests.support.states import TOPIC_ID, Scene

FIRST_MS = 1_800_000_000_000  # 2027-01-15T08:00:00Z; each further point is a minute later
NEVER_DELETED = {"retention.ms": "-1"}


def batch_at(offset, count=1, *, padding=0, **producer):
    """Return a batch whose values are their offsets."""
    values = (str(offset + each).encode() + b" " * padding for each in range(count))
    return build_batch(
        [record(each, key=each[:9], timestamp=1) for each in values], base_offset=offset, epoch=0, **producer
    )


def in_transaction(offset, producer_id):
    """Return a producer's transactional batch of one record."""
    return batch_at(
        offset, producer_id=producer_id, producer_epoch=0, base_sequence=offset, transactional=True
    )


def marker_at(offset, producer_id, kind):
    data = bytearray(build_marker(Marker(kind, 0), producer_id=producer_id, producer_epoch=0, now_ms=1))
    split_batches(memoryview(data))[0].stamp(offset, 0)
    return bytes(data)


class HandMade:
    """A backup in a folder, of three brokers with the topic t."""

    def __init__(self, folder=None, *, partitions=1, configs=NEVER_DELETED, bucket=None):
        self.folder, self.url = folder, f"file://{folder}"
        self.bucket = bucket or open_bucket(parse_bucket_url(self.url))
        self.scene = Scene(*[(0, 1, 2)] * partitions, configs=configs)
        self.scene.apply(c.FormCluster("the-lost-cluster-id-00"))
        self.number = 1  # of the next point
        self.topic_defaults = {}
        self._objects = 0

    def stored(self, *pieces, kind="pack"):
        """Store the pieces in one object, and return their extents."""
        self._objects += 1
        name, extents, at = layout.data_name(self.number, 99 - self._objects, kind), [], 0
        self.bucket.put(name, b"".join(pieces))
        for piece in pieces:
            batches = split_batches(memoryview(piece))
            base, end = batches[0].base_offset, batches[-1].next_offset
            is_dense = end - base == sum(each.count for each in batches)
            newest = max(each.max_timestamp for each in batches)
            extents.append(Extent(name, at, len(piece), crc32c(piece), base, end, is_dense, newest))
            at += len(piece)
        return extents

    def entry(self, *pieces, partition=0, topic_id=TOPIC_ID, **fields):
        """Return an entry with a chunk for each piece."""
        extents = tuple(self.stored(each, kind="chunk")[0] for each in pieces)
        fields = {"end": extents[-1].end if extents else 0, "last_epoch": 0} | fields
        return PartitionEntry(topic_id, partition, extents=extents, **fields)

    def create(self, name, number, partitions=1, configs=NEVER_DELETED):
        """Add a topic, in place of one of its name. Return its id."""
        if name in self.scene.state.topics:
            self.scene.apply(c.DeleteTopics([self.scene.state.topics[name].id]))
        self.scene.apply(c.CreateTopics([c.NewTopic(name, UUID(int=number), [(0,)] * partitions, configs)]))
        return UUID(int=number)

    def point(self, *entries, flaw="", is_consistent=True):
        """Write the next point, and return its name."""
        summary = Summary(
            number=self.number,
            token=UUID(int=self.number).bytes,
            cluster_id=self.scene.state.cluster_id,
            time_ms=FIRST_MS + 60_000 * (self.number - 1),
            flaw=flaw,
            topics=1,
            partitions=len(self.scene.state.topics["t"].partitions) if "t" in self.scene.state.topics else 0,
            lacking=0,
            data_bytes=sum(each.data_bytes for each in entries),
            brokers=3,
            kbroker_version=__version__,
            is_consistent=is_consistent,
        )
        name = layout.point_name(self.number)
        state = snapshot.encode(replace(self.scene.state.saved(), topic_defaults=self.topic_defaults))
        self.bucket.put(name, layout.encode_point(Point(summary, state, list(entries))))
        self.number += 1
        return name

    def flip(self, name, at=-1):
        data = bytearray(self.bucket.get(name))
        data[at] ^= 1
        self.bucket.put(name, data)

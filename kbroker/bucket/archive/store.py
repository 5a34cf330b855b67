"""`ArchiveStore`: reads the objects of archives, from the cluster's own prefix or else from a former one (rule T11).

The reads block, so call them from a thread. They verify checksums, and raise BucketError on failure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from typing import TypeVar

from kbroker.bucket import layout
from kbroker.bucket.archive import manifest
from kbroker.bucket.archive.manifest import Block, Manifest
from kbroker.bucket.layout import Extent, Index, PartitionEntry
from kbroker.bucket.store import (
    LOSSES,
    Bucket,
    BucketError,
    BucketRefused,
    BucketUnavailable,
    ObjectDamaged,
    ObjectMissing,
    read_decoded,
)
from kbroker.cluster.archive import NO_CRC, Archive, ObjectRef, Outcome
from kbroker.config.bucket_url import BucketUrl, parse_bucket_url
from kbroker.seams import Buffer

T = TypeVar("T")

# The number of attempts for each request in a long series, where a single failure would abort the whole series.
TRIES = 3


class ArchiveStore:
    """Reads archive objects from the broker's `own` bucket, if there is one, and falls back to other bucket prefixes.

    `other_urls` returns those prefixes. It is called for each read, because they can change.
    """

    def __init__(
        self,
        own: Bucket | None,
        other_urls: Callable[[], Iterable[str]],
        open_bucket: Callable[[BucketUrl], Bucket],
    ) -> None:
        self._own = own
        self._other_urls = other_urls
        self._open_bucket = open_bucket
        self._buckets: dict[str, Bucket] = {}
        self._tries, self._verifies_own = 1, False
        self.urls_read: set[str] = set()  # the prefixes from which an object has been read

    @property
    def _own_url(self) -> str:
        return "" if self._own is None else self._own.url

    def with_retries(self) -> ArchiveStore:
        """Return a copy of this store that retries a request if the bucket is unavailable, for reading entire archives."""
        store = copy(self)
        store._tries = TRIES
        return store

    def for_verification(self) -> ArchiveStore:
        """Return a copy of this store that falls back to other prefixes only if an object is missing from its own.

        A good copy elsewhere then cannot hide a damaged object in the prefix that is being verified.
        """
        store = copy(self)
        store._verifies_own = True
        return store

    def bucket_at(self, url: str) -> Bucket:
        """Return the bucket for `url`, opening it on first use."""
        if self._own is not None and url == self._own.url:
            return self._own
        if url not in self._buckets:
            self._buckets[url] = self._open_bucket(parse_bucket_url(url))
        return self._buckets[url]

    def read_block(self, block: Block) -> Buffer:
        """Download a block's batches, and verify their checksum."""
        return self.read(lambda bucket: read_checked(bucket, block))

    def read_manifest(self, ref: ObjectRef) -> Manifest:
        """Download, verify and parse a manifest or an index."""
        return manifest.decode(ref.name, self.read(lambda bucket: read_checked(bucket, ref)))

    def blocks_of(self, archive: Archive) -> Iterator[Block]:
        """Yield an archive's blocks in offset order, skipping those that end at or below its start offset."""
        if archive.manifest is not None:
            root = self.read_manifest(archive.manifest)
            for index in manifest.beyond(root.indexes, archive.start):
                yield from manifest.beyond(self.read_manifest(index.ref).blocks, archive.start)
            yield from manifest.beyond(root.blocks, archive.start)

    def open_outcomes(self, archive: Archive) -> tuple[Outcome, ...]:
        """Return whether each transaction that is open at the archive's end was later committed or aborted.

        The result is empty if the manifest or the index with this information is missing or damaged.
        """
        if archive.manifest is None:
            return ()
        try:
            root = last = self.read_manifest(archive.manifest)
            if root.open and root.indexes and not root.blocks:
                last = self.read_manifest(root.indexes[-1].ref)
        except (ObjectDamaged, ObjectMissing):
            return ()
        spans = last.blocks[-1].aborted if last.blocks else ()
        aborted = {producer_id for producer_id, _, marker in spans if marker >= archive.end}
        return tuple(Outcome(producer_id, producer_id in aborted) for producer_id, _, _ in sorted(root.open))

    def crc_before(self, archive: Archive, end: int, since: int) -> int:
        """Return the CRC of the archived batch that contains offset `end - 1`.

        Return NO_CRC unless the archive's blocks cover all offsets from `since` to below `end`.
        """
        for block in self.blocks_of(archive.trimmed(since)):
            if block.base > since:
                break
            if block.end >= end:
                return manifest.crc_before(self.read_block(block), end)
            since = block.end
        return NO_CRC

    def read(self, get: Callable[[Bucket], T], *, skips_own: bool = False) -> T:
        """Call `get` with the bucket of each prefix in turn, and return the first successful result.

        If all calls fail, the raised error reports a missing or damaged object only if every prefix reported such a
        loss. With `skips_own`, the first prefix (normally the broker's own) is skipped unless it is the only one.
        """
        errors: list[BucketError] = []
        urls = list(filter(None, dict.fromkeys((self._own_url, *self._other_urls()))))
        for url in urls[1:] if skips_own and urls[1:] else urls:
            try:
                data = retried(partial(get, self.bucket_at(url)), self._tries)
            except BucketError as error:
                if self._verifies_own and url == self._own_url and not isinstance(error, ObjectMissing):
                    raise
                # Drop the traceback, because its frames would keep `data` alive in a reference cycle.
                errors.append(error.with_traceback(None))
            else:
                self.urls_read.add(url)
                return data
        if not errors:
            raise BucketRefused(
                "the records are in a bucket, but no bucket is configured. Set kbroker.bucket.url on "
                "this broker"
            )
        raise min(errors, key=lambda each: (isinstance(each, LOSSES), isinstance(each, ObjectMissing)))


def retried(request: Callable[[], T], tries: int = TRIES) -> T:
    """Return the result of `request`, making up to `tries` attempts while the bucket is unavailable."""
    for _ in range(tries - 1):
        with suppress(BucketUnavailable):
            return request()
    return request()


def read_checked(bucket: Bucket, part: Block | Extent | Index | ObjectRef) -> Buffer:
    """Download a part of the bucket, and verify its checksum. If the check fails, the part is read once more."""

    def checked(data: Buffer) -> Buffer:
        layout.check(part, data)
        return data

    at = part.at if isinstance(part, Block | Extent) else 0
    return read_decoded(part.name, partial(bucket.get_view, part.name, at, part.size), checked)


def read_extents(bucket: Bucket, entry: PartitionEntry) -> Iterator[Extent]:
    """Yield the extents (stored byte ranges) of a partition's backup entry. An index that seems damaged is read twice."""
    indexes = {each.name: each for each in entry.indexes}
    return layout.extents_of(entry, lambda name: read_checked(bucket, indexes[name]))

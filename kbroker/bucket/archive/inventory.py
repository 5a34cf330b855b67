"""The objects that archives need, and those of them that a bucket lacks. The functions block."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kbroker.bucket.archive import manifest
from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.bucket.layout import Point
from kbroker.bucket.object_sizes import ObjectSizes
from kbroker.bucket.store import LOSSES, BucketError
from kbroker.cluster import snapshot
from kbroker.cluster.archive import Archive, ObjectRef

EARLIER_POINT_HINT = (
    "If a manifest is lost, first save the records from an earlier restore point with `kbroker backup "
    "restore --topic TOPIC --point N --as NAME URL`"
)


class Needed(NamedTuple):
    """An object without which the offsets from `base` to below `end` cannot be read."""

    name: str
    size: int  # at least
    base: int
    end: int
    error: BucketError | None = None  # of a manifest or an index, whose blocks are not known
    parts: tuple[Block, ...] | tuple[ObjectRef] = ()  # have the checksums

    @property
    def blocks(self) -> list[Block]:
        """The archive's blocks in a chunk; none in a manifest or an index."""
        return [each for each in self.parts if isinstance(each, Block)]


def archives_in(point: Point) -> list[Archive]:
    """Return the archives that a point needs: the committed ones, and its seals, which may not have counted."""
    if not point.has_archives:
        return []
    archives = (*snapshot.decode(point.state).archives, *(each.archive for each in point.seals))
    return [each for each in archives if each.manifest is not None]


def objects_of(
    store: ArchiveStore, archive: Archive, visited: set[str], faults: tuple[type[BucketError], ...] = LOSSES
) -> Iterator[Needed]:
    """Yield an archive's objects, each before those that it names. Raise BucketError if the store fails.

    Archives of one partition share most indexes. Those in `visited` are skipped, and those read in full are added to it.
    A manifest or an index whose error is one of `faults` is yielded with it.
    """

    def below(ref: ObjectRef, base: int, end: int) -> Iterator[Needed]:
        own = Needed(ref.name, ref.size, max(base, archive.start), end, parts=(ref,))
        try:
            content = store.read_manifest(ref)
        except faults as error:
            yield own._replace(error=error)
            return
        yield own
        for index in manifest.beyond(content.indexes, archive.start):
            if index.ref.name not in visited:
                yield from below(index.ref, index.base, index.end)
                if index.base >= archive.start:
                    visited.add(index.ref.name)
        yield from _chunks_of(manifest.beyond(content.blocks, archive.start), archive.start)

    if archive.manifest is not None:
        yield from below(archive.manifest, archive.start, archive.end)


def sizes_of(store: ArchiveStore, archive: Archive, visited: set[str]) -> dict[str, int]:
    """Return the least size of each of `objects_of`. Raise the error of an unreadable manifest or index."""
    sizes = {}
    for each in objects_of(store, archive, visited):
        if each.error is not None:
            raise each.error
        sizes[each.name] = each.size
    return sizes


def losses_of(store: ArchiveStore, archive: Archive, stored: ObjectSizes) -> list[Needed]:
    """Return the objects of an archive that are unreadable, or missing or too short in a listing."""
    found = objects_of(store, archive, set())
    return [each for each in found if each.error is not None or stored.size_of(each.name) < each.size]


def hint_after(faults: Iterable[str]) -> str:
    """Return a further sentence for a message, if the text of a fault names a manifest."""
    return f". {EARLIER_POINT_HINT}" if any(".manifest" in each for each in faults) else ""


def _chunks_of(blocks: tuple[Block, ...], start: int) -> Iterator[Needed]:
    by_name: dict[str, list[Block]] = {}
    for block in blocks:
        by_name.setdefault(block.name, []).append(block)
    for name, within in by_name.items():
        first, last = within[0], within[-1]
        yield Needed(name, last.at + last.size, max(first.base, start), last.end, parts=tuple(within))

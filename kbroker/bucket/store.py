"""`Bucket`: the seam to an object store, and its errors. Knows nothing of what the objects hold."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, Protocol, TypeVar

from kbroker.seams import Buffer

T = TypeVar("T")

# For the operator, after an object was lost.
DELETIONS_HINT = "make sure that no lifecycle rule or other program deletes objects under the prefix"
# The text of every ObjectOffline has these words.
IS_OFFLINE = "is in an offline storage class"


class BucketError(Exception):
    """A request has failed, or an object is unusable. The text names the cause and the fix, and never a key.

    A write that has failed may have been stored, or may be stored later.
    """


class BucketUnavailable(BucketError):
    """The store is down, slow, full or out of reach: the same request may succeed later."""


class BucketRefused(BucketError):
    """The URL, the keys or their rights are wrong: the same request will fail again."""


class BucketMissing(BucketRefused):
    """The store says that there is no such bucket, or a folder's parent is absent."""


class ObjectProtected(BucketRefused):
    """A retention policy, a hold or an object lock keeps an object from being deleted or replaced."""


class ObjectOffline(BucketRefused):
    """An object is in a storage class that cannot be read, such as Glacier. It is not lost."""


class ObjectMissing(BucketError):
    """The bucket has no object of this name."""


class ObjectDamaged(BucketError):
    """An object is not as it was written. Its readers raise this, not the bucket."""


# The errors which show that an object is lost. Any other leaves that open.
LOSSES = (ObjectMissing, ObjectDamaged, BucketMissing)


class Listed(NamedTuple):
    """An object in a listing."""

    name: str  # below the bucket's prefix
    size: int


class Bucket(Protocol):
    """The objects below one prefix. Names are relative to it, with `/` between their parts.

    Every method blocks, may be called by several threads at once, and raises BucketError. An object is there whole
    or not at all.
    """

    url: str

    def put(self, name: str, data: Buffer) -> None:
        """Store an object durably, by one request."""

    def create(self, name: str, data: Buffer) -> bool:
        """Store an object unless the name is taken. Tell whether the name now holds these very bytes."""

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        """Return an object, or its `size` bytes from position `at`: fewer only at its end. Raise ObjectMissing."""

    def get_view(self, name: str, at: int, size: int) -> Buffer:
        """Return what `get` does, in the store's own buffer if that saves a copy."""

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        """Yield the objects at any depth below a folder, such as `points`, in no order. Iterating blocks too.

        Only names that sort behind `after` are asked for. A store that lacks this may yield the others too.
        """

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects. One that is missing is no error."""


def read_decoded(name: str, get: Callable[[], Buffer], decode: Callable[[Buffer], T]) -> T:
    """Read an object and decode it. Blocks.

    ObjectDamaged counts as a loss, so it is raised only if a second read has the same bytes.
    """
    data = get()
    try:
        return decode(data)
    except ObjectDamaged:
        first = len(data), zlib.crc32(data)
    data = get()
    try:
        return decode(data)
    except ObjectDamaged:
        if (len(data), zlib.crc32(data)) == first:
            raise
    raise BucketUnavailable(f"{name} was damaged in transit: reading it twice returned different data")


def has_object(bucket: Bucket, name: str, size: int = 0) -> bool:
    """Tell whether a bucket has an object at all, or one of at least `size` bytes. Blocks."""
    try:
        return bool(bucket.get(name, max(size - 1, 0), 1)) or not size
    except ObjectMissing:
        return False

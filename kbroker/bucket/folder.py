"""`FolderBucket`: a mounted folder as a bucket. Each object is a file, which is synced before it gets its final name.

obstore's own local store is not used because it never calls fsync. A power failure could then leave a restore point
without its records.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from kbroker.bucket.parallel import delete_each
from kbroker.bucket.store import BucketMissing, BucketRefused, BucketUnavailable, Listed, ObjectMissing
from kbroker.config.bucket_url import BucketUrl
from kbroker.seams import Buffer

# The subfolder for temporary files that are being written.
UNFINISHED = ".kbroker-unfinished"
# A temporary file is treated as left over from a crash if it is this much older than the last change to its folder.
ABANDONED_SECONDS = 3600


class FolderBucket:
    """A `Bucket` in a folder.

    The first write creates the folder but never its parent, because a missing parent may mean an unmounted volume.
    """

    def __init__(self, url: BucketUrl) -> None:
        self.url = str(url)
        self._root = f"/{url.prefix}"

    def put(self, name: str, data: Buffer) -> None:
        """Store an object."""
        with self._errors_named(), self._written(name, data) as unfinished:
            os.replace(unfinished, f"{self._root}/{name}")

    def create(self, name: str, data: Buffer) -> bool:
        """Store an object unless its name already exists. Return whether the stored object equals `data`."""
        with self._errors_named(), self._written(name, data) as unfinished, suppress(FileExistsError):
            os.link(unfinished, f"{self._root}/{name}")
            return True
        return self.get(name) == data

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        """Return an object, or a part of it."""
        with self._errors_named():
            try:
                with open(f"{self._root}/{name}", "rb") as file:
                    file.seek(at)
                    return file.read(-1 if size is None else size)
            except FileNotFoundError:
                self._check_parent()
                raise ObjectMissing(f"{self.url}/{name} is missing") from None

    def get_view(self, name: str, at: int, size: int) -> bytes:
        """Return `size` bytes of an object from position `at`, exactly as `get` does."""
        return self.get(name, at, size)

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        """Yield the objects below a folder."""
        with self._errors_named():
            self._check_parent()
            yield from self._below(f"{folder.strip('/')}/".lstrip("/"), after)

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, and any temporary files that a crash has left behind."""
        with self._errors_named():
            # Delete in parallel, because each deletion is a round trip on a network file system.
            delete_each(self._unlink, names)
            with suppress(FileNotFoundError), os.scandir(f"{self._root}/{UNFINISHED}") as entries:
                changed = os.stat(f"{self._root}/{UNFINISHED}").st_mtime
                for entry in entries:
                    if entry.stat().st_mtime < changed - ABANDONED_SECONDS:
                        os.unlink(entry.path)

    def _unlink(self, name: str) -> None:
        with suppress(FileNotFoundError):
            os.unlink(f"{self._root}/{name}")

    def _below(self, folder: str, after: str) -> Iterator[Listed]:
        with suppress(FileNotFoundError), os.scandir(f"{self._root}/{folder}") as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    with suppress(FileNotFoundError):  # skip a file that was deleted during the listing
                        if (name := folder + entry.name) > after:
                            yield Listed(name, entry.stat().st_size)
                elif entry.name not in (UNFINISHED, "lost+found"):
                    yield from self._below(f"{folder}{entry.name}/", after)

    @contextmanager
    def _written(self, name: str, data: Buffer) -> Iterator[str]:
        """Write `data` to a temporary file, sync it, and yield its path.

        The caller renames or links the file to `name`. The target folder is then synced to make that name durable.
        """
        self._check_parent()
        folder = os.path.dirname(f"{self._root}/{name}")
        _make(folder)
        _make(f"{self._root}/{UNFINISHED}")
        descriptor, path = tempfile.mkstemp(dir=f"{self._root}/{UNFINISHED}")
        try:
            with open(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            yield path
            _sync(folder)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(path)

    def _check_parent(self) -> None:
        parent = os.path.dirname(self._root)
        if not os.path.isdir(parent):
            raise BucketMissing(
                f"{self.url}: there is no folder {parent}: mount or create it, or correct the URL"
            )

    @contextmanager
    def _errors_named(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            what = f"{self.url}: {error.strerror or error}"
            if error.errno in (errno.EPERM, errno.EOPNOTSUPP) and error.filename2:
                raise BucketRefused(f"{what}: choose a file system with hard links") from error
            if error.errno == errno.EROFS:
                raise BucketRefused(
                    f"{what}: mount the folder read-write, or add it to ReadWritePaths under systemd"
                ) from error
            if error.errno in (errno.EACCES, errno.EPERM):
                raise BucketRefused(f"{what}: grant this user read and write access to the folder") from error
            if error.errno in (errno.ENOTDIR, errno.EISDIR, errno.ENAMETOOLONG):
                raise BucketRefused(f"{what}: specify a folder") from error
            raise BucketUnavailable(f"{what}: check the folder's volume and its free space") from error


def _make(folder: str) -> None:
    """Make a folder and its missing parents, durably."""
    if not os.path.exists(folder):
        _make(os.path.dirname(folder))
        with suppress(FileExistsError):
            os.mkdir(folder)
        _sync(os.path.dirname(folder))


def _sync(folder: str) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

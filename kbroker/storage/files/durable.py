"""The two rules by which a start trusts only what is on the disk. Knows paths and bytes, and no format.

Rule S1: all files and directory entries that a start finds are made durable before it changes or serves any of them.
Rule S2: after an unclean stop, bytes above a durable point count only if a direct I/O read finds them too.

The rest of the start then meets what a power cut would have left.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from kbroker.cooperative import Work
from kbroker.seams import Disk, File, NotOpened
from kbroker.storage.files.failures import OF_DAMAGE

# A sync of the whole file system also writes what other programs have left unsynced. It is chosen where that is quicker.
DIRTY_BYTES_PER_FOLDER = 8 << 10  # a disk writes so much in the time that a look through one folder takes
DIRTY_BYTES_PER_SYNC = 64 << 10  # and so much in the time of one fsync

_COMPARED_BYTES = 1 << 20  # in one step


def sync_found(disk: Disk, path: str, names: list[str], *, synced_before_ns: int) -> Work[None]:
    """Sync `names` in the directory `path`, the files in them, and the folders up to the root (rule S1). OSError.

    A file whose last change came before `synced_before_ns` needs no sync. A copy counts as changed when it was made.
    """
    if disk.sync_file_system(path, DIRTY_BYTES_PER_FOLDER * len(names)):
        return
    changed = _changed(disk, [path, *_parents(path)], synced_before_ns)
    for name in names:
        changed += _changed(disk, _tree(disk, f"{path}/{name}"), synced_before_ns)
        yield 0
    if disk.sync_file_system(path, DIRTY_BYTES_PER_SYNC * len(changed)):
        return
    for each in changed:
        try:
            disk.sync_path(each)
        except OSError as error:
            if not f"{each}/".startswith(f"{path}/") or isinstance(
                error, FileNotFoundError | PermissionError
            ):
                continue  # a parent on another kind of volume, or a file of another user
            if not isinstance(error, NotOpened):
                disk.drop_cached(each)  # the next start's sync would succeed without writing
            raise
        yield 0


def _parents(path: str) -> list[str]:
    return [path[:at] or "/" for at, character in enumerate(path) if character == "/"]


def _tree(disk: Disk, path: str) -> list[str]:
    try:
        return [*(f"{path}/{name}" for name in disk.list(path)), path]
    except (NotADirectoryError, FileNotFoundError, PermissionError):
        return [path]


def _changed(disk: Disk, paths: Iterable[str], since_ns: int) -> list[str]:
    found = []
    for path in paths:
        with suppress(FileNotFoundError, PermissionError):
            if disk.changed_ns(path) >= since_ns:
                found.append(path)
    return found


def drop_unwritten(disk: Disk, path: str, at: int = 0) -> Work[bool]:
    """Have reads of a file, if it exists, show what the disk has from position `at` on (rule S2). OSError.

    After a failed fsync Linux keeps the bytes in the page cache and counts them as written, also for the next process.
    Return whether reads may show other bytes than before.
    """
    with suppress(FileNotFoundError, NotADirectoryError), closing(disk.open(path)) as file:
        for position in range(at, file.size, _COMPARED_BYTES):
            if not _disk_has_cached(disk, file, position, min(_COMPARED_BYTES, file.size - position)):
                disk.drop_cached(path)
                return True
            yield 0
    return False


def cache_shows(file: File, at: int, on_disk: bytes) -> bool:
    """Tell whether the page cache shows `on_disk` from position `at` to the file's end. Rule S2 holds there then."""
    if at + len(on_disk) != file.size:
        return False
    cached = _cached(file, at, len(on_disk))
    return cached is not None and cached == on_disk


def _disk_has_cached(disk: Disk, file: File, at: int, size: int) -> bool:
    """Tell whether the page cache has these bytes, and the disk the same."""
    cached = _cached(file, at, size)
    if cached is None:
        return False
    try:
        return cached == disk.read_uncached(file.path, at, size)
    except OSError as error:
        if error.errno not in OF_DAMAGE:
            raise
    # Some versions of ext4 refuse to read a block whose write has failed, until it is written again.
    file.write_at([cached], at)
    file.sync()
    return True


def _cached(file: File, at: int, size: int) -> bytearray | None:
    """Read from the page cache. None: the bytes are not cached, as after a power cut, or they cannot be read."""
    cached = bytearray(size)
    try:
        file.read_into(memoryview(cached), at, wait=False)
    except OSError:
        return None
    return cached

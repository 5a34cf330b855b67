"""The real implementation of `seams.Disk`. This is the only place that opens data files, and it knows no file format.

A `RealFile` is a path, not a descriptor. It opens the file on use, and the least recently used descriptors are closed
again, so that idle partitions need none. Fallbacks for calls that a system does not have, such as RWF_NOWAIT and
fdatasync on macOS, are here or in `page_cache`.
"""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import sys
import threading
from _thread import LockType
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from kbroker.seams import AsyncWriter, Buffer, File, FolderSyncFailed, Net, NotOpened, RemovedFile
from kbroker.storage.files import page_cache, removed_file
from kbroker.storage.files.aligned_buffers import AlignedBuffers, new_pages
from kbroker.storage.files.failures import FoldersNotSynced
from kbroker.storage.files.file_system import RealFileSystem
from kbroker.storage.files.locks import RealLock
from kbroker.storage.files.ownership import Ownership

T = TypeVar("T")

# The most descriptors to keep open for data files. A common hard limit is 20,000 per process, which must also cover the
# sockets. Exceeding this limit only costs about 5 microseconds to reopen a file. Files in use are never closed.
OPEN_FILES_MAX = 4096
# Data files get at most the process's descriptor limit (often 1,024) divided by this, because sockets need the rest.
OPEN_FILES_DIVISOR = 4

# The most memory maps to keep. Linux allows 65,530 per process (vm.max_map_count). A dropped map costs a new mmap call
# and its page faults when it is needed again.
MAPS_MAX = 2048

# The system's limit for the parts of one writev (IOV_MAX on Linux and macOS). More parts are split into several calls.
PARTS_PER_WRITE_MAX = 1024

# The most files that keep a copy of their last small write in memory (2 MiB in total). Followers and waiting consumers
# fetch those bytes immediately, and the copy saves a read call, which would be most of the cost of sending a small
# batch.
LAST_WRITES_MAX: Final = 512
LAST_WRITE_BYTES_MAX: Final = 4 << 10

# Direct I/O reads of up to this size reuse their buffers, because startup after a crash makes up to three such reads
# for each partition.
SPARE_PAGES_BYTES: Final = 16 << 10

_NOWAIT: int | None = getattr(os, "RWF_NOWAIT", None)
_DIRECT: int = getattr(os, "O_DIRECT", 0)
_NOCACHE: int | None = getattr(fcntl, "F_NOCACHE", None)  # macOS's way to bypass the page cache
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})
_NO_NOWAIT = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})


def _sync(fd: int, *, data_only: bool) -> None:
    full = getattr(fcntl, "F_FULLFSYNC", None)  # on macOS, a plain fsync does not flush the drive's cache
    if full is not None:
        try:
            fcntl.fcntl(fd, full)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # network shares support only a plain fsync
                raise
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(fd)
    else:
        os.fsync(fd)


class RealFile:
    """A data file whose descriptor is opened on use, and may be closed again while the file is idle."""

    __slots__ = (
        "_closed_unsynced",
        "_disk",
        "_fd",
        "_last_write",
        "_map",
        "_map_used",
        "_nowait",
        "_recent",
        "_sync_error",
        "_sync_lock",
        "_synced_size",
        "_truncations",
        "_users",
        "_writing",
        "path",
        "size",
    )

    def __init__(self, disk: RealDisk, path: str, size: int) -> None:
        self.path = path
        self.size = size
        self._disk = disk
        self._fd = -1
        # The number of calls, in any thread, that are using the descriptor. It is closed only while this is 0.
        self._users = 0
        self._writing = False  # an append is in progress
        self._recent = False  # whether the file was used since the last search for idle descriptors
        self._nowait = _NOWAIT is not None
        # The position and the bytes of the last small write. None while the file is not in `RealDisk._with_last_write`.
        self._last_write: tuple[int, bytes] | None = None
        self._map: memoryview | None = None
        self._map_used = False  # whether the map was used since the last search for idle maps
        self._sync_lock: LockType | None = None  # created by the first sync
        self._sync_error: OSError | None = None
        self._synced_size = size
        # Whether the descriptor was closed while the file had unsynced bytes. If so, the kernel may have forgotten a
        # write error, so the next sync can read the bytes back to check them.
        self._closed_unsynced = False
        self._truncations = 0

    def append(self, parts: Sequence[Buffer]) -> None:
        """Write all of `parts` at the end of the file, which is position `size`."""
        # Every Produce comes here, so the descriptor is protected without the mutex. The single writer sets `_writing`
        # and then reads `_fd`, while `_take_descriptor` clears `_fd` and then reads `_writing`. So one always sees the
        # other.
        self._writing = True
        try:
            fd = self._fd
            if fd < 0:
                fd = self._pin()
                self._unpin()
            self._recent = True
            at = self.size
            if len(parts) == 1:
                part = parts[0]
                wanted = len(part)
                done = os.pwrite(fd, part, at)
                if done == wanted <= LAST_WRITE_BYTES_MAX and type(part) is bytes:
                    self._keep(at, part)
            elif len(parts) <= PARTS_PER_WRITE_MAX:
                wanted = sum(map(len, parts))
                done = os.pwritev(fd, parts, at)
            else:
                wanted, done = -1, 0
            if done != wanted:
                done = _write_rest(fd, parts, at, done)
            self.size = at + done
        finally:
            self._writing = False

    def write_at(self, parts: Sequence[Buffer], at: int) -> None:
        """Write all of `parts` at file position `at`."""
        self._forget_last_write()
        fd = self._pin()
        try:
            done = os.pwritev(fd, parts, at) if len(parts) <= PARTS_PER_WRITE_MAX else 0
            if done != sum(map(len, parts)):
                done = _write_rest(fd, parts, at, done)
            self.size = max(self.size, at + done)
        finally:
            self._unpin()

    def write_uncached(self, parts: Sequence[Buffer], at: int) -> None:
        """Write full blocks, bypassing the page cache. See `seams.File`."""
        disk = self._disk
        if _DIRECT and disk._writes_direct:
            self._forget_last_write()
            pages = disk._aligned_buffers.take(sum(map(len, parts)))
            fd = self._pin()
            try:
                self.size = max(self.size, at + _write_direct(fd, parts, at, pages.view))
                return
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                disk._writes_direct = False  # the file system has no direct I/O, or has larger blocks
            finally:
                self._unpin()
                disk._aligned_buffers.give_back(pages)
        self.write_at(parts, at)

    def _keep(self, at: int, data: bytes) -> None:
        is_queued = self._last_write is not None
        self._last_write = (at, data)
        if not is_queued:
            files = self._disk._with_last_write
            files.append(self)
            if len(files) > LAST_WRITES_MAX:
                files.popleft()._last_write = None

    def _forget_last_write(self) -> None:
        if self._last_write is not None:
            self._last_write = (0, b"")

    def from_memory(self, at: int, size: int) -> bytes | None:
        """Return the bytes of the last small write if it has exactly this position and size. See `seams.File`."""
        last = self._last_write
        if last is None or last[0] != at or len(last[1]) != size:
            return None
        return last[1]

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        """Read into `view`, which is filled completely unless the file ends. See `seams.File`."""
        fd = self._pin()
        try:
            wanted = len(view)
            if not wait and self._nowait:
                done = self._read_cached(fd, view, at)
                if done >= 0:
                    return done
            done = os.preadv(fd, [view], at)
            while 0 < done < wanted:
                more = os.preadv(fd, [view[done:]], at + done)
                if more == 0:
                    break
                done += more
            return done
        finally:
            self._unpin()

    def map(self, size: int) -> memoryview | None:
        """Return a read-only memory map of at least `size` bytes, or None. The last map is reused if it is large enough."""
        self._map_used = True
        mapped = self._map
        if mapped is not None and len(mapped) >= size:
            return mapped
        if size <= 0:
            return None
        fd = self._pin()
        try:
            # Map the whole file, so that a reader that is catching up does not need a new map for each read.
            mapped = memoryview(mmap.mmap(fd, max(size, os.fstat(fd).st_size), access=mmap.ACCESS_READ))
        except ValueError:  # the file was truncated to less than `size`
            return None
        except OSError as error:
            # Too many maps, or a file system that does not support them.
            if error.errno in (errno.ENOMEM, errno.ENODEV):
                return None
            raise
        finally:
            self._unpin()
        self._disk._keep_map(self, mapped)
        return mapped

    def is_cached(self, at: int, size: int) -> bool:
        """Return whether a range is in the page cache. If the system cannot say, test only its first and last bytes."""
        mapped = self.map(at + size)
        resident = None if mapped is None else page_cache.is_resident(mapped[at : at + size])
        if resident is not None:
            return resident
        try:
            for position in (at, at + size - 1):
                self.read_into(memoryview(bytearray(1)), position, wait=False)
        except BlockingIOError:
            return False
        return True

    def send_to(self, socket_fd: int, at: int, size: int) -> int:
        """Send bytes to a socket without copying them (sendfile). See `seams.File`."""
        fd = self._pin()
        try:
            return os.sendfile(socket_fd, fd, at, size)
        finally:
            self._unpin()

    def truncate(self, size: int) -> None:
        """Truncate the file to `size` bytes, or extend it with zeros."""
        self._forget_last_write()
        fd = self._pin()
        try:
            # Increment the counter both before and after the truncation. A concurrent `_sync_and_check` then sees the
            # counter change, however it overlaps with the truncation.
            self._truncations += 1
            os.ftruncate(fd, size)
            with self._disk._mutex:
                self.size, self._synced_size = size, min(size, self._synced_size)
                self._truncations += 1
        finally:
            self._unpin()
        self._disk._drop_map(self)

    def allocate(self, size: int) -> None:
        """Extend the file by `size` bytes without writing them. See `seams.File`."""
        if sys.platform == "linux" and size > 0:
            fd = self._pin()
            try:
                os.posix_fallocate(fd, self.size, size)
                self.size += size
            finally:
                self._unpin()

    def sync(self, check: Callable[[File, int, int], None] | None = None) -> None:
        """Sync the file's data to the disk (fdatasync). See `seams.File`.

        Linux reports a failed write to only one fsync. So the syncs of a file run one at a time, and after an error all
        later syncs fail too.
        """
        fd = self._pin()
        try:
            with self._disk._mutex:
                lock = self._sync_lock = self._sync_lock or threading.Lock()
            with lock:
                if self._sync_error is not None:
                    raise OSError(self._sync_error.errno, self._sync_error.strerror)
                try:
                    self._sync_and_check(fd, check)
                except OSError as error:
                    self._sync_error = error
                    self._disk._sync_failed.set()
                    raise
        finally:
            self._unpin()

    def _sync_and_check(self, fd: int, check: Callable[[File, int, int], None] | None) -> None:
        truncations, first, after = self._truncations, self._synced_size, self.size
        _sync(fd, data_only=True)
        if check is not None and self._closed_unsynced and first < after:
            try:
                check(self, first, after)
            except OSError:
                if truncations == self._truncations:
                    raise
        with self._disk._mutex:
            if truncations == self._truncations:
                self._synced_size, self._closed_unsynced = after, False

    def renamed(self, path: str) -> None:
        self.path = path

    def close(self) -> None:
        """Close the descriptor and drop the memory map; a later use opens the file again."""
        self._forget_last_write()
        self._disk._drop_map(self)
        self._disk._release(self)

    def _read_cached(self, fd: int, view: memoryview, at: int) -> int:
        """Read from the page cache only, with RWF_NOWAIT. Return -1 if the file system does not support that.

        Raises BlockingIOError if some of the bytes are not cached.
        """
        try:
            done = os.preadv(fd, [view], at, _NOWAIT or 0)
        except BlockingIOError:
            raise
        except OSError as error:
            if error.errno not in _NO_NOWAIT:
                raise
            self._nowait = False  # unsupported on this file system, so do not try again
            return -1
        if done < len(view) and at + done < self.size:
            raise BlockingIOError(errno.EAGAIN, "only part of the requested data is in the page cache")
        return done

    def _pin(self) -> int:
        disk = self._disk
        with disk._mutex:
            fd = self._fd
            if fd >= 0:
                self._users += 1
                self._recent = True
                return fd
        fd = disk._open_and_pin(self)
        self._recent = True
        return fd

    def _unpin(self) -> None:
        with self._disk._mutex:
            self._users -= 1


def _write_rest(fd: int, parts: Sequence[Buffer], at: int, done: int) -> int:
    """Write `parts`, of which `done` bytes are already written, and retry short writes. Return the total size."""
    views = [memoryview(part) for part in parts]
    first = 0
    skip = done
    while True:
        while first < len(views) and skip >= len(views[first]):
            skip -= len(views[first])
            first += 1
        if first == len(views):
            return done
        some = [views[first][skip:], *views[first + 1 : first + PARTS_PER_WRITE_MAX]]
        wrote = os.pwritev(fd, some, at + done)
        if wrote == 0:
            raise OSError(errno.EIO, "the system wrote nothing")
        done += wrote
        skip += wrote


def _write_direct(fd: int, parts: Sequence[Buffer], at: int, pages: memoryview) -> int:
    """Write `parts` with direct I/O, by copying them through the aligned buffer `pages`. Return their total size."""
    flags = fcntl.fcntl(fd, fcntl.F_GETFL)
    fcntl.fcntl(fd, fcntl.F_SETFL, flags | _DIRECT)
    try:
        done = filled = 0
        for part in parts:
            rest = memoryview(part)
            while filled + len(rest) >= len(pages):
                room = len(pages) - filled
                pages[filled:] = rest[:room]
                done += _write_rest(fd, [pages], at + done, 0)
                rest, filled = rest[room:], 0
            pages[filled : filled + len(rest)] = rest
            filled += len(rest)
        return done + _write_rest(fd, [pages[:filled]], at + done, 0)
    finally:
        fcntl.fcntl(fd, fcntl.F_SETFL, flags)


def _read_pages(path: str, at: int, size: int, flags: int, spare: list[mmap.mmap]) -> bytes:
    """Read full pages into aligned memory, as direct I/O requires, and return only the requested bytes."""
    before = at % mmap.PAGESIZE
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | flags)
    try:
        if _NOCACHE is not None:
            fcntl.fcntl(fd, _NOCACHE, 1)
        length = -(-(before + size) // mmap.PAGESIZE) * mmap.PAGESIZE
        is_small = length <= SPARE_PAGES_BYTES
        try:
            pages = spare.pop() if is_small else new_pages(length)
        except IndexError:
            pages = new_pages(SPARE_PAGES_BYTES)
        done = os.preadv(fd, [memoryview(pages)[:length]], at - before)
        data = pages[before : min(done, before + size)]
        if is_small:
            spare.append(pages)
        return data
    finally:
        os.close(fd)


def _open_to_read(path: str, flags: int = 0) -> int:
    try:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC | flags)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise NotOpened(error.errno, error.strerror, path) from error


def _call_on(path: str, call: Callable[[int], T]) -> T:
    fd = _open_to_read(path)
    try:
        return call(fd)
    finally:
        os.close(fd)


class RealHeldFolder:
    """Keeps a folder open, and optionally one file too, so that later steps cannot fail for lack of descriptors."""

    def __init__(self, path: str, file: RealFile | None) -> None:
        self._path = path
        self._file = file
        self._fd = _open_to_read(path, os.O_DIRECTORY)
        try:
            if file is not None:
                file._pin()
        except OSError:
            os.close(self._fd)
            raise

    def sync(self) -> None:
        """Make the folder's directory entries durable."""
        try:
            _sync(self._fd, data_only=False)
        except OSError as error:
            if error.errno in _UNSUPPORTED:
                why = "its file system cannot sync a folder"
                raise FoldersNotSynced(error.errno, why, self._path) from error
            raise FolderSyncFailed(error.errno, error.strerror, self._path) from error

    def close(self) -> None:
        """Close the folder, and stop keeping the optional file's descriptor open."""
        if self._file is not None:
            self._file._unpin()
        os.close(self._fd)


def open_files_of(descriptors: int) -> int:
    """Return the number of data files to keep open in a process that may have `descriptors` descriptors."""
    return max(1, min(OPEN_FILES_MAX, descriptors // OPEN_FILES_DIVISOR))


class RealDisk:
    """The operating system's file systems. One per process is enough; its methods may be called from any thread."""

    def __init__(
        self,
        *,
        open_files_max: int = OPEN_FILES_MAX,
        maps_max: int = MAPS_MAX,
        ownership: Ownership | None = None,
    ) -> None:
        self.open_files_max = open_files_max
        self.maps_max = maps_max
        # The owner and mode of new files and folders. With None, the process's user and umask apply.
        self._ownership = ownership
        # The event loop acquires this mutex for every read. It is never held during a system call, because creating or
        # closing a file can take seconds on a busy disk.
        self._mutex = threading.Lock()
        self._spare_pages: list[mmap.mmap] = []  # reusable buffers for small direct reads
        self._aligned_buffers = AlignedBuffers()
        self._writes_direct = True
        self._sync_failed = threading.Event()  # set once the fsync of any file has failed
        self._open: OrderedDict[RealFile, None] = OrderedDict()  # files with a descriptor, oldest first
        self._maps: OrderedDict[RealFile, None] = OrderedDict()
        self._with_last_write: deque[RealFile] = deque()  # files with a saved write, oldest first

    def open(self, path: str, *, create: bool = False) -> RealFile:
        """Return a handle for the file. It must exist unless `create`; an existing file is never truncated."""
        if create:
            try:
                return self._open_or_create(path)
            except NotOpened:
                if not self.exists(path):  # an existing file needs no descriptor until it is used
                    raise
        return RealFile(self, path, os.stat(path).st_size)

    def _open_or_create(self, path: str) -> RealFile:
        file = RealFile(self, path, 0)
        fd = self._open_and_pin(file, os.O_CREAT)
        try:
            file.size = file._synced_size = os.lseek(fd, 0, os.SEEK_END)
        finally:
            file._unpin()
        return file

    def exists(self, path: str) -> bool:
        return os.access(path, os.F_OK)  # `os.path.exists` takes three times as long

    def list(self, folder: str) -> list[str]:
        return sorted(os.listdir(folder))

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def read(self, path: str) -> bytes:
        with open(path, "rb", buffering=0) as file:
            return file.readall()

    def read_uncached(self, path: str, at: int, size: int) -> bytes:
        """Read without using the page cache. See `seams.Disk`."""
        try:
            return _read_pages(path, at, size, _DIRECT, self._spare_pages)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        # Fall back to a normal read, because the file system does not support direct I/O.
        return _read_pages(path, at, size, 0, self._spare_pages)

    def mkdir(self, folder: str) -> None:
        if self._ownership is None:
            os.mkdir(folder, 0o755)
        else:
            self._ownership.mkdir(folder)

    def rename(self, old: str, new: str) -> None:
        os.replace(old, new)

    def remove(self, path: str) -> None:
        try:
            os.unlink(path)
        except (IsADirectoryError, PermissionError):
            os.rmdir(path)

    def remove_and_hold(self, path: str) -> RemovedFile | None:
        """Unlink a large file but keep it open, so that its blocks can be freed gradually. See `seams.Disk`."""
        return removed_file.remove_and_hold(path)

    def sync_dir(self, folder: str) -> None:
        held = RealHeldFolder(folder, None)
        try:
            held.sync()
        finally:
            held.close()

    def hold(self, folder: str, file: File | None = None) -> RealHeldFolder:
        """Open a folder, and keep `file` open until the folder is closed. See `seams.Disk`."""
        assert file is None or isinstance(file, RealFile)
        return RealHeldFolder(folder, file)

    def sync_path(self, path: str) -> None:
        """Sync a file or a folder. See `seams.Disk`."""
        if os.path.isdir(path):
            if os.access(path, os.R_OK):
                self.sync_dir(path)
        elif os.path.isfile(path) and os.access(path, os.R_OK):
            fd = _open_to_read(path)
            try:
                _sync(fd, data_only=True)
            finally:
                os.close(fd)

    def sync_file_system(self, folder: str, dirty_bytes_max: int) -> bool:
        """Sync a whole file system if that is cheap. See `seams.Disk`."""
        return page_cache.dirty_bytes() <= dirty_bytes_max and _call_on(folder, page_cache.sync_file_system)

    def file_system(self, folder: str) -> RealFileSystem:
        """Open the file system of a folder. See `seams.Disk`."""
        return RealFileSystem(_open_to_read(folder, os.O_DIRECTORY), self._sync_failed)

    def async_writer(self, net: Net, paths: Sequence[str]) -> AsyncWriter:
        """Open files for asynchronous writes. See `seams.Disk`."""
        if sys.platform == "linux":
            try:
                from kbroker.storage.files.linux_aio import LinuxAio
            except ImportError as error:
                raise OSError(errno.ENOSYS, "this Python has no ctypes") from error
            return LinuxAio(paths, net, self._aligned_buffers)
        raise OSError(errno.ENOSYS, "it needs Linux")

    def write_back(self, path: str) -> None:
        """Start writing a file's dirty pages to the disk. See `seams.Disk`."""
        _call_on(path, page_cache.begin_write_back)

    def load(self, path: str, at: int, size: int) -> None:
        """Read bytes into the page cache. See `seams.Disk`."""
        page_cache.load(path, at, size)

    def drop_cached(self, path: str) -> None:
        """Evict a file's clean pages from the page cache. See `seams.Disk`."""
        _call_on(path, page_cache.drop)

    def changed_ns(self, path: str) -> int:
        return os.stat(path).st_ctime_ns

    def modified_ms(self, path: str) -> int:
        return os.stat(path).st_mtime_ns // 1_000_000

    def free_bytes(self, folder: str) -> int:
        usage = os.statvfs(folder)
        return usage.f_bavail * usage.f_frsize

    def unused_bytes(self, folder: str) -> int:
        usage = os.statvfs(folder)
        return usage.f_bfree * usage.f_frsize

    def total_bytes(self, folder: str) -> int:
        usage = os.statvfs(folder)
        return usage.f_blocks * usage.f_frsize

    def volume_id(self, folder: str) -> str:
        boot = page_cache.boot_id()
        return boot and f"{boot}/{os.stat(folder).st_dev}"

    def inodes(self, folder: str) -> tuple[int, int]:
        usage = os.statvfs(folder)
        return usage.f_favail, usage.f_files

    def lock(self, path: str) -> RealLock:
        if self._ownership is not None:
            self._ownership.create(path)
        return RealLock(path)

    def drop_idle_maps(self) -> Callable[[], None] | None:
        """Drop the memory maps that were not used since the last call. See `seams.Disk`."""
        idle: deque[object] = deque(self._aligned_buffers.take_idle())
        with self._mutex:
            for file in tuple(self._maps):
                if not file._map_used:
                    idle.append(file._map)
                    file._map = None
                    del self._maps[file]
                file._map_used = False
        return idle.clear if idle else None

    def _open_and_pin(self, file: RealFile, flags: int = 0) -> int:
        """Open `file` and count one user. If two threads open it at once, the first thread's descriptor is kept."""
        if len(self._open) >= self.open_files_max:
            self._close_idle()
        try:
            opened = self._descriptor_for(file.path, flags)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise NotOpened(error.errno, error.strerror, file.path) from error
        with self._mutex:
            if file._fd < 0:
                file._fd = opened
                self._open[file] = None
            file._users += 1
            fd = file._fd
        if fd != opened:
            os.close(opened)
        return fd

    def _descriptor_for(self, path: str, flags: int) -> int:
        try:
            return self._open_to_write(path, flags)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
        self._close_idle()  # the process is out of descriptors, so close idle files and retry
        return self._open_to_write(path, flags)

    def _open_to_write(self, path: str, flags: int) -> int:
        if self._ownership is not None and flags & os.O_CREAT:
            self._ownership.create(path)
        return os.open(path, flags | os.O_RDWR | os.O_CLOEXEC, 0o644)

    def _close_idle(self) -> None:
        with self._mutex:
            taken = [self._take_descriptor(file) for file in self._idle_files()]
        _close_all(taken)

    def _idle_files(self) -> Sequence[RealFile]:
        """Return the files to close, up to a sixteenth of the limit.

        A file that was used since the last search gets a second chance. If all files were used, return the oldest ones.
        """
        wanted = max(1, self.open_files_max // 16)
        idle = []
        for file in list(self._open):
            if file._users:
                continue
            if file._recent:
                file._recent = False
                self._open.move_to_end(file)
                continue
            idle.append(file)
            if len(idle) == wanted:
                break
        return idle or [file for file in self._open if not file._users][:wanted]

    def _take_descriptor(self, file: RealFile) -> int:
        """Detach a file's descriptor for the caller to close, or return -1 if it is in use. Requires the mutex."""
        fd, file._fd = file._fd, -1
        if file._writing:  # an `append` may already be using the descriptor
            file._fd = fd
            return -1
        del self._open[file]
        file._closed_unsynced |= file.size > file._synced_size
        return fd

    def _release(self, file: RealFile) -> None:
        with self._mutex:
            fd = self._take_descriptor(file) if file._fd >= 0 and not file._users else -1
        _close_all([fd])

    def _keep_map(self, file: RealFile, mapped: memoryview) -> None:
        with self._mutex:
            dropped = [file._map]
            file._map = mapped
            self._maps[file] = None
            self._maps.move_to_end(file)
            while len(self._maps) > self.maps_max:
                # Drop the map without closing it, because a response may still hold a view. The last view unmaps it.
                oldest = self._maps.popitem(last=False)[0]
                dropped.append(oldest._map)
                oldest._map = None
        dropped.clear()  # unmap outside the mutex

    def _drop_map(self, file: RealFile) -> None:
        if file._map is not None:
            with self._mutex:
                dropped = [file._map]
                file._map = None
                self._maps.pop(file, None)
            dropped.clear()  # unmap outside the mutex


def _close_all(fds: Sequence[int]) -> None:
    """Close all descriptors, skipping -1. Raises the first error after trying them all."""
    errors = []
    for fd in fds:
        try:
            if fd >= 0:
                os.close(fd)
        except OSError as error:
            errors.append(error)
    if errors:
        raise errors[0]

"""A disk in memory that fails as disks do: it forgets what was not synced, tears the last write, fails on command.

What a crash keeps is as bad as POSIX allows: a file's bytes are sure after `sync` of the file, its name (and its
absence) after `sync_dir` of its folder. Everything else may be there or not, each for itself.

A failed sync is as bad as on Linux: its bytes stay readable, also for the next process, and no later sync writes them.
"""

from __future__ import annotations

import errno
import random
import sys
from collections.abc import Callable, Iterator, Sequence

from kbroker.seams import Buffer, FolderSyncFailed, NotOpened, Threads

PAGE = 4096


class Crashed(BaseException):
    """The power went: nobody may catch this but the test."""


class _Inode:
    """A file's bytes: as a reader sees them, and as they are on the disk."""

    __slots__ = ("changed", "data", "dirty_bytes", "modified_ms", "stable", "unwritten")

    def __init__(self) -> None:
        self.data = bytearray()
        self.stable: bytes | bytearray = b""  # at the last sync
        self.dirty_bytes = 0  # written since
        self.unwritten: list[tuple[int, int]] = []  # ranges of a failed sync, which count as clean
        self.changed = 0
        self.modified_ms = 0

    def put(self, raw: bytes, at: int) -> None:
        if raw:
            self.data += bytes(max(0, at - len(self.data)))
            self.data[at : at + len(raw)] = raw
            self.dirty(at, at + len(raw))

    def dirty(self, first: int, after: int = sys.maxsize) -> None:
        """Let the next sync write these bytes."""
        if self.unwritten:
            rests = [
                each
                for low, high in self.unwritten
                for each in ((low, min(high, first)), (max(low, after), high))
            ]
            self.unwritten = [(low, high) for low, high in rests if low < high]

    def uncached(self) -> bytes:
        """Return what the disk has once all dirty bytes are written."""
        if not self.unwritten:
            return bytes(self.data)
        content = bytearray(self.data)
        for low, high in self.unwritten:
            content[low:high] = self.stable[low:high].ljust(len(content[low:high]), b"\0")
        return bytes(content)

    def sync_failed(self) -> None:
        self.unwritten = [(0, len(self.data))]

    def drop_cached(self) -> None:
        if self.unwritten:
            self.data, self.unwritten = bytearray(self.uncached()), []

    def survive(self, keep: str, rng: random.Random) -> None:
        """After a crash: all, nothing of, or a torn part of what was not synced."""
        self.drop_cached()
        if keep == "all":
            self.stable = bytes(self.data)
            return
        if keep == "torn" and bytes(self.data) != self.stable:
            self.stable = self._torn(rng)
        self.data = bytearray(self.stable)

    def _torn(self, rng: random.Random) -> bytes:
        """Blocks of the new content reached the disk in any order; the length, too, is the old or a new one."""
        old, new = self.stable, bytes(self.data)
        common = min(len(old), len(new))
        size = len(old) if rng.random() < 0.3 else rng.randint(min(common, len(new)), max(common, len(new)))
        result = bytearray(old[:size].ljust(size, b"\0"))
        block = rng.choice([1, 7, 64, 512])
        mode = rng.choice(["prefix", "blocks"])
        pages = [
            at for at in range(0, max(len(old), len(new)), PAGE) if old[at : at + PAGE] != new[at : at + PAGE]
        ]
        stop = rng.randint(pages[0], max(min(len(new), pages[-1] + PAGE), pages[0] + 1))
        for page in pages:
            end = min(page + PAGE, size)
            # Of several pages each is lost, kept or torn for itself, so that any subset of them may be left.
            fate = rng.choice(["lost", "kept", "torn"]) if mode == "blocks" and len(pages) > 1 else "torn"
            step = block if fate == "torn" else PAGE
            for at in range(page, end, step) if fate != "lost" else ():
                if fate == "kept" or (at + block <= stop if mode == "prefix" else rng.random() < 0.7):
                    after = min(at + step, end)
                    result[at:after] = new[at:after].ljust(after - at, b"\0")
        return bytes(result)


class _Folder:
    __slots__ = ("changed", "names", "stable")

    def __init__(self) -> None:
        self.changed = 0
        self.names: dict[str, _Inode | _Folder] = {}
        self.stable: dict[str, _Inode | _Folder] = {}


class MemoryFile:
    """A handle, as `RealFile`: by path, opened when used."""

    def __init__(self, disk: MemoryDisk, path: str, size: int) -> None:
        self._disk = disk
        self.path = path
        self.size = size
        self._inode: _Inode | None = None
        self.is_held = False  # it keeps its descriptor while the process has none left

    def append(self, parts: Sequence[Buffer]) -> None:
        raw = b"".join(parts)
        inode = self._open()
        inode.data += bytes(max(0, self.size - len(inode.data)))  # pwrite leaves a hole in a shortened file
        inode.dirty(self.size)
        disk = self._disk
        disk.touch(inode)
        inode.modified_ms = disk.wall_ms()
        left_over = len(inode.data) - self.size  # of a failed write: it is written over
        fits = raw if disk.capacity is None else raw[: left_over + max(disk.capacity - disk.used(), 0)]
        try:
            disk.operation("append", self.path)
        except Crashed:
            inode.data[self.size :] = raw[: disk.rng.randint(0, len(raw))]
            raise
        except OSError:
            inode.data[self.size :] = raw[: len(raw) // 2]  # a part of a failed write may be in the file
            raise
        inode.data[self.size :] = fits
        if len(fits) < len(raw):
            raise OSError(errno.ENOSPC, "no space left on device", self.path)
        self.size += len(raw)
        inode.dirty_bytes += len(raw)

    def write_at(self, parts: Sequence[Buffer], at: int) -> None:
        raw, inode, disk = b"".join(parts), self._open(), self._disk
        fits = raw
        disk.touch(inode)
        if disk.capacity is not None:
            in_place = 0 if disk.copies_on_write else len(inode.data) - at
            fits = raw[: max(0, in_place + max(0, disk.capacity - disk.used()))]
        try:
            disk.operation("write", self.path)
        except Crashed:
            inode.put(fits[: disk.rng.randint(0, len(fits))], at)
            raise
        except OSError:
            inode.put(fits[: len(fits) // 2], at)
            raise
        inode.put(fits, at)
        if len(fits) < len(raw):
            raise OSError(errno.ENOSPC, "no space left on device", self.path)
        self.size = max(self.size, at + len(raw))
        inode.dirty_bytes += len(raw)

    def write_uncached(self, parts: Sequence[Buffer], at: int) -> None:
        assert at % PAGE == sum(map(len, parts)) % PAGE == 0
        self.write_at(parts, at)

    def from_memory(self, at: int, size: int) -> bytes | None:
        return None

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        inode = self._open()
        self._disk.alive()
        piece = inode.data[at : at + len(view)]
        view[: len(piece)] = piece
        return len(piece)

    def map(self, size: int) -> memoryview | None:
        self._disk.alive()
        return None

    def is_cached(self, at: int, size: int) -> bool:
        return True

    def send_to(self, socket_fd: int, at: int, size: int) -> int:
        raise AssertionError("a file without a map is never sent so")

    def truncate(self, size: int) -> None:
        inode = self._open()
        self._disk.operation("truncate", self.path)
        self._disk.touch(inode)
        inode.dirty(size)
        if size < len(inode.data):
            del inode.data[size:]
        else:
            inode.data.extend(bytes(size - len(inode.data)))
        self.size = size

    def allocate(self, size: int) -> None:
        self.write_at([bytes(size)], self.size)
        self._open().dirty_bytes -= size

    def sync(self, check: Callable[..., None] | None = None) -> None:
        self._disk.sync_inode(self._open(), self.path)

    def renamed(self, path: str) -> None:
        self.path = path

    def close(self) -> None:
        self._inode = None

    def _open(self) -> _Inode:
        if self._inode is None or (self._disk.no_descriptors and not self.is_held):
            self._disk.descriptor(self.path)
            node = self._disk.find(self.path)
            if not isinstance(node, _Inode):
                raise IsADirectoryError(errno.EISDIR, "is a directory", self.path)
            self._inode = node
        return self._inode


class MemoryAsyncWriter:
    """As `LinuxAio`. A write happens when `disk.kernel` runs it or a caller waits, and syncs only its own bytes (FUA)."""

    bytes_max = 4 << 20

    def __init__(self, disk: MemoryDisk, paths: Sequence[str]) -> None:
        self._disk, self._kernel = disk, disk.kernel
        self._files = {path: disk.open(path) for path in paths}
        for file in self._files.values():
            file._open()
            file.is_held = True
        self._pending: tuple[MemoryFile, bytes, int] | None = None
        self._done = self._error = None

    def begin(
        self, path: str, parts: Sequence[Buffer], at: int, done: Callable[[OSError | None], None]
    ) -> None:
        assert self._done is None, "one write at a time"
        self._pending, self._done = (self._files[path], b"".join(parts), at), done
        self._kernel.run(self.wait, self._deliver)

    def wait(self) -> OSError | None:
        if self._pending is not None:
            pending, self._pending, self._error = self._pending, None, None
            try:
                self._write(*pending)
            except OSError as error:
                self._error = OSError(error.errno, error.strerror, error.filename)
        return self._error

    def _write(self, file: MemoryFile, raw: bytes, at: int) -> None:
        disk, inode, end = self._disk, file._open(), at + len(raw)
        if (code := next(disk.async_refusals, None)) or end > len(inode.stable):
            raise OSError(code or errno.EAGAIN, "refused", file.path)
        file.write_uncached([raw], at)
        inode.dirty_bytes -= len(raw)
        try:
            disk.operation("sync", file.path)
        except OSError:
            inode.unwritten = [*inode.unwritten, (at, end)]
            raise
        if not isinstance(inode.stable, bytearray):  # a journal has megabytes, which no write should copy
            inode.stable = bytearray(inode.stable)
        inode.stable[at:end] = raw
        disk.in_cache.pop(inode, None)
        disk.synced_bytes += len(raw) + PAGE

    def _deliver(self, result: OSError | None, error: BaseException | None) -> None:
        if error is not None:
            raise error
        done, self._done = self._done, None
        if done is not None:
            done(result)

    def close(self) -> None:
        self._done = None
        if not self._disk._dead:
            self.wait()


class MemoryHeldFolder:
    def __init__(self, disk: MemoryDisk, path: str, file: MemoryFile | None) -> None:
        self._disk, self._path, self._file = disk, path, file
        if file is not None:
            file._open()
            file.is_held = True

    def sync(self) -> None:
        self._disk.sync_names(self._path)

    def close(self) -> None:
        if self._file is not None:
            self._file.is_held = False


class MemoryFileSystem:
    """As `RealFileSystem`. Its sync leaves all in the disk's cache, until the next sync of a file."""

    def __init__(self, disk: MemoryDisk) -> None:
        self._disk, self._failed_writes = disk, disk.failed_writes

    def holds(self, path: str) -> bool:
        return self._disk.exists(path)

    def sync(self, dirty_bytes_max: int) -> bool:
        disk = self._disk
        if not (disk.has_syncfs and disk.syncfs_reports_errors) or disk.others_dirty_bytes > dirty_bytes_max:
            return False
        disk.others_dirty_bytes = 0
        try:
            disk.operation("syncfs", "/")
        except OSError:
            disk.failed_writes += 1
        else:
            disk.in_cache = dict(_contents(disk.root))
        return self._failed_writes == disk.failed_writes

    def close(self) -> None:
        self._failed_writes = -1


class MemoryLock:
    def __init__(self, disk: MemoryDisk, path: str) -> None:
        self._disk = disk
        self._path = path

    @property
    def held(self) -> bool:
        return self._disk.exists(self._path)

    def release(self) -> None:
        if self._disk.locks.get(self._path) is self:
            del self._disk.locks[self._path]


class MemoryDisk:
    """A file system with one root folder `/`."""

    def __init__(self, *, seed: int = 0, capacity: int | None = None) -> None:
        self.rng = random.Random(seed)
        self.root = _Folder()
        self.capacity = capacity  # bytes; None: any
        self.copies_on_write = False  # a write in place needs room too
        self.kernel: Threads | None = None  # runs asynchronous writes; None: the system has none
        self.async_refusals: Iterator[int | None] = iter(())  # the errno of each such write to come
        self.ignores_case = False
        self.has_syncfs = False
        self.others_dirty_bytes = 0  # of other programs, until a `MemoryFileSystem` is synced
        self.syncfs_reports_errors = True
        self.failed_writes = 0
        self.synced_bytes = 0  # that syncs have given the device, each with a page of metadata
        self.in_cache: dict[
            _Inode | _Folder, object
        ] = {}  # of the device: what becomes stable with the next sync
        self.now_ns = 0  # of the last change of a file or folder
        self.wall_ms: Callable[[], int] = lambda: 0  # the clock of `modified_ms`
        self.operations = 0  # changes asked for so far
        self.crash_at: int | None = None  # the change that does not happen any more
        self.fail: Callable[[str, str], int | None] | None = None  # (operation, path) -> errno
        self.no_descriptors: int | None = None  # errno of every attempt to open something
        self.locks: dict[str, MemoryLock] = {}
        self.log: list[tuple[str, str]] = []
        self._dead = False

    # -- Disk

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        self.alive()
        folder, name = self._parent(path)
        node = folder.names.get(name)
        if node is None:
            if not create:
                raise FileNotFoundError(errno.ENOENT, "no such file", path)
            self.descriptor(path)
            self.operation("create", path)
            node = folder.names[name] = _Inode()
            self.touch(folder, node)
        if isinstance(node, _Folder):
            raise IsADirectoryError(errno.EISDIR, "is a directory", path)
        return MemoryFile(self, path, len(node.data))

    def exists(self, path: str) -> bool:
        self.alive()
        try:
            self.find(path)
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def list(self, folder: str) -> list[str]:
        self.alive()
        return sorted(self._folder(folder).names)

    def size(self, path: str) -> int:
        self.alive()
        node = self.find(path)
        return len(node.data) if isinstance(node, _Inode) else 4096

    def read(self, path: str) -> bytes:
        self.alive()
        node = self.find(path)
        if isinstance(node, _Folder):
            raise IsADirectoryError(errno.EISDIR, "is a directory", path)
        return bytes(node.data)

    def read_uncached(self, path: str, at: int, size: int) -> bytes:
        view = memoryview(bytearray(size))
        count = self.open(path).read_into(view, at)
        inode = self.find(path)
        return inode.uncached()[at : at + size] if inode.unwritten else bytes(view[:count])

    def load(self, path: str, at: int, size: int) -> None:
        self.log.append(("load", f"{path}@{at}"))

    def drop_cached(self, path: str) -> None:
        self.alive()
        self.find(path).drop_cached()

    def changed_ns(self, path: str) -> int:
        self.alive()
        return self.find(path).changed

    def modified_ms(self, path: str) -> int:
        self.alive()
        return self.find(path).modified_ms

    def sync_path(self, path: str) -> None:
        """Sync a file or a folder. That is no operation where nothing would change, so tests skip such crash points."""
        self.alive()
        node = self.find(path)
        if isinstance(node, _Folder):
            if node.stable != node.names:
                self.sync_dir(path)
        elif node.stable != node.uncached():
            self.descriptor(path)
            self.sync_inode(node, path)

    def sync_file_system(self, folder: str, dirty_bytes_max: int) -> bool:
        """Sync all files and folders. The power can go between any two, and a name may be synced before its file."""
        if self.has_syncfs:
            self._sync_tree("", self.root)
        return self.has_syncfs

    def file_system(self, folder: str) -> MemoryFileSystem:
        return MemoryFileSystem(self)

    def _sync_tree(self, path: str, node: _Inode | _Folder) -> None:
        self.sync_path(path or "/")
        for name, inner in node.names.items() if isinstance(node, _Folder) else ():
            self._sync_tree(f"{path}/{name}", inner)

    def mkdir(self, folder: str) -> None:
        parent, name = self._parent(folder)
        if name in parent.names:
            raise FileExistsError(errno.EEXIST, "file exists", folder)
        self.operation("mkdir", folder)
        parent.names[name] = _Folder()
        self.touch(parent, parent.names[name])

    def rename(self, old: str, new: str) -> None:
        source, old_name = self._parent(old)
        target, new_name = self._parent(new)
        if old_name not in source.names:
            raise FileNotFoundError(errno.ENOENT, "no such file", old)
        there = target.names.get(new_name)
        if isinstance(there, _Folder) and there.names:
            raise OSError(errno.ENOTEMPTY, "directory not empty", new)
        self.operation("rename", f"{old} -> {new}")
        node = target.names[new_name] = source.names.pop(old_name)
        if isinstance(node, _Folder) and source is not target:
            # A file system never loses or doubles a folder that changes its parent. Here, such a move is durable at once.
            source.stable = {name: each for name, each in source.stable.items() if each is not node}
            source.stable |= {name: each for name, each in source.names.items() if each is target}
            target.stable = target.stable | {new_name: node}
        self.touch(source, target, target.names[new_name])

    def remove(self, path: str) -> None:
        folder, name = self._parent(path)
        node = folder.names.get(name)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        if isinstance(node, _Folder) and node.names:
            raise OSError(errno.ENOTEMPTY, "directory not empty", path)
        self.operation("remove", path)
        del folder.names[name]
        self.touch(folder)

    def remove_and_hold(self, path: str) -> None:
        return None

    def sync_dir(self, folder: str) -> None:
        self.hold(folder).sync()

    def hold(self, folder: str, file: MemoryFile | None = None) -> MemoryHeldFolder:
        self._folder(folder)
        self.descriptor(folder)
        return MemoryHeldFolder(self, folder, file)

    def sync_names(self, folder: str) -> None:
        """Sync a folder that is open."""
        node = self._folder(folder)
        try:
            self.operation("sync_dir", folder)
        except OSError as error:
            raise FolderSyncFailed(error.errno, error.strerror, folder) from error
        node.stable = dict(node.names)
        self.in_cache.pop(node, None)

    def async_writer(self, net: object, paths: Sequence[str]) -> MemoryAsyncWriter:
        if self.kernel is None:
            raise OSError(errno.ENOSYS, "this disk has none")
        return MemoryAsyncWriter(self, paths)

    def write_back(self, path: str) -> None:
        self.find(path)
        self.operation("write_back", path)

    def free_bytes(self, folder: str) -> int:
        self.alive()
        return 1 << 40 if self.capacity is None else max(0, self.capacity - self.used())

    def unused_bytes(self, folder: str) -> int:
        """Files beyond the capacity lie in blocks that are reserved for root."""
        return self.capacity - self.used() if self.capacity else self.free_bytes(folder)

    def total_bytes(self, folder: str) -> int:
        self.alive()
        return 1 << 40 if self.capacity is None else self.capacity

    def volume_id(self, folder: str) -> str:
        return ""

    def inodes(self, folder: str) -> tuple[int, int]:
        self.alive()
        return 0, 0

    def drop_idle_maps(self) -> None:
        return None

    def lock(self, path: str) -> MemoryLock:
        self.alive()
        if path in self.locks:
            raise BlockingIOError(errno.EAGAIN, "another process", path)
        self.open(path, create=True)
        self.locks[path] = MemoryLock(self, path)
        return self.locks[path]

    # -- what tests do with it

    def used(self) -> int:
        """Bytes in files."""
        return _used(self.root)

    def synced_files(self, folder: str) -> dict[str, bytes]:
        """Return the files of a folder, by name, as a power cut that keeps nothing unsynced would leave them."""
        node: _Inode | _Folder | None = self.root
        for name in folder.strip("/").split("/"):
            node = node.stable.get(name)
            if not isinstance(node, _Folder):
                return {}
        return {name: bytes(each.stable) for name, each in node.stable.items() if isinstance(each, _Inode)}

    def write_back_first(self, size: int, path: str) -> None:
        """Put a file's first `size` bytes on the disk, as the kernel may at any time. The rest stays as it was synced."""
        inode = self.find(path)
        assert isinstance(inode, _Inode)
        first = bytes(inode.data[:size])
        inode.stable = first + inode.stable[len(first) :]

    def kill(self) -> None:
        """End the process that uses the disk. The next one finds the page cache as it is."""
        self.locks.clear()
        self.in_cache = {}
        self.crash_at = None
        self._dead = False
        self.fail = None

    def restore(self, path: str) -> None:
        """Replace a folder or a file by a copy of itself of which nothing is synced, as `tar` does."""
        parent, name = self._parent(path)
        parent.stable.pop(name, None)
        parent.names[name] = self._unsynced_copy(parent.names[name])
        self.touch(parent)

    def _unsynced_copy(self, node: _Inode | _Folder) -> _Inode | _Folder:
        other = type(node)()
        self.touch(other)
        if isinstance(node, _Inode):
            other.data = bytearray(node.data)
        else:
            other.names = {name: self._unsynced_copy(each) for name, each in node.names.items()}
        return other

    def crash(self, keep: str = "none") -> None:
        """The power goes and comes back: `keep` "none", "torn" or "all" of what was not synced."""
        _survive(self.root, keep, self.rng)
        self.kill()

    def copied(self, seed: int) -> MemoryDisk:
        """The disk as it lies here without power: what of it survives is this seed's to say."""
        assert self._dead
        other = MemoryDisk(seed=seed, capacity=self.capacity)
        other.root, other.now_ns = copy_tree(self.root, {}), self.now_ns
        other.operations, other.log, other._dead = self.operations, self.log[:], True
        return other

    def operation(self, what: str, path: str) -> None:
        """A change is asked for: does it happen, fail, or does the power go first?"""
        self.alive()
        self.operations += 1
        self.log.append((what, path))
        if self.crash_at is not None and self.operations >= self.crash_at:
            self._dead = True
            raise Crashed(f"operation {self.operations}: {what} {path}")
        if self.fail is not None:
            code = self.fail(what, path)
            if code is not None:
                raise OSError(code, f"{what} failed", path)

    def sync_inode(self, inode: _Inode, path: str) -> None:
        try:
            self.operation("sync", path)
        except OSError:
            inode.sync_failed()
            self.failed_writes += 1
            self.in_cache = {}
            raise
        while self.in_cache:
            node, content = self.in_cache.popitem()
            node.stable = content
        inode.stable = inode.uncached()
        self.synced_bytes += inode.dirty_bytes + PAGE
        inode.dirty_bytes = 0

    def touch(self, *nodes: _Inode | _Folder) -> None:
        self.now_ns += 1
        for node in nodes:
            node.changed = self.now_ns

    def descriptor(self, path: str) -> None:
        """Something is opened."""
        if self.no_descriptors is not None:
            raise NotOpened(self.no_descriptors, "not opened", path)

    def alive(self) -> None:
        """Nothing works without power."""
        if self._dead:
            raise Crashed("the power is gone")

    def find(self, path: str) -> _Inode | _Folder:
        """The file or folder at `path`."""
        node: _Inode | _Folder | None = self.root
        for name in path.split("/"):
            if not name:
                continue
            if type(node) is not _Folder:
                raise NotADirectoryError(errno.ENOTDIR, "not a directory", path)
            node = node.names.get(self._spelling(node, name) if self.ignores_case else name)
            if node is None:
                raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return node

    def _spelling(self, folder: _Folder, name: str) -> str:
        return next((each for each in folder.names if each.lower() == name.lower()), name)

    def _folder(self, path: str) -> _Folder:
        node = self.find(path)
        if not isinstance(node, _Folder):
            raise NotADirectoryError(errno.ENOTDIR, "not a directory", path)
        return node

    def _parent(self, path: str) -> tuple[_Folder, str]:
        self.alive()
        folder, _, name = path.rpartition("/")
        parent = self._folder(folder)
        return parent, self._spelling(parent, name) if self.ignores_case else name


class ScarceDisk(MemoryDisk):
    """A disk whose process lacks a descriptor for some of its next openings. Only a held file stays open."""

    def __init__(self, *, seed: int = 0) -> None:
        super().__init__(seed=seed)
        self.refused = 0
        self._openings, self._lacking = 0, range(0)

    def lack(self, openings: range) -> None:
        """Refuse these of the openings to come, counted from 0."""
        self._openings, self._lacking = 0, openings
        self.no_descriptors = errno.EMFILE if openings else None

    def descriptor(self, path: str) -> None:
        self._openings += 1
        if self._openings - 1 in self._lacking:
            self.refused += 1
            super().descriptor(path)

    def list(self, folder: str) -> list[str]:
        self.descriptor(folder)
        return super().list(folder)

    def read(self, path: str) -> bytes:
        self.descriptor(path)
        return super().read(path)


def copy_tree(node: _Folder | _Inode, copies: dict[object, _Folder | _Inode]) -> _Folder | _Inode:
    """Do what `copy.deepcopy` does, in a fraction of its time."""
    if node not in copies:
        other = copies[node] = type(node)()
        other.changed = node.changed
        if isinstance(node, _Inode):
            other.data, other.stable = bytearray(node.data), bytes(node.stable)
            other.unwritten, other.modified_ms = node.unwritten, node.modified_ms
        else:
            other.names = {name: copy_tree(each, copies) for name, each in node.names.items()}
            other.stable = {name: copy_tree(each, copies) for name, each in node.stable.items()}
    return copies[node]


def _contents(node: _Inode | _Folder) -> Iterator[tuple[_Inode | _Folder, object]]:
    if isinstance(node, _Inode):
        yield node, node.uncached()
    else:
        yield node, dict(node.names)
        for inner in node.names.values():
            yield from _contents(inner)


def _used(folder: _Folder) -> int:
    size = 0
    for node in folder.names.values():
        size += len(node.data) if type(node) is _Inode else _used(node)
    return size


def _survive(folder: _Folder, keep: str, rng: random.Random) -> None:
    """Names are the synced ones, the current ones, or each the one or the other."""
    if keep == "all":
        names = folder.names
    elif keep == "none":
        names = folder.stable
    else:
        names = _mixed(folder, rng)
    folder.names = dict(names)
    folder.stable = dict(names)
    for node in folder.names.values():
        if isinstance(node, _Folder):
            _survive(node, keep, rng)
        else:
            node.survive(keep, rng)


def _mixed(folder: _Folder, rng: random.Random) -> dict[str, _Inode | _Folder]:
    """Each changed name for itself, but a file that moved is under one name at least, and a name is never doubled."""
    names: dict[str, _Inode | _Folder] = {}
    for name in sorted(folder.names.keys() | folder.stable.keys()):
        old, new = folder.stable.get(name), folder.names.get(name)
        node = old if old is new or rng.random() < 0.5 else new
        if node is not None:
            names[name] = node
    present = {id(node) for node in names.values()}
    for node in folder.stable.values():
        moved = [new for new, other in folder.names.items() if other is node]
        if id(node) not in present and moved:
            names[moved[0]] = node
    doubled: dict[int, str] = {}
    for name in list(names):
        first = doubled.setdefault(id(names[name]), name)
        if first != name:
            # a rename is one step: of its two names the new one is kept
            keep = name if name in folder.names else first
            del names[first if keep == name else name]
            doubled[id(names[keep])] = keep
    return names

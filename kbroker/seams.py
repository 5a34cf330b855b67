"""Interfaces to the outside world: network, clock, disk and threads, and a random generator.

The implementations are in `net` and `storage.disk`; tests pass their own. No other module may use the system's clock,
random generator, threads, data files or sockets directly.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from mmap import mmap
from typing import Any, NamedTuple, Protocol, TypeVar

T = TypeVar("T")

Buffer = bytes | bytearray | memoryview


class PooledBuffer(mmap):
    """Memory from the network's `BufferPool`, which does not reuse a buffer while a view of it exists.

    Storage may therefore keep such a view instead of a copy. Other memory maps make no such promise.
    """

    __slots__ = ()


class Timer(Protocol):
    """A call that is due later; `cancel` is idempotent."""

    def cancel(self) -> None: ...


class Clock(Protocol):
    """Time. `wall_ms` is for timestamps and may jump; `monotonic` (seconds) is for waiting and never goes back."""

    def wall_ms(self) -> int: ...

    def monotonic(self) -> float: ...

    def call_at(self, when: float, call: Callable[[], None]) -> Timer: ...


class Threads(Protocol):
    """Threads for blocking work. `work` uses Files and bytes only; afterwards `done(result, None)` or `done(None, error)`
    is called on the loop. Work that has not begun when the threads stop is dropped."""

    def run(self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]) -> None: ...

    def pool(self, name: str, threads_max: int, *, low_priority: bool = False) -> Threads:
        """Return threads with a queue of their own: their work neither waits for other work nor holds it up.

        With `low_priority` they get less of a busy core than the loop does.
        """


class NotOpened(OSError):
    """A file or folder could not be opened. Nothing was done to it, and nothing is lost."""


class FolderSyncFailed(OSError):
    """The fsync of a folder has failed. Its names may be lost, whatever the error is and whatever a later sync says."""


class File(Protocol):
    """One data file, named by its path, with one writer. A descriptor is open only while the file is used.

    Every method raises OSError as the system does; NotOpened (or FileNotFoundError) before it did anything.
    Safe to `read_into` and `sync` while another thread appends; `size` moves when an append is complete.
    """

    path: str
    size: int  # bytes, as this handle's own appends and truncations made it

    def append(self, parts: Sequence[Buffer]) -> None:
        """Write all of `parts` at the end; on an error the file may be longer than `size`: call `truncate(size)`."""

    def write_at(self, parts: Sequence[Buffer], at: int) -> None:
        """Write all of `parts` at file position `at`, over what is there. Nobody appends meanwhile."""

    def write_uncached(self, parts: Sequence[Buffer], at: int) -> None:
        """Do what `write_at` does, past the page cache where the file system can. No other thread uses the file meanwhile.

        `at` and the size of all parts together are multiples of 4 KiB. `sync` is still needed.
        """

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        """Read up to len(view) bytes at file position `at`; fewer (0 included) only at the end of the file.

        With `wait=False` raises BlockingIOError where the page cache does not have the bytes.
        """

    def from_memory(self, at: int, size: int) -> bytes | None:
        """Return the `size` bytes at file position `at` if this handle has just written them; None: use `read_into`."""

    def map(self, size: int) -> memoryview | None:
        """Return a read-only memory map of at least the first `size` bytes, or None where there are no maps.

        Only the kernel may read it (sendmsg): a process that reads a truncated page is killed.
        """

    def is_cached(self, at: int, size: int) -> bool:
        """Tell whether the page cache has these bytes of the memory map, so that sending them does not wait."""

    def send_to(self, socket_fd: int, at: int, size: int) -> int:
        """Give cached bytes to a socket without a copy (sendfile). Return how many it took. Only files with a `map` can.

        The socket refers to the page cache until the peer has the bytes, so a truncation would change them.
        """

    def truncate(self, size: int) -> None: ...

    def allocate(self, size: int) -> None:
        """Add `size` bytes that read as zeros, with blocks but without a write, where the system has a call for it."""

    def sync(self, check: Callable[[File, int, int], None] | None = None) -> None:
        """Put on the disk, with fdatasync, what was written before the call. After a failure all later calls fail.

        The system may forget that a write has failed while no descriptor is open. If this handle had none for a while,
        `check` gets the positions between which it has appended since its last sync. It reads them, and raises OSError.
        """

    def close(self) -> None: ...

    def renamed(self, path: str) -> None:
        """Follow the file to its new name."""


class AsyncWriter(Protocol):
    """Synced writes to some files, one at a time, which the kernel carries out without a thread of the broker."""

    bytes_max: int  # of one write

    def begin(
        self, path: str, parts: Sequence[Buffer], at: int, done: Callable[[OSError | None], None]
    ) -> None:
        """Begin to write whole blocks within the synced size of a file, past the page cache. OSError: nothing has begun.

        Later the loop calls `done`: with None once these bytes, and perhaps no others, are durable. After an error any of
        them may be written. BlockingIOError says that the loop would have had to wait.
        """

    def wait(self) -> OSError | None:
        """Block until the last write has ended, and return its error. Safe in any thread; `done` still follows."""

    def close(self) -> None:
        """Wait for a write in progress, for a limited time. Its `done` is not called."""


# Opens a writer for the files at these paths, on the loop. The text of an OSError says why there is none.
OpenAsyncWriter = Callable[[Sequence[str]], AsyncWriter]


class HeldFolder(Protocol):
    """A folder that stays open until `close`. One thread uses it."""

    def sync(self) -> None:
        """Do what `Disk.sync_dir` does. Never raises NotOpened."""

    def close(self) -> None: ...


class FileSystem(Protocol):
    """A file system whose failed writes are noticed until `close`. Any thread may use it; no method raises."""

    def holds(self, path: str) -> bool:
        """Tell whether a file or folder exists on this file system."""

    def sync(self, dirty_bytes_max: int) -> bool:
        """Write all files and names, unless the machine has more unsynced bytes. False: sync each file instead.

        After True, all that was written since this handle was opened is durable once a `File.sync` here succeeds.
        That empties the disk's cache, and fails on a file system that was shut down.
        """

    def close(self) -> None: ...


class RemovedFile(Protocol):
    """A file without a name that still has its blocks. Any thread may use it."""

    size: int

    def shrink(self) -> None:
        """Free a few megabytes, and wait for the disk. OSError."""

    def close(self) -> None:
        """Free the rest."""


class Disk(Protocol):
    """A file system. Paths are absolute. `File.sync` makes data durable, `sync_dir` the names in a folder."""

    def open(self, path: str, *, create: bool = False) -> File: ...

    def exists(self, path: str) -> bool: ...

    def list(self, folder: str) -> list[str]:
        """Return the names in `folder`, sorted."""

    def size(self, path: str) -> int: ...

    def read(self, path: str) -> bytes:
        """Return the content of a small file."""

    def read_uncached(self, path: str, at: int, size: int) -> bytes:
        """Read from the device itself, where the file system can, and leave the page cache alone. Short at the end."""

    def load(self, path: str, at: int, size: int) -> None:
        """Read these bytes into the page cache, and none ahead. An error is left to the read that follows."""

    def drop_cached(self, path: str) -> None:
        """Have the page cache forget what it counts as written of a file, where the system has a call for it."""

    def changed_ns(self, path: str) -> int:
        """Return the time of the last change of a file or folder, which no copy can keep (ctime)."""

    def modified_ms(self, path: str) -> int:
        """Return the time of the last write to a file, which a change of its name or owner leaves as it is (mtime)."""

    def mkdir(self, folder: str) -> None:
        """Create a folder in one that exists. FileExistsError if it is there."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, in place of a file that has the new name."""

    def remove(self, path: str) -> None:
        """Remove a file, or an empty folder."""

    def remove_and_hold(self, path: str) -> RemovedFile | None:
        """Remove a large file that nothing else uses, and keep its blocks. None: call `remove` if the name is left."""

    def sync_dir(self, folder: str) -> None:
        """Put the names in a folder on the disk. NotOpened or FileNotFoundError before the fsync; else FolderSyncFailed."""

    def hold(self, folder: str, file: File | None = None) -> HeldFolder:
        """Open a folder, and keep `file` open as long. A change of several steps then lacks no descriptor half-way."""

    def sync_path(self, path: str) -> None:
        """Sync a file or folder that another process has written. Needs only the right to read it."""

    def sync_file_system(self, folder: str, dirty_bytes_max: int) -> bool:
        """Sync the folder's whole file system, unless the machine has more unsynced bytes. Return whether that was done."""

    def file_system(self, folder: str) -> FileSystem:
        """Open the file system of a folder, before the writes that it is to sync."""

    def async_writer(self, net: Net, paths: Sequence[str]) -> AsyncWriter:
        """Open a writer whose results arrive on the loop of `net`. See `OpenAsyncWriter`."""

    def write_back(self, path: str) -> None:
        """Hand a file's dirty pages to the disk, where the system has a call for it. Makes nothing durable; may block."""

    def free_bytes(self, folder: str) -> int: ...

    def unused_bytes(self, folder: str) -> int:
        """Return the free bytes with those that are reserved for root. They rise also while `free_bytes` stays at 0."""

    def total_bytes(self, folder: str) -> int: ...

    def volume_id(self, folder: str) -> str:
        """Return a name that only folders on the same volume have, also in other containers; "" if there is none."""

    def inodes(self, folder: str) -> tuple[int, int]:
        """Return the free inodes of the folder's file system, and all. Both are 0 where it has no limit, as btrfs."""

    def drop_idle_maps(self) -> Callable[[], None] | None:
        """Drop the memory maps and write buffers that were not used since the last call: they count as memory.

        Return the work that unmaps them, for a thread; None if there are none.
        """

    def lock(self, path: str) -> Lock:
        """Hold `path` exclusively until released or the process ends.

        BlockingIOError if it is held already; its text (`strerror`) names the holder.
        """


class Lock(Protocol):
    """A held lock file."""

    @property
    def held(self) -> bool:
        """Whether the lock file still exists. If it was removed, another process can create and lock a new one."""

    def release(self) -> None: ...


class SocketBuffers(NamedTuple):
    """Sizes of the system's buffers for each connection; -1: the system adapts them to the traffic."""

    send: int = -1
    receive: int = -1


SYSTEMS_CHOICE = SocketBuffers()

OnConnected = Callable[[Any, OSError | None], None]


class Net(Protocol):
    """Non-blocking sockets on the event loop. `read` and `write` are called whenever the socket is ready for them.

    While both are None, `ended` is called once if the peer has closed or broken the connection, where the system tells.
    """

    def watch(
        self,
        sock: Any,
        read: Callable[[], None] | None,
        write: Callable[[], None] | None = None,
        ended: Callable[[], None] | None = None,
    ) -> None: ...

    def forget(self, sock: Any) -> None: ...

    def accept(self, listening: Any, on_socket: Callable[[Any, Any], None]) -> None:
        """Call `on_socket(sock, (ip, port))` for each connection to a listening socket. An IP address has one spelling."""

    def listen(
        self, host: str, port: int, buffers: SocketBuffers = SYSTEMS_CHOICE, *, later: bool = False
    ) -> list[Any]:
        """Return the listening sockets for a host, all on one port, or raise OSError. Port 0: any free port.

        `later`: they are only bound, and refuse connections until their own `listen` is called.
        """

    def connect(self, ip: str, port: int, done: OnConnected) -> Timer:
        """Connect to an IP address. Later, on the loop, `done(sock, None)` or `done(None, error)` is called.

        The socket does not block and is not watched. ConnectionRefusedError means that nothing listens there. An
        address that does not answer takes minutes to fail: `cancel` gives the attempt up, and `done` is not called.
        """

    def resolve(self, host: str) -> list[str]:
        """Return the IP addresses of a name or an address, or raise OSError. Blocks: run it through `Threads`."""


class Random(Protocol):
    """A random generator: `random.Random` or `random.SystemRandom`."""

    def randrange(self, start: int, stop: int) -> int: ...

    def getrandbits(self, bits: int) -> int: ...

    def random(self) -> float: ...

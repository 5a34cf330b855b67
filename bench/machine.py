"""The machine: what a process costs, what the disk can do, what all this runs on. Linux only (/proc)."""

from __future__ import annotations

import contextlib
import math
import mmap
import os
import platform
import re
import resource
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")
MB = 1_000_000
# Socket states, as /proc/net/tcp writes them.
TCP_ESTABLISHED, TCP_LISTEN = "01", "0A"

# Left alone when memory is touched: the system and the other processes need some.
SPARE_BYTES = 2_000 * MB
BARE_SYNCS_PER_SECOND = 25
REMOVING_THREADS = 16
# A disk has recovered if no fdatasync takes STALL_S during CALM_S.
STALL_S, CALM_S, CALM_ATTEMPTS = 0.04, 3.0, 15


def cpu_s(pid: int, *, first_thread: bool = False) -> float:
    """CPU seconds that a process has used: in all its threads, or in the first one, which has kbroker's loop."""
    folder = f"/proc/{pid}/task/{pid}" if first_thread else f"/proc/{pid}"
    fields = Path(folder, "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def exact_cpu_s(pid: int) -> float:
    """Return a process's CPU seconds by its own clock. `cpu_s` counts ticks, of which an idle broker uses too few."""
    return time.clock_gettime(~pid << 3 | 2)  # the id that Linux's clock_getcpuclockid returns


def work_meter(pid: int) -> Callable[[], float]:
    """Return a function that gives a process's CPU seconds from now on, with its children and without a JVM's compilers."""
    compilers, children, own = _compilers_cpu_s(pid), _children_cpu_s(pid), exact_cpu_s(pid)

    def seconds() -> float:
        used = exact_cpu_s(pid) - own + _children_cpu_s(pid) - children
        return used - sum(now - compilers.get(thread, 0.0) for thread, now in _compilers_cpu_s(pid).items())

    return seconds


def _children_cpu_s(pid: int) -> float:
    """Return the CPU seconds of a process's running and ended children."""
    while True:
        ended, running = _stat(pid)[13:15], 0
        for folder in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # the process has ended
                if int((fields := _stat(int(folder.name)))[1]) == pid:
                    running += int(fields[11]) + int(fields[12])
        if ended == _stat(pid)[13:15]:  # otherwise a child has ended meanwhile, and may have been missed
            return (running + sum(map(int, ended))) / TICKS


def _stat(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat that follow the name."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def _compilers_cpu_s(pid: int) -> dict[str, float]:
    """Return the CPU seconds of each of a JVM's compiler threads, by its id."""
    found = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):  # the thread has ended
            if " CompilerThre" in (thread / "comm").read_text():
                found[thread.name] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return found


def write_calls(pid: int) -> int:
    """Return a process's calls of `write`, its variants and `sendfile`. `send` is none of them, but TLS uses `write`."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["syscw"])


def busy_s() -> float:
    """CPU seconds that the whole machine has worked, or was kept from working by its host."""
    user, nice, system, _, _, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + irq + softirq + steal) / TICKS


def disk_writes(folder: Path) -> int | None:
    """Return the writes that the block device of `folder` has completed, or None if it is on no such device."""
    return _disk_counter(folder, 4)


def disk_written_bytes(folder: Path) -> int:
    """Return the bytes of those writes, or 0."""
    return 512 * (_disk_counter(folder, 6) or 0)


def until_freed(folder: Path) -> None:
    """Wait until the file system has synced, and gains no more space. The caller limits the time."""
    before = -math.inf
    while (free := shutil.disk_usage(folder).free) > before + MB:
        before = free
        time.sleep(0.3)
        os.sync()


def _disk_counter(folder: Path, field: int) -> int | None:
    device = folder.stat().st_dev
    try:
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    except FileNotFoundError:
        return None
    return int(counters.split()[field])


def remove(folder: Path) -> None:
    """Remove a folder, if it is there, by many threads: a file system that discards waits for the disk for each file."""
    remove_tree = partial(shutil.rmtree, ignore_errors=True)
    with ThreadPoolExecutor(REMOVING_THREADS) as threads:
        threads.map(remove_tree, [path for path, folders, _ in os.walk(folder) if not folders])
    remove_tree(folder)


def file_system(folder: Path) -> str:
    """Return the type of the file system that holds `folder`."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    types = {place: kind for _, place, kind, *_ in mounts if folder.resolve().is_relative_to(place)}
    return types[max(types, key=len)]


class Others:
    """What everything but us and some processes did with the machine since this was made."""

    __slots__ = ("_begin", "_pids")

    def __init__(self, *pids: int) -> None:
        self._pids = pids
        self._begin = self._now()

    def _now(self) -> tuple[float, float]:
        return time.perf_counter(), busy_s() - sum(map(cpu_s, self._pids)) - time.process_time()

    def share(self) -> float:
        """Of all cores, 0 to 1. The kernel's own threads, which write pages back, are among the others."""
        wall, others = (now - then for now, then in zip(self._now(), self._begin, strict=True))
        return others / wall / (os.cpu_count() or 1)


@dataclass(frozen=True, slots=True)
class Memory:
    """Bytes a process holds: resident, and with shared pages counted by share."""

    rss: int
    pss: int


def memory(pid: int) -> Memory:
    sizes = {}
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]:
        name, _, rest = line.partition(":")
        sizes[name] = int(rest.split()[0]) * 1024
    return Memory(sizes["Rss"], sizes["Pss"])


@contextlib.contextmanager
def watching_load(pids: Sequence[int], report: Callable[[float], None]) -> Iterator[None]:
    """Report the CPU load during the block, in percent.

    The load is the machine's share of all cores, or the busiest process's share of one core if that is higher.
    """

    def used_s() -> list[float]:
        return [busy_s() / (os.cpu_count() or 1), *map(cpu_s, pids)]

    began, before = time.perf_counter(), used_s()
    yield
    busiest_s = max(now - then for now, then in zip(used_s(), before, strict=True))
    report(100 * busiest_s / (time.perf_counter() - began))


@dataclass(frozen=True, slots=True)
class TcpPorts:
    """The ports on which a process listens, and the remote ports of its established connections."""

    listening: set[int]
    remote: set[int]


def tcp_ports(pid: int) -> TcpPorts:
    files = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # the process has just closed it
            files.add(os.readlink(descriptor))
    ports = TcpPorts(set(), set())
    for table in Path(f"/proc/{pid}/net").glob("tcp*"):  # Java uses IPv6 sockets even for IPv4 addresses
        for line in table.read_text().splitlines()[1:]:
            _, local, remote, state, *_, inode = line.split()[:10]
            if f"socket:[{inode}]" not in files:
                continue
            if state == TCP_LISTEN:
                ports.listening.add(int(local.rpartition(":")[2], 16))
            elif state == TCP_ESTABLISHED:
                ports.remote.add(int(remote.rpartition(":")[2], 16))
    return ports


def peak_memory(pid: int) -> int:
    """The most resident bytes that a process has had."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def free_memory() -> int:
    """Bytes that could be allocated now, as the system and the control group see it."""
    free = 0
    for line in Path("/proc/meminfo").read_text().splitlines():
        if line.startswith("MemAvailable:"):
            free = int(line.split()[1]) * 1024
    with contextlib.suppress(OSError, ValueError):  # no limit, or no control groups
        limit = int(Path("/sys/fs/cgroup/memory.max").read_text())
        free = min(free, limit - int(Path("/sys/fs/cgroup/memory.current").read_text()))
    return free


TOUCH = """
import mmap, sys
size, piece = int(sys.argv[1]), 64 << 20
block = b"\\1" * piece
with mmap.mmap(-1, size) as area:
    for at in range(0, size - piece, piece):
        area[at : at + piece] = block
"""


def touch_memory() -> int:
    """Allocate and write nearly all free memory once, then release it; returns how many bytes.

    A virtual machine gets its memory from the host at first touch: a broker that writes to a page cache never used
    before pays several times as much for each byte, and the one measured first would pay for both.
    """
    size = free_memory() - SPARE_BYTES
    if size < 256 * MB:
        return 0
    # In a process of its own, which gives everything back, and which the system may kill where it promised too much.
    done = subprocess.run([sys.executable, "-c", TOUCH, str(size)], timeout=300)
    return size if done.returncode == 0 else 0


@contextlib.contextmanager
def touched_memory(size: int) -> Iterator[None]:
    """Keep `size` bytes free that the host of a virtual machine has already handed over.

    Some hosts take free blocks of 2 MiB back within seconds. One page of each MiB stays in use, so that none is free.
    """
    size += cpu_free_list_bytes()
    with mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE) as area:
        for at in range(mmap.PAGESIZE, size, 1 << 20):
            area.madvise(mmap.MADV_DONTNEED, at, (1 << 20) - mmap.PAGESIZE)
        yield


def cpu_free_list_bytes(zone_info: Path = Path("/proc/zoneinfo")) -> int:
    """Return the freed memory that Linux may keep for one CPU, as single pages. Large writes get none of it."""
    pages = re.findall(r"high_max: +(\d+)", zone_info.read_text()) if zone_info.exists() else []
    return min(max(map(int, pages), default=0) * mmap.PAGESIZE, free_memory() // 4)


def allow_many_files(count: int) -> None:
    """Raise our own limit of open files, which the brokers inherit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(count, 20_000)), hard))
    if hard < count:
        raise RuntimeError(f"the hard limit of open files is {hard}, {count} are needed: see ulimit -Hn")


def synced_delays(
    folder: Path,
    payload: bytes,
    *,
    per_second: int,
    seconds: float = math.inf,
    over: threading.Event | None = None,
) -> list[float]:
    """Append records at an even pace and fdatasync them. Return the seconds until each was on the disk.

    Records that become due during a sync wait for it and share the next one, as they do in a broker.
    """
    delays: list[float] = []
    with _open_files(folder, 1) as (handle,):
        due = began = time.perf_counter()
        while due < began + seconds and not (delays and over is not None and over.is_set()):
            if (early := due - time.perf_counter()) > 0:
                time.sleep(early)
                due = time.perf_counter()  # a late timer does not count
            count = 1 + int((time.perf_counter() - due) * per_second)
            os.write(handle, payload * count)
            os.fdatasync(handle)
            longest = time.perf_counter() - due
            delays += [longest - number / per_second for number in range(count)]
            due += count / per_second
    return delays


def until_syncs_are_fast(folder: Path) -> bool:
    """Wait until the disk no longer stalls. Return False if it still stalls after CALM_ATTEMPTS probes.

    After gigabytes of memory are freed, some virtual machines stall their disk for over 100 ms about every 2.6 seconds,
    for up to half a minute. Touching all memory, stopping Kafka and deleting data all have this effect.
    """
    probe = partial(synced_delays, folder, bytes(1024), per_second=BARE_SYNCS_PER_SECOND, seconds=CALM_S)
    return any(max(probe()) < STALL_S for _ in range(CALM_ATTEMPTS))


@contextlib.contextmanager
def bare_syncs(folder: Path) -> Iterator[list[float]]:
    """Run `synced_delays` in a thread during the block, so seldom that it adds little load. Its delays fill the list."""
    delays: list[float] = []
    over = threading.Event()

    def measure() -> None:
        delays.extend(synced_delays(folder, bytes(1024), per_second=BARE_SYNCS_PER_SECOND, over=over))

    thread = threading.Thread(target=measure)
    thread.start()
    try:
        yield delays
    finally:
        over.set()
        thread.join()


def grouped_appends(
    folder: Path, payload: bytes, *, seconds: float, files: int = 6, threads: int = 4, group: int = 16
) -> float:
    """Appends a second when `group` of them are written, all files synced by four threads, and again."""
    done, over = 0, False
    with _open_files(folder, files) as handles:
        until = time.perf_counter() + seconds

        def append() -> None:
            nonlocal done, over
            over = time.perf_counter() >= until
            if not over:
                for i in range(group):
                    os.write(handles[i % files], payload)
                done += group

        begin = threading.Barrier(threads, action=append)

        def work(thread: int) -> None:
            while begin.wait(60) >= 0 and not over:
                for i in range(thread, files, threads):
                    os.fdatasync(handles[i])

        _run_threads(work, threads)
    return done / seconds


_COPY = """
import os, sys
file = int(sys.argv[1])
while payload := os.read(0, 65536):
    os.write(file, payload)
    os.fdatasync(file)
    os.write(0, b"1")
"""


def replicated_appends(folder: Path, payload: bytes, *, seconds: float) -> float:
    """Return the appends per second when three processes append and fdatasync each one at the same time."""
    with _open_files(folder, 3) as (own, *others), contextlib.ExitStack() as stack:
        links = []
        for handle in others:
            ours, theirs = socket.socketpair()
            with theirs:
                command = [sys.executable, "-c", _COPY, str(handle)]
                stack.enter_context(subprocess.Popen(command, stdin=theirs, pass_fds=[handle]))
            ours.settimeout(60)
            links.append(stack.enter_context(ours))

        def append() -> None:
            for link in links:
                link.sendall(payload)
            os.write(own, payload)
            os.fdatasync(own)
            if not all(link.recv(1) for link in links):
                raise RuntimeError("a process of the bare loop failed; its output is above")

        append()  # waits for the start of the processes
        done, began = 0, time.perf_counter()
        while (took := time.perf_counter() - began) < seconds:
            append()
            done += 1
    return done / took


@contextlib.contextmanager
def _open_files(folder: Path, count: int):  # type: ignore[no-untyped-def]
    paths = [folder / f"append.{i}" for i in range(count)]
    flags = os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_APPEND
    handles = [os.open(path, flags, 0o600) for path in paths]
    try:
        yield handles
    finally:
        for handle, path in zip(handles, paths, strict=True):
            os.close(handle)
            path.unlink()


def _run_threads(work, count: int) -> None:  # type: ignore[no-untyped-def]
    running = [threading.Thread(target=work, args=(i,)) for i in range(count)]
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()


def facts() -> dict[str, str]:
    """What a reader of the figures needs to know about where they come from."""
    return {
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "cpu": f"{os.cpu_count()} x {_cpu_model()}",
        "memory": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f} GiB",
        "system": f"{_distribution()}, Linux {platform.release()}",
        "java": _java(),
        "load": " ".join(f"{x:.2f}" for x in os.getloadavg()) + " (1, 5, 15 min, before)",
    }


PYTHON_FACTS = """
import platform, sys
print(platform.python_implementation(), platform.python_version(), getattr(sys, "_base_executable", sys.executable))
"""


def python_facts(python: str) -> str:
    """Which Python. One that was built without profile-guided optimisation is a quarter slower than the system's."""
    done = subprocess.run([python, "-c", PYTHON_FACTS], capture_output=True, text=True, timeout=30)
    if done.returncode != 0:
        raise RuntimeError(f"{python} does not run: {done.stderr}")
    return done.stdout.strip()


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _distribution() -> str:
    with contextlib.suppress(OSError):
        return platform.freedesktop_os_release()["PRETTY_NAME"]
    return platform.system()


def _java() -> str:
    try:
        done = subprocess.run(["java", "-version"], capture_output=True, text=True, timeout=30)
    except OSError:
        return "none"
    return done.stderr.splitlines()[0] if done.stderr else "unknown"

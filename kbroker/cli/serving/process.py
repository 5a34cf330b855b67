"""The process setup of `kbroker start`: descriptor and memory limits, garbage collection, signals and the event loop.

The process is dedicated to one `Node`. An embedded broker does not use this module, because it does not own its
process.
"""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from random import SystemRandom

from kbroker.config import Settings
from kbroker.errors import GaveWay
from kbroker.model import Endpoint, host_port
from kbroker.net.buffers import own_limit
from kbroker.net.loop import LoopClock, new_loop
from kbroker.net.threads import LoopThreads
from kbroker.node import shutdown
from kbroker.node.node import Node
from kbroker.observe import logs, stderr
from kbroker.seams import Disk
from kbroker.server.connections import sockets_of
from kbroker.storage.files.disk import RealDisk, open_files_of
from kbroker.storage.files.ownership import kept_by_root
from kbroker.storage.files.stop_lock import StopLock
from kbroker.storage.identity import META_FILE, STOP_LOCK_FILE
from kbroker.turn import Turn

logger = logs.get_logger("node")

# The signals that start a clean shutdown, as in Apache Kafka.
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
# The delay before retrying the stop lock, which a broker holds while it shuts down. The lock can be busy, because a new
# broker process takes it for an instant to check whether this process is stopping.
STOP_LOCK_RETRY_SECONDS = 0.005
# The target for the soft descriptor limit, to cover connections and open files. The default soft limit is often only
# 1,024, even where the hard limit is 20,000 or more.
DESCRIPTORS_WANTED = 65_536
# The arguments of `gc.set_threshold`. With Python's default of 700 new objects, the collector scans the objects of
# batches in flight many times. A collection of 30,000 young objects takes a few milliseconds.
COLLECTION_THRESHOLDS = (10_000, 2, 10)
# The value of CLOCK_BOOTTIME on Linux. A Python that was built with an old C library does not define the constant.
_CLOCK_BOOTTIME = 7


def run(settings: Settings, on_ready: Callable[[str], None]) -> None:
    """Run a broker in this thread until SIGTERM, SIGINT or SIGHUP.

    `on_ready` is called with a description of the listeners and the data directory. Raises DiskFailed if the disk fails
    while the broker runs or shuts down.
    """
    _hide_files(settings)
    raise_descriptor_limit()
    descriptors = descriptor_limit()
    open_files = open_files_of(descriptors)
    turn = Turn()
    loop, net = new_loop(turn)
    signalled_again = asyncio.Event()
    stop_lock = StopLock(f"{settings.log_dir}/{STOP_LOCK_FILE}")

    def take_stop_lock() -> None:
        try:
            stop_lock.take()
        except BlockingIOError:
            loop.call_later(STOP_LOCK_RETRY_SECONDS, take_stop_lock)
        except OSError as error:
            logger.warning("a new broker process will not wait for this one to exit", why=error.strerror)

    async def serve() -> None:
        signalled, stopping = asyncio.Event(), asyncio.Event()

        def stop() -> None:
            if signalled.is_set():
                signalled_again.set()
            signalled.set()
            stopping.set()

        for number in STOP_SIGNALS:
            loop.add_signal_handler(number, stop)
        while not signalled.is_set():
            stopping.clear()
            threads = LoopThreads(net)
            try:
                return await serve_once(threads, stopping)
            # The node had bootstrapped a new, empty cluster, and has abandoned it because an existing cluster knows this
            # broker's id. Start a new node, which joins the existing cluster.
            except GaveWay:
                threads.stop()
        return None

    async def serve_once(threads: LoopThreads, stopping: asyncio.Event) -> None:
        ownership = kept_by_root(f"{settings.log_dir}/{META_FILE}")
        disk = RealDisk(open_files_max=open_files, ownership=ownership)
        node = Node(
            settings,
            net=net,
            turn=turn,
            clock=LoopClock(loop),
            threads=threads,
            disk=disk,
            random=SystemRandom(),
            request_bytes_max=own_limit(memory_bytes(disk)),
            sockets_max=sockets_of(descriptors, open_files),
            compact_in_process=True,
            on_failure=stopping.set,
        )

        async def until_stopping() -> None:
            """Wait for shutdown to begin. Then take the stop lock, so that a new process waits for this one to exit."""
            await stopping.wait()
            # GaveWay only restarts the node inside this process. The process does not exit, so do not take the stop lock.
            if node.directory.taken and not isinstance(node.failure, GaveWay):
                stop_lock.prepare(ownership)
                take_stop_lock()

        if settings.ignored:
            logger.info("options without effect here", options=",".join(settings.ignored))
        if not await _start(node, until_stopping):
            if node.failure is not None:
                raise node.failure
            logger.info("stopped before it served", pid=os.getpid())
            # Do not wait for the threads that fsync the recovered logs. They end with the process.
            return
        stop_lock.prepare(ownership)
        gc.freeze()  # objects from startup are long-lived, so exclude them from collection
        gc.set_threshold(*COLLECTION_THRESHOLDS)
        gc.enable()
        on_ready(f"{_described(node.endpoints)}, data in {settings.log_dir}")
        await until_stopping()
        with _ending_within(shutdown.timeout_seconds(settings)):
            await node.stop(is_hurried=signalled_again.is_set)
            if node.failure is not None:
                # Do not wait for the threads, which may be blocked on the failed disk.
                raise node.failure
            threads.stop()
        logger.info("stopped", pid=os.getpid())

    with stderr.buffered(_report_dropped), asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(serve())


@contextmanager
def _ending_within(seconds: float) -> Iterator[None]:
    """Exit at once with status 1 if the block takes longer than `seconds`.

    The timeout uses SIGALRM, because the final fsync calls block the event loop.
    """

    def end(number: int, frame: object) -> None:
        logger.error(
            "stop not finished in time: the next start checks the logs",
            seconds=seconds,
            cure="check this disk, or raise kbroker.stop.timeout.ms and the grace period",
        )
        stderr.drain()
        os._exit(1)

    signal.signal(signal.SIGALRM, end)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _report_dropped(count: int) -> None:
    logger.error(
        "log lines were dropped", lines=count, cure="check the program that reads this broker's stderr"
    )


def check(settings: Settings) -> None:
    """Raise StartError if the settings would make `run` fail, without starting a broker."""
    from kbroker.node.option_checks import check_options

    loop, net = new_loop(Turn())
    threads = LoopThreads(net)
    try:
        check_options(
            settings, clock=LoopClock(loop), disk=RealDisk(), threads=threads, random=SystemRandom()
        )
    finally:
        threads.stop()
        loop.close()


async def _start(node: Node, until_stopping: Callable[[], Awaitable[None]]) -> bool:
    """Start the node. Return False if shutdown began first, in which case the node has released its resources."""
    start, asked = asyncio.ensure_future(node.start()), asyncio.ensure_future(until_stopping())
    await asyncio.wait({start, asked}, return_when=asyncio.FIRST_COMPLETED)
    asked.cancel()
    start.cancel()  # no effect if startup has already finished
    try:
        await start
    except asyncio.CancelledError:
        return False
    return True


def _described(endpoints: Iterable[Endpoint]) -> str:
    return ", ".join(
        host_port(at.host or "0.0.0.0", at.port) + ("" if at.listener == "PLAINTEXT" else f" ({at.listener})")
        for at in endpoints
    )


# -- Permissions and resources of the process


def _hide_files(settings: Settings) -> None:
    """Hide new and existing records and SCRAM keys from other local users if the broker uses TLS, SASL or ACLs.

    Do the same for a restore, because the backed-up cluster may have been secured even if this one is not.
    """
    is_secured = settings.authorizer_class_name or any(at.has_tls or at.has_sasl for at in settings.listeners)
    if is_secured or settings.kbroker_restore_url:
        from kbroker.cli.serving.permissions import hide_existing_data

        os.umask(os.umask(0o077) | 0o007)
        hide_existing_data(settings.log_dir)


def raise_descriptor_limit() -> None:
    """Raise the soft descriptor limit to `DESCRIPTORS_WANTED`, or to the hard limit if that is lower."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_WANTED if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_WANTED)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (ValueError, OSError):
        return  # keep the soft limit, since macOS rejects values above kern.maxfilesperproc


def descriptor_limit() -> int:
    """Return the number of file descriptors that this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def memory_bytes(disk: Disk) -> int:
    """Return the memory available to this process: the machine's memory, or the lowest limit of its cgroups."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for path in _memory_limit_files(disk):
        with suppress(OSError, ValueError):  # the file does not exist, or contains "max"
            limits.append(int(disk.read(path)))
    return min(limits)


def _memory_limit_files(disk: Disk) -> Iterator[str]:
    """Yield the limit files of the process's cgroup and its ancestors, for cgroup v2 and v1.

    A container's limit is in the root cgroup that it sees. A systemd service's is in its own cgroup, or in its slice.
    """
    try:
        lines = os.fsdecode(disk.read("/proc/self/cgroup")).splitlines()
    except OSError:  # not Linux
        lines = []
    own = dict(line.split(":", 2)[1:] for line in lines)
    for controller, name in (("", "memory.max"), ("memory", "memory.limit_in_bytes")):
        parts = own.get(controller, "").strip("/").split("/")
        for depth in range(len(parts) + 1):
            yield os.path.join("/sys/fs/cgroup", controller, *parts[:depth], name)


def process_age() -> float:
    """Return the seconds since this process started, including interpreter startup, with a resolution of 10 ms."""
    if sys.platform == "linux":
        with open("/proc/self/stat", encoding="utf-8") as file:
            # Skip the process name in parentheses, which may contain spaces. The 20th field after the name is the start
            # time in clock ticks since boot.
            began_ticks = int(file.read().rpartition(")")[2].split()[19])
        return time.clock_gettime(_CLOCK_BOOTTIME) - began_ticks / os.sysconf("SC_CLK_TCK")
    return time.process_time()  # CPU time is a fair estimate, because startup rarely waits

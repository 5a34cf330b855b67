"""`SimBroker`: one machine with its disk, the real `Node` that runs on it, and what can happen to both."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from fnmatch import fnmatchcase
from functools import partial
from random import Random

from kbroker.bucket.restore import recovered
from kbroker.cluster.raft import recovery
from kbroker.cluster.raft.log import RaftLog
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.errors import GaveWay, StartError
from kbroker.node.node import Node
from kbroker.protocol.records import decode_records, split_batches
from kbroker.storage.segments.segment import Segment
from kbroker.turn import Turn
from tests.sim.world.bucket import SimStore
from tests.sim.world.disk import SimDisk
from tests.sim.world.log import SimLog
from tests.sim.world.network import Network, SimNet
from tests.sim.world.scheduler import Process, SimClock
from tests.sim.world.threads import DiskQueue, SimThreads
from tests.support.memory_bucket import MemoryBucket
from tests.support.memory_disk import Crashed

PORT = 9092
DATA_DIR = "/data"
# Events that follow each other within this time may share a turn.
TURN_SECONDS_MAX = 0.0001
DISK_SECONDS = 0.001


def ip_of(machine: int) -> str:
    block, last = divmod(100 + machine, 256)
    return f"127.0.{1 + 2 * block}.{last}"  # the clients have 127.0.2.1


def host_of(machine: int) -> str:
    return f"broker-{machine}.test"


class SimBroker:
    """A machine that runs one broker. No method lets time pass. Each `start` makes a new process and a new `Node`."""

    # Of the latest process:
    node: Node
    process: Process
    net: SimNet
    threads: SimThreads

    def __init__(
        self, id: int, options: dict[str, str], network: Network, log: SimLog, store: SimStore
    ) -> None:
        self.id = id
        self.name = f"broker {id}"
        self.ip = ip_of(id)
        self.port = PORT
        own = {"node.id": str(id), "log.dirs": DATA_DIR, "listeners": f"PLAINTEXT://{self.ip}:{PORT}"}
        self.options = own | options  # read at each start
        self.running = False  # the process exists; it may be starting, paused or stopping
        self.serving = False  # `Node.start` has returned, and no stop has begun
        self.error: Exception | None = None  # why the latest process ended by itself
        self.disk_seconds = DISK_SECONDS  # the longest time that work in a thread takes
        self.wall_skew_ms = 0
        self.wall_jump_ms = 0  # a further skew, which ends with the process
        self.clock_rate = 1.0  # of the monotonic clock; read at each start
        self.observers: list[Callable[[SimBroker], None]] = []  # called after each event of the process
        self.lost_disks: list[SimDisk] = []  # as they were before each loss or damage
        self.damaged: list[str] = []  # files that the checks must not trust until their repair has ended
        self.on_failure: Callable[[SimBroker], None] | None = None  # the process has ended by itself
        self._asked_to_stop = self._asked_again = False
        self._network = network
        self._scheduler = network.scheduler
        self._random = network.scheduler.random
        self._log = log
        self._store = store
        self._stopping = asyncio.Event()
        self.disk = self._empty_disk()
        self.disk_queue = DiskQueue(lambda: self._scheduler.now, lambda: self.disk.synced_bytes)

    def __repr__(self) -> str:
        return self.name

    @property
    def node_id(self) -> int:
        """The broker's id: that of its machine, unless its options name another."""
        return int(self.options.get("node.id", 0))

    @property
    def syncs_records(self) -> bool:
        return self.options.get("kbroker.fsync.before.ack") != "false"

    @property
    def state(self) -> ClusterState:
        """The cluster's state as this broker has applied it."""
        return self.node.cluster.state

    @property
    def applied_index(self) -> int:
        """The last command in `state`. Conditions read it after each event, for which Raft's status costs too much."""
        log = self.node.cluster
        return log.applied_index if isinstance(log, RaftLog) else log.status.index

    @property
    def opened(self) -> bool:
        """Whether the broker runs and has built its parts, so that `state` and `node.partitions` exist."""
        return self.running and self.node._opened is not None

    @property
    def voters(self) -> tuple[int, ...]:
        """The latest voters that the latest process knew."""
        if not hasattr(self.node, "membership"):
            return ()
        return self.node.membership.links.voters.ids if hasattr(self.node.membership, "links") else (self.id,)

    @property
    def paused(self) -> bool:
        return self.running and self.process.paused

    def lines(self, part: str = "") -> list[str]:
        """Return the lines with `part` in them that this broker has logged, in all its processes."""
        own = (line for line in self._log.lines if line.speaker == self.name and line.component != "SIM")
        return [line.text for line in own if part in line.text]

    # -- the process

    def start(self) -> None:
        assert not self.running, f"{self} runs already"
        self._note("start")
        self._network.power_on(self.ip)
        self.process = Process(self._scheduler, self.name)
        self.process.after_event = self._tell_observers
        self.net = SimNet(self._network, self.process, self.ip)
        self.threads = SimThreads(
            self.process, lambda: self._random.random() * self.disk_seconds / 2, disk_queue=self.disk_queue
        )
        self._stopping = asyncio.Event()
        self.node = self.process.inside(self._build)
        self.running, self.error, self._asked_to_stop = True, None, False
        self.process.create_task(self._serve()).add_done_callback(self._exited)

    def stop(self) -> None:
        """Send SIGTERM. `running` is False when the broker has stopped."""
        self._note("SIGTERM")
        self._asked_again, self._asked_to_stop = self._asked_to_stop, True
        self._stopping.set()

    def kill(self) -> None:
        """Send SIGKILL. Writes that were not synced stay in the page cache, where a later power cut finds them."""
        self._note("kill")
        self._end(silently=False)

    def power_cut(self, keep: str = "torn") -> None:
        """Cut the power until the next `start`. Of what was not synced the disk keeps "none", "all" or "torn" parts."""
        self._note(f"power cut, keeps {keep}")
        self._end(silently=True)
        self._network.power_off(self.ip)
        self.disk.crash(keep)

    def power_cut_at(self, chosen: Callable[[str, str], bool], keep: str = "torn") -> None:
        """Cut the power just before the first change of the disk for which `chosen(operation, path)` holds."""

        def cut(operation: str, path: str) -> None:
            if chosen(operation, path):
                self._note(f"about to {operation} {path}")
                self.power_cut(keep)
                raise Crashed

        self.disk.fail = cut

    def pause(self) -> None:
        """Send SIGSTOP. The kernel still accepts connections and bytes."""
        self._note("pause")
        self.process.paused = True

    def resume(self) -> None:
        self._note("resume")
        self.process.resume()

    # -- the disk

    def fail_disk(self, code: int = errno.EIO, chosen: Callable[[str, str], bool] | None = None) -> None:
        """Fail each change of the disk, or the `chosen(operation, path)`, until `mend_disk` or the process ends."""
        self._note(f"disk fails with {errno.errorcode[code]}")
        self.disk.fail = lambda operation, path: code if chosen is None or chosen(operation, path) else None

    def limit_disk(self, bytes_per_second: float) -> None:
        """Let the syncs of threads share one queue at this rate, until `mend_disk`."""
        self._note(f"disk writes {bytes_per_second:.0f} bytes a second")
        self.disk_queue.bytes_per_second = bytes_per_second

    def mend_disk(self) -> None:
        self.disk.fail = self.disk_queue.bytes_per_second = None
        self.disk_seconds = DISK_SECONDS

    def fill_disk(self, *, stays: bool = False) -> None:
        """Leave 0 bytes free until `free_disk`. If it `stays` full, another program takes each byte that is freed."""
        self._note("disk has 0 bytes free" + ", and stays so" * stays)
        self.disk.capacity = 0 if stays else self.disk.used()

    def free_disk(self) -> None:
        self._note("disk has room again")
        self.disk.capacity = None

    def wipe(self) -> None:
        """Replace the disk by an empty one."""
        assert not self.running
        self._note("disk wiped")
        self.lost_disks.append(self.disk)
        self.disk = self._empty_disk()

    def copy_disk(self) -> SimDisk:
        """Return a copy of all files as they are at this moment."""
        backup = self._copy_of(self.disk)
        backup.crash("all")
        return backup

    def restore(self, backup: SimDisk) -> None:
        assert not self.running
        self._note("disk restored from a copy")
        self.lost_disks.append(self.disk)
        self.disk = self._copy_of(backup)

    def recover(
        self, *, is_drill: bool = False, bucket: str | None = None, force: bool = False
    ) -> recovered.Outcome:
        """Run `kbroker recover` without the store's faults. `bucket` is the broker's by default; "" names none."""
        assert not self.running
        self._note("kbroker recover")

        def open_bucket(url: object) -> MemoryBucket:
            return MemoryBucket(str(url), self._store.places.get(str(url), {}))

        folder, url = (
            f"{DATA_DIR}/cluster",
            self.options.get("kbroker.bucket.url") if bucket is None else bucket,
        )
        found, tiers = recovered.plan(
            self.disk, folder, self.node_id, open_bucket(url) if url else None, open_bucket
        )
        # The broker's own URL is no typing error, even if it has no point yet.
        force |= bucket is None and tiers.problem == f"{url} has no restore point" and not tiers.conflict
        if tiers.is_tiered and tiers.needs_force and not force:
            raise StartError(tiers.conflict or tiers.problem)
        recovery.carry_out(self.disk, folder, found, self._random, is_drill=is_drill)
        return tiers

    def move_directory(self) -> None:
        """Replace the data directory by a copy of which nothing is synced, as a move to another volume does."""
        assert not self.running
        self._note("data directory moved")
        self.lost_disks.append(self._copy_of(self.disk))
        self.disk.restore(DATA_DIR)

    # -- files, by their names in the data directory. Damage is durable, and the broker may be running.

    def files(self, pattern: str = "*") -> list[str]:
        """Return the sorted names of the files that match, such as "t-0/*.log"."""
        return [name for name in self.disk.walk(DATA_DIR) if fnmatchcase(name, pattern)]

    def read(self, name: str) -> bytes:
        return self.disk.read(f"{DATA_DIR}/{name}")

    def with_write_buffer(self, topic: str, partition: int, files: list[bytes]) -> list[bytes]:
        """Return a replica's segment files with the last one's tail, which is in the running broker's memory."""
        hosted = self.node.partitions.if_open(topic, partition) if self.opened else None
        if hosted is None or not files or not hosted.log.segments:
            return files
        return [*files[:-1], joined(files[-1], hosted.log.segments[-1])]

    def records(self, topic: str, partition: int) -> dict[int, bytes | None]:
        """Return the values in a replica's segments, by offset."""
        files = [self.read(name) for name in self.files(f"{topic}-{partition}/*.log")]
        data = b"".join(self.with_write_buffer(topic, partition, files))
        batches = split_batches(memoryview(data)) if data else []
        return {each.offset: each.value for batch in batches for each in decode_records(batch)}

    def flip_bit(self, name: str, at: int, bit: int = 0) -> None:
        """Flip a bit of the byte `at`, which counts from the end if it is negative."""
        data = bytearray(self.read(name))
        data[at] ^= 1 << bit
        self._damage(name, data, f"bit {bit} of byte {at} flipped")

    def zero(self, name: str, at: int, size: int) -> None:
        """Overwrite up to `size` bytes with zeros. The file keeps its length."""
        data = self.read(name)
        at %= len(data)
        zeros = bytes(min(size, len(data) - at))
        self._damage(name, data[:at] + zeros + data[at + size :], f"{len(zeros)} bytes zeroed from {at}")

    def shorten(self, name: str, size: int) -> None:
        self._damage(name, self.read(name)[:size], f"shortened to {size}")

    def rewrite(self, name: str, data: bytes) -> None:
        """Give a file another content, such as an older one."""
        self._damage(name, data, f"rewritten with {len(data)} bytes")

    def remove(self, name: str) -> None:
        """Remove a file or a whole folder of the data directory, durably."""
        self._note(f"{name} removed")
        self.lost_disks.append(self._copy_of(self.disk))
        folder, _, last = f"{DATA_DIR}/{name}".rpartition("/")
        del self.disk.find(folder).names[last]
        self.disk.find(folder).stable.pop(last, None)

    def _damage(self, name: str, data: bytes | bytearray, how: str) -> None:
        self._note(f"{name} ({len(self.read(name))} bytes): {how}")
        self.lost_disks.append(self._copy_of(self.disk))
        self.disk.overwrite(f"{DATA_DIR}/{name}", bytes(data))

    def _empty_disk(self) -> SimDisk:
        disk = SimDisk(seed=self._random.getrandbits(32))
        disk.mkdir(DATA_DIR)
        disk.sync_dir("/")
        return disk

    def _copy_of(self, disk: SimDisk) -> SimDisk:
        return disk.copy(seed=self._random.getrandbits(32))

    # -- what `kbroker start` does around a Node

    def _build(self) -> Node:
        self.wall_jump_ms = 0
        clock = SimClock(
            self.process, rate=self.clock_rate, wall_skew_ms=lambda: self.wall_skew_ms + self.wall_jump_ms
        )
        self.disk.wall_ms = clock.wall_ms
        self.disk.kernel = self.threads.pool("journal-sync", 1)  # with the thread's delays and gates
        turn = Turn()
        turn.attach(self._scheduler.fail, partial(self._wake, turn, self.process), monotonic=clock.monotonic)
        return Node(
            Settings.load(self.options),
            net=self.net,
            turn=turn,
            clock=clock,
            threads=self.threads,
            disk=self.disk,
            random=Random(self._random.getrandbits(64)),
            on_failure=self._stopping.set,
            open_bucket=partial(self._store.open, broker=self.name, threads=self.threads),
        )

    def _wake(self, turn: Turn, process: Process) -> None:
        self._scheduler.after(self._random.random() * TURN_SECONDS_MAX, turn.run, process)

    async def _serve(self) -> Exception | None:
        while isinstance(error := await self._serve_once(), GaveWay):
            if self._asked_to_stop:
                return None
            self._stopping.clear()
            self.node = self._build()
        return error

    async def _serve_once(self) -> Exception | None:
        node = self.node
        start, asked = asyncio.create_task(node.start()), asyncio.create_task(self._stopping.wait())
        await asyncio.wait([start, asked], return_when=asyncio.FIRST_COMPLETED)
        start.cancel()
        try:
            await start
        except asyncio.CancelledError:
            return node.failure
        except (StartError, GaveWay) as error:
            return error
        self._note("serves")
        self.serving = True
        await asked
        self.serving = False
        await node.stop(is_hurried=lambda: self._asked_to_stop and self._asked_again)
        return node.failure

    def _exited(self, task: asyncio.Task[Exception | None]) -> None:
        self.error = task.result()
        self._note(f"exit: {self.error or 'stopped'}")
        self._end(silently=False)
        if self.on_failure is not None and not self._asked_to_stop:
            self.on_failure(self)

    def _end(self, *, silently: bool) -> None:
        if not self.running:
            return
        self._tell_observers()
        self.running = self.serving = self.process.alive = False
        self.net.close(silently=silently)
        # Code of the process may still be on the stack. It keeps a disk that is no longer the machine's.
        self.disk = self._copy_of(self.disk)

    def _tell_observers(self) -> None:
        for observer in self.observers:
            observer(self)

    def _note(self, text: str) -> None:
        self._log.note(self.name, text)


def joined(data: bytes, segment: Segment) -> bytes:
    """Return a segment's file and the batches that it lacks so far. A failed write may have left a part of these."""
    file = segment._file
    if file is None or file.size <= file.on_disk.size:
        return data
    return data[: file.on_disk.size] + file.from_memory(file.on_disk.size, file.size - file.on_disk.size)

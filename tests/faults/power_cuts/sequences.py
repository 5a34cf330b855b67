"""`Sequences`: writes, an ending of the brokers, a start, acknowledged writes, a power cut, a start, the check."""

from __future__ import annotations

import random
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.faults.power_cuts.held_retirements import HeldRetirements
from tests.faults.power_cuts.load import KEYED, LARGE, MIDDLE_BYTES, TRANSACTIONS, Load
from tests.faults.power_cuts.machines import Machines

KILL = "a kill"
KILL_IN_FOLDERS = "a kill while folders are made"
STOP = "a clean stop"
CUT = "a power cut"
FSYNC_OFF = "a run with fsync off"
RESTORE = "a restore from tar"
FULL = "a kill on a full disk"
FAILED_WRITE = "a write that has failed"
PACED_STEPS = "some steps of a paced retirement"

# Histories take these in turn. A small journal is reused between the cuts, and its first writes have tails.
JOURNAL_BYTES = (0, 512 << 10, 256 << 20, 256 << 10, 512 << 10)
# Each history draws one. The short interval puts checkpoints between the cuts.
CHECKPOINT_MS = (60_000, 60_000, 300)
# Every second cut waits for tails, for so many further writes. The default journal allows them after five, or 1 MiB.
WRITES_FOR_BUFFERS_MAX = 10

# With these options a paced retirement of about 0.2 s follows each checkpoint. Only a full file is retired at full speed.
PACED = {"kbroker.journal.bytes": 16 << 20, "log.flush.offset.checkpoint.interval.ms": 500}
# So many writes are acknowledged while a retirement is held, before the cut.
WRITES_IN_RETIREMENT = 2
RETIREMENT_SECONDS_MAX = 120

# With these options and a bucket, seals, local deletions and sweeps are under way at each cut.
OFFLOADING = {
    "kbroker.bucket.interval.ms": 200,
    "kbroker.bucket.keep.ms": 0,
    "kbroker.bucket.sweep.interval.ms": 1000,
    "log.initial.task.delay.ms": 100,
    "log.retention.check.interval.ms": 200,
}
OFFLOAD_SECONDS_MAX = 90

NEW_PARTITIONS = 16
# The brokers run in steps of this length until a folder is half made. If that is missed, a further topic is tried.
STEP_SECONDS = 0.0003
STEPPING_SECONDS_MAX = 10
TOPICS_TRIED_MAX = 3


class Sequences:
    """One history: the same disks and clients through several sequences."""

    def __init__(
        self,
        stack: ExitStack,
        folder: Path,
        file_system: str,
        brokers: int,
        seed: int,
        config: dict[str, int | str] | None = None,
    ) -> None:
        self._chance = random.Random(seed)
        self.cuts: Counter[str] = Counter()  # by the ending before them
        self.with_buffers = 0  # the cuts that met unwritten tails
        self.machines = Machines(stack, folder, file_system, brokers)
        stack.callback(self._print_logs)
        self.machines.cluster.config |= {
            "kbroker.journal.bytes": JOURNAL_BYTES[seed % len(JOURNAL_BYTES)],
            "kbroker.journal.async.io": seed % 3 != 0,
            "log.flush.offset.checkpoint.interval.ms": self._chance.choice(CHECKPOINT_MS),
            **(config or {}),
        }
        self.machines.start()
        self.load = Load(stack, folder, self.machines, self._chance)
        self.load.connect()

    def play(self, ending: str) -> list[str]:
        """Play one sequence, and return the promises that it has broken."""
        self.load.write()
        ending = self._end(ending)
        self.start()
        self.load.write()
        self.with_buffers += self._pause_with_buffers(WRITES_FOR_BUFFERS_MAX if self.cuts.total() % 2 else 0)
        self.machines.cut_power()
        self.cuts[ending] += 1
        self.start()
        return self.load.violations()

    def play_while_offloading(self, ending: str) -> list[str]:
        """Play one sequence whose cut comes soon after tiered records have left a disk. Return the broken promises."""
        self.load.write()
        ending = self._end(ending)
        self.start()
        self.load.write()
        self._write_until_offloaded()
        self.machines.cut_power()
        self.cuts[ending] += 1
        self.start()
        return self.load.violations()

    def _write_until_offloaded(self) -> None:
        start_of, deadline = self.machines.local_start, time.monotonic() + OFFLOAD_SECONDS_MAX
        starts = {topic: start_of(topic) for topic in (LARGE, TRANSACTIONS)}
        while waiting := [topic for topic, start in starts.items() if start_of(topic) <= start]:
            assert time.monotonic() < deadline, f"nothing of {waiting} was offloaded"
            self.load.flush()
            time.sleep(0.1)
            self.load.send_burst()
        time.sleep(self._chance.uniform(0, self._chance.choice((0.01, 0.3))))

    def play_in_retirement(self, retirements: HeldRetirements) -> list[str]:
        """Cut the power in the middle of a paced retirement, after a whole one. Return the broken promises."""
        self.load.write()
        with retirements.wanted():
            deadline = time.monotonic() + RETIREMENT_SECONDS_MAX
            while not retirements.is_any_held:
                assert time.monotonic() < deadline, "no retirement was paced"
                self._write_to_each_partition()
            for _ in range(WRITES_IN_RETIREMENT):
                self._write_to_each_partition()
            self.machines.cluster.pause()
            assert self.machines.are_retiring(), "the held retirement has made its entries void"
            self.with_buffers += self.machines.have_unwritten_buffers()
            self.machines.cut_power()
        self.cuts[PACED_STEPS] += 1
        self.start()
        return self.load.violations()

    def _write_to_each_partition(self) -> None:
        self.load.send_to_each_partition(KEYED, MIDDLE_BYTES // 5)
        self.load.flush()
        time.sleep(self._chance.uniform(0, 0.02))

    def start(self, *, fsync: bool = True) -> None:
        self.load.disconnect()
        self.machines.start(fsync=fsync)
        self.load.connect()

    def _end(self, ending: str) -> str:
        """End all brokers. Return the ending that took place."""
        if ending == FSYNC_OFF:
            self.machines.cluster.kill()
            self.start(fsync=False)
            self.load.write()
            self._chance.choice([self.machines.stop, self.machines.cluster.kill])()
        elif ending == KILL_IN_FOLDERS:
            is_half_made = any(self._pause_in_new_folders() for _ in range(TOPICS_TRIED_MAX))
            self.machines.cluster.kill()
            return ending if is_half_made else KILL
        elif ending == FULL:
            self.machines.kill_on_full_disks(meanwhile=self.load.send_burst)
        elif ending == FAILED_WRITE:
            self.machines.fail_writes(meanwhile=self.load.send_burst)
        elif ending == RESTORE:
            self.machines.stop()
            self.machines.restore_from_tar()
        else:
            {KILL: self.machines.cluster.kill, STOP: self.machines.stop, CUT: self.machines.cut_power}[
                ending
            ]()
        return ending

    def _pause_with_buffers(self, writes_max: int) -> bool:
        """Pause the brokers, after further writes if they have no unwritten tails. Return whether they have some."""
        cluster = self.machines.cluster
        cluster.pause()
        for _ in range(writes_max):
            if self.machines.have_unwritten_buffers():
                return True
            cluster.resume()
            self.load.send_to_each_partition(KEYED, MIDDLE_BYTES)
            self.load.flush()
            self.load.send_burst()
            cluster.pause()
        return self.machines.have_unwritten_buffers()

    def _pause_in_new_folders(self) -> bool:
        """Write to a new topic, and pause the brokers while it has an empty segment. Return whether that was met."""
        cluster = self.machines.cluster
        topic = self.load.create_topic(partitions=NEW_PARTITIONS)
        self.load.send_to_each_partition(topic)
        deadline = time.monotonic() + STEPPING_SECONDS_MAX
        while time.monotonic() < deadline:
            cluster.pause()
            sizes = self.machines.segment_sizes(topic)
            if 0 in sizes:
                return True
            cluster.resume()
            if len(sizes) >= NEW_PARTITIONS * len(cluster.brokers):
                break
            time.sleep(STEP_SECONDS)
        return False

    def _print_logs(self) -> None:
        print(self.machines.cluster.config)
        for node_id, log in enumerate(self.machines.logs()):
            print(f"--- broker {node_id}\n{log[-6000:]}")

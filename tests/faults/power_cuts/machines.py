"""`Machines`: brokers that each have a loop device of their own, and lose their power together."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from kbroker.testing import Cluster, ExternalBroker
from tests.faults.power_cuts.write_buffers import has_unwritten_buffer, is_retiring
from tests.support.mounts import run
from tests.support.small_disk import SmallDisk, mounted

# The brokers run for this time on a disk that is full or has failed.
TROUBLE_SECONDS = 0.1


class Machines:
    """The brokers of `cluster` are not started. A single one is standalone, as `kbroker start` makes it."""

    def __init__(self, stack: ExitStack, folder: Path, file_system: str, brokers: int) -> None:
        self._folder = folder
        self.disks: list[SmallDisk] = []
        for node_id in range(brokers):
            (folder / f"disk-{node_id}").mkdir()
            disk = mounted(folder / f"disk-{node_id}", file_system, thin=True)  # in memory, for speed
            stack.callback(disk.unmount)
            (disk.path / "data").mkdir()
            (folder / f"broker-{node_id}").symlink_to(disk.path / "data")
            self.disks.append(disk)
        self.cluster = Cluster(
            brokers,
            {"kbroker.cluster.voters": None} if brokers == 1 else {},
            data_dir=folder,
            offsets_topic_num_partitions=2,
            transaction_state_log_num_partitions=2,
        )
        stack.callback(self.cluster.stop)
        stack.callback(self.cluster.kill)

    def start(self, *, fsync: bool = True) -> None:
        self.cluster.config["kbroker.fsync.before.ack"] = fsync
        self.cluster.start()

    def stop(self) -> None:
        """Stop all brokers cleanly."""
        self.cluster.stop(*range(len(self.disks)))

    def cut_power(self) -> None:
        """End all brokers at one moment, and lose what their file systems have not written."""
        self.cluster.pause()
        for disk in self.disks:
            disk.cut_off()
        self.cluster.kill()
        for disk in self.disks:
            disk.reboot()

    def have_unwritten_buffers(self) -> bool:
        """Tell whether a broker has batches only in its journal and in its memory."""
        return any(has_unwritten_buffer(disk.path / "data") for disk in self.disks)

    def are_retiring(self) -> bool:
        """Tell whether a broker is in the middle of retiring a journal file."""
        return any(is_retiring(disk.path / "data") for disk in self.disks)

    def kill_on_full_disks(self, meanwhile: Callable[[], None]) -> None:
        """Fill all disks below the brokers, and kill these before their tails are due. The disks have room again then."""
        self.cluster.pause()
        for disk in self.disks:
            disk.fill()
        meanwhile()
        self.cluster.resume()
        time.sleep(TROUBLE_SECONDS)
        self.cluster.kill()
        for disk in self.disks:
            disk.free()

    def fail_writes(self, meanwhile: Callable[[], None]) -> None:
        """Let every access to the disks fail while the brokers run. Then end those that have not ended, and reboot."""
        # An fsync that overlaps the shutdown of ext4 may succeed although its write is lost. So those in flight end first.
        self.cluster.pause()
        time.sleep(TROUBLE_SECONDS)
        for disk in self.disks:
            disk.cut_off()
        self.cluster.resume()
        meanwhile()
        time.sleep(TROUBLE_SECONDS)
        self.cluster.kill()
        for disk in self.disks:
            disk.reboot()

    def restore_from_tar(self) -> None:
        """Replace each stopped broker's directory by a backup of it. Nothing syncs the new files."""
        backup = self._folder / "backup.tar"
        for disk in self.disks:
            data = disk.path / "data"
            run("tar", "-cf", backup, "-C", data, ".")
            shutil.rmtree(data)
            data.mkdir()
            disk.sync()
            run("tar", "-xf", backup, "-C", data)
            backup.unlink()

    def segment_sizes(self, topic: str) -> list[int]:
        """Return the sizes of a topic's segments on all disks."""
        return [
            path.stat().st_size for disk in self.disks for path in disk.path.glob(f"data/{topic}-*/*.log")
        ]

    def local_start(self, topic: str) -> int:
        """Return the highest offset at which the segments of partition 0 begin on a disk."""
        folders = [disk.path / "data" / f"{topic}-0" for disk in self.disks]
        return max(min((int(path.stem) for path in each.glob("*.log")), default=0) for each in folders)

    def admin(self) -> ExternalBroker:
        return ExternalBroker(self.cluster.bootstrap_servers)

    def logs(self) -> list[str]:
        return [broker.log() for broker in self.cluster.brokers]

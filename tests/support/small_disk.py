"""A small file system to fill or to break: ext4, xfs or btrfs on a loop device, or a tmpfs of limited size.

All need root. Where one cannot be mounted the test is skipped and says why.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.clients import require
from tests.support.mounts import Mount, require_file_system, run
from tests.support.waiting import eventually

FS_IOC_SHUTDOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN
WITHOUT_FLUSHING = 2
# The smallest size that mkfs.xfs accepts. Images are sparse.
XFS_SIZE_MB = 300

PACKAGES = {"ext4": "e2fsprogs", "xfs": "xfsprogs", "btrfs": "btrfs-progs"}
# Without options, a small ext4 gets blocks of 1 KiB, which no real disk has.
MKFS_OPTIONS = {"ext4": ("-F", "-m", "0", "-b", "4096")}
MOUNT_OPTIONS = {"ext4": "loop,errors=remount-ro"}


class NotOurDeviceError(Exception):
    """A folder is not on the loop device of the test's own image, so nothing may be done to its file system."""


class SmallDisk:
    """Mounted at `path`; `fill` takes what is free, `free` gives it back."""

    def __init__(self, folder: Path, kind: str, size_mb: int) -> None:
        self.path = folder / "mounted"
        self.kind = kind
        self._image = folder / "image"
        self._ballast = self.path / "ballast"
        if kind == "tmpfs":
            self._mount = Mount(self.path, "-t", "tmpfs", "-o", f"size={size_mb}m", "tmpfs")
            return
        with self._image.open("wb") as file:
            file.truncate(size_mb << 20)
        run(f"mkfs.{kind}", "-q", *MKFS_OPTIONS.get(kind, ()), self._image)
        self._mount_image()

    def fill(self, leave: int = 0) -> None:
        """Leave `leave` bytes free, or as few as the file system lets."""
        block = bytes(64 << 10)
        with self._ballast.open("ab", buffering=0) as file:
            with suppress(OSError):  # most of it at once
                os.posix_fallocate(file.fileno(), file.tell(), max(0, self.free_bytes() - leave - (2 << 20)))
            while (left := self.free_bytes() - leave) > 0:
                try:
                    file.write(block[:left])
                except OSError:
                    break
            if leave == 0:
                try:
                    while file.write(b"x"):
                        pass
                except OSError:
                    return

    def free(self) -> None:
        """Give back what `fill` took."""
        self._ballast.unlink(missing_ok=True)
        self.sync()  # ext4 frees the blocks of a deleted file when its journal commits

    def free_bytes(self) -> int:
        found = os.statvfs(self.path)
        return found.f_bavail * found.f_frsize

    def percent_used(self) -> float:
        found = os.statvfs(self.path)
        return 100 - 100 * found.f_bavail / found.f_blocks

    def sync(self) -> None:
        """Make all that was written to this file system durable."""
        run("sync", "--file-system", self.path)

    def flushes(self) -> int:
        """Count the flushes of the device's cache. The kernel adds one to each FUA write, which a loop device lacks."""
        with opened_on_image(self.path, self._image) as fd:
            return int((_device_of(fd) / "stat").read_text().split()[15])

    def turn_read_only(self) -> None:
        """What ext4 does when it finds an error in itself."""
        with opened_on_image(self.path, self._image) as fd:
            trigger = Path("/sys/fs/ext4", _device_of(fd).name, "trigger_fs_error")
            trigger.write_text("a test", encoding="ascii")

    def cut_off(self) -> None:
        """Every access ends with EIO from now on, and what was not synced is lost. For ext4 and xfs."""
        shut_down(self.path, self._image)

    def reboot(self) -> None:
        """Mount it anew, as after a restart of the machine: the page cache is gone."""
        self._unmount_image()
        self._mount_image()

    def repair(self) -> None:
        """Reboot an ext4, with a check of the file system."""
        self._unmount_image()
        run("fsck.ext4", "-p", "-f", self._image, fine=(0, 1))
        self._mount_image()

    def unmount(self) -> None:
        self._mount.unmount()

    def _mount_image(self) -> None:
        self._mount = Mount(
            self.path, "-t", self.kind, "-o", MOUNT_OPTIONS.get(self.kind, "loop"), self._image
        )

    def _unmount_image(self) -> None:
        """Unmount, and wait until the loop device is free. A new mount would else get the old page cache."""
        self._mount.unmount()
        eventually(lambda: not loop_devices_of(self._image), f"no mount namespace holds {self._image}")


class ThinDisk(SmallDisk):
    """A small disk whose blocks come from a pool in memory when they are first written, as those of a thin volume do."""

    def __init__(self, folder: Path, kind: str, size_mb: int) -> None:
        self._pool_size = f"{size_mb + 1}m"
        self._pool = Mount(folder / "pool", "-t", "tmpfs", "-o", f"size={self._pool_size}", "tmpfs")
        with ExitStack() as undo:
            undo.callback(self._pool.unmount)
            super().__init__(self._pool.path, kind, size_mb)
            undo.pop_all()

    def exhaust_pool(self) -> None:
        """Let the device refuse each write into a block that the file system counts as free. `write` still succeeds."""
        self.sync()
        run("fallocate", "--length", str(self._image.stat().st_size), self._image)  # for metadata
        with opened_on_image(self.path, self._image) as fd:
            run("fstrim", self.path)
            under_way = _device_of(fd) / "inflight"
        # xfs returns before its discards are done.
        eventually(lambda: under_way.read_text().split() == ["0", "0"], "the device is idle")
        pool = os.statvfs(self._pool.path)
        self._resize_pool(str((pool.f_blocks - pool.f_bfree) * pool.f_frsize))

    def extend_pool(self) -> None:
        """Let the device take all writes again."""
        self._resize_pool(self._pool_size)

    def unmount(self) -> None:
        try:
            self._unmount_image()
        finally:
            self._pool.unmount()

    def _resize_pool(self, size: str) -> None:
        run("mount", "-o", f"remount,size={size}", self._pool.path)


def mounted(folder: Path, kind: str, size_mb: int = XFS_SIZE_MB, *, thin: bool = False) -> SmallDisk:
    """A small disk of this kind, or the test is skipped."""
    require_file_system(kind)
    if kind in PACKAGES:
        require(f"mkfs.{kind}", f"apt-get install {PACKAGES[kind]}")
    try:
        return (ThinDisk if thin else SmallDisk)(folder, kind, size_mb)
    except OSError as error:
        pytest.skip(f"no small {kind} here; to run this test: allow mounts and loop devices ({error})")


def shut_down(folder: Path, image: Path) -> None:
    """Shut the folder's file system down without a flush of its log, if it lies in `image`. Else NotOurDeviceError."""
    with opened_on_image(folder, image) as fd:
        fcntl.ioctl(fd, FS_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSHING))


@contextmanager
def opened_on_image(folder: Path, image: Path) -> Iterator[int]:
    """Open a folder, and check that the descriptor belongs to a loop device of `image`."""
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if _device_of(fd).name not in loop_devices_of(image):
            raise NotOurDeviceError(f"{folder} is not on a loop device of {image}")
        yield fd
    finally:
        os.close(fd)


def loop_devices_of(image: Path) -> list[str]:
    """Return the names of the loop devices that hold this file."""
    found = []
    for device in Path("/sys/block").glob("loop*"):
        with suppress(OSError):  # a free device has no such file
            if (device / "loop/backing_file").read_bytes() == bytes(image.resolve()) + b"\n":
                found.append(device.name)
    return found


def _device_of(fd: int) -> Path:
    number = os.fstat(fd).st_dev
    return Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()

"""The disks of these tests: a cut reaches only the test's own loop device, and nothing stays mounted."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.clusters import eventually
from tests.support.peers import ROOT
from tests.support.small_disk import NotOurDeviceError, loop_devices_of, mounted, shut_down

pytestmark = pytest.mark.faults


@pytest.fixture
def calls(monkeypatch):
    """The shutdown calls that were meant for the kernel. None reaches it."""
    caught = []
    monkeypatch.setattr(fcntl, "ioctl", lambda *arguments: caught.append(arguments))
    return caught


@pytest.fixture
def disk(tmp_path):
    one = mounted(tmp_path, "ext4", 16)
    yield one
    one.unmount()


def test_a_cut_refuses_an_ordinary_folder(calls, tmp_path):
    (tmp_path / "image").touch()

    with pytest.raises(NotOurDeviceError):
        shut_down(tmp_path, tmp_path / "image")

    assert [] == calls


def test_a_cut_refuses_the_loop_device_of_another_image(calls, disk, tmp_path):
    (tmp_path / "other").touch()

    with pytest.raises(NotOurDeviceError):
        shut_down(disk.path, tmp_path / "other")
    assert [] == calls

    shut_down(disk.path, tmp_path / "image")
    assert 1 == len(calls)


def test_a_cut_refuses_the_mount_point_of_a_disk_that_is_unmounted(calls, disk):
    disk.unmount()
    disk.path.mkdir()

    with pytest.raises(NotOurDeviceError):
        disk.cut_off()

    assert [] == calls


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_a_cut_keeps_what_was_synced_and_loses_the_rest(tmp_path, kind):
    disk = mounted(tmp_path, kind, thin=True)
    try:
        with (disk.path / "file").open("wb", buffering=0) as file:
            file.write(b"synced")
            os.fsync(file.fileno())
            file.write(b" and not")
        disk.cut_off()
        disk.reboot()

        assert b"synced" == (disk.path / "file").read_bytes()
    finally:
        disk.unmount()


def test_a_disk_reboots_while_another_mount_namespace_has_a_copy_of_it(disk):
    command = ["unshare", "--mount", "sh", "-c", "echo; read -r _"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as container:
        assert b"\n" == container.stdout.readline()
        disk.cut_off()
        disk.reboot()

        (disk.path / "file").write_bytes(b"works again")


def test_a_killed_test_leaves_no_mount_and_no_loop_device(tmp_path):
    mounted(tmp_path, "ext4", 16, thin=True).unmount()  # skips where the child could not mount
    code = """if True:
        import pathlib, sys
        from tests.support.small_disk import ThinDisk
        disk = ThinDisk(pathlib.Path(sys.argv[1]), "ext4", 16)
        print(flush=True)
        sys.stdin.read()
    """
    command = [sys.executable, "-c", code, tmp_path]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        [device] = loop_devices_of(tmp_path / "pool/image")
        sequence = Path("/sys/block", device, "diskseq")  # changes when the device is freed
        in_use = sequence.read_text()
        child.kill()

    eventually(lambda: str(tmp_path) not in Path("/proc/self/mounts").read_text(), "nothing is mounted")
    eventually(lambda: sequence.read_text() != in_use, "the loop device is free")

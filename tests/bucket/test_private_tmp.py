"""A bucket in a folder that systemd deletes when the service stops, or makes read-only."""

import subprocess
import sys

import pytest

from kbroker.bucket.folder import FolderBucket
from kbroker.bucket.private_tmp import is_private
from kbroker.bucket.store import BucketRefused
from kbroker.config.bucket_url import parse_bucket_url
from tests.support.mounts import LIMIT_S, Mount, require_file_system

PRIVATE = "systemd-private-5d1e-kbroker.service-Xa3f/tmp"
MOUNTINFO = (
    "60 50 8:1 / / ro - ext4 /dev/sda1 rw\n"
    "61 60 0:40 / /tmp ro - tmpfs tmpfs rw\n"
    f"62 61 0:40 /{PRIVATE} /tmp rw - tmpfs tmpfs rw\n"
    f"63 60 8:1 /var/tmp/{PRIVATE} /var/tmp rw - ext4 /dev/sda1 rw\n"
    "64 63 8:2 /backups /var/tmp/bound rw - ext4 /dev/sda2 rw\n"
)


@pytest.mark.parametrize(
    "path, expected",
    [
        ("/var/tmp", True),
        ("/var/tmp/bucket", True),
        ("/tmp/a/b", True),
        ("/var/tmp/bound/bucket", False),
        ("/var/tmp-2/bucket", False),
        ("/mnt/backups", False),
    ],
)
def test_a_folder_is_private_if_its_nearest_mount_is(path, expected):
    assert expected == is_private(path, MOUNTINFO)


@pytest.mark.slow
def test_a_broker_does_not_start_with_its_bucket_in_a_private_folder(tmp_path):
    require_file_system("tmpfs")
    (tmp_path / PRIVATE).mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "tmp")
    options = [
        "--port=0",
        f"--data-dir={tmp_path}/data",
        f"--set=kbroker.bucket.url=file://{tmp_path}/link/bucket",
    ]
    command = [sys.executable, "-P", "-m", "kbroker", "start", *options]

    mount = Mount(tmp_path / "tmp", "--bind", tmp_path / PRIVATE)
    try:
        ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    finally:
        mount.unmount()

    assert (1, True) == (ended.returncode, f"systemd deletes {tmp_path}/link/bucket" in ended.stderr)


def test_a_read_only_folder_is_reported_with_the_setting_of_the_unit(tmp_path):
    require_file_system("tmpfs")
    bucket = FolderBucket(parse_bucket_url(f"file://{tmp_path}/volume/bucket"))

    mount = Mount(tmp_path / "volume", "-t", "tmpfs", "-o", "ro", "tmpfs")
    try:
        with pytest.raises(BucketRefused, match=r"Read-only file system: .*ReadWritePaths"):
            bucket.put("name", b"data")
    finally:
        mount.unmount()

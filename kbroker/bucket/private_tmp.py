"""Detects a folder that systemd deletes when the service stops.

With PrivateTmp=, systemd mounts folders of its own over the service's /tmp and /var/tmp. A bucket in one of them works
until the service stops, and then loses every restore point and every tiered record.
"""

from __future__ import annotations

import os
from pathlib import Path, PurePosixPath

from kbroker.bucket.store import BucketRefused

# The start of the name of the host's folder that systemd mounts.
_PRIVATE = "/systemd-private-"


def check_outlives_service(folder: str) -> None:
    """Raise BucketRefused if `folder` is in this process's private /tmp or /var/tmp."""
    try:
        mountinfo = os.fsdecode(Path("/proc/self/mountinfo").read_bytes())
    except OSError:  # not Linux
        return
    if is_private(os.path.realpath(folder), mountinfo):
        raise BucketRefused(
            f"systemd deletes {folder} whenever the service stops, because the unit sets PrivateTmp. Use a "
            "folder outside /tmp and /var/tmp, and add it to the unit's ReadWritePaths"
        )


def is_private(path: str, mountinfo: str) -> bool:
    """Return whether the mount that contains `path` is a private temporary folder, given /proc/self/mountinfo."""
    rows = (line.split(" ") for line in mountinfo.split("\n") if line)
    sources = {row[4]: row[3] for row in rows}  # a later mount covers an earlier one at the same path
    nearest = next((each for each in (path, *map(str, PurePosixPath(path).parents)) if each in sources), "")
    return _PRIVATE in sources.get(nearest, "")

"""Hides the data that a broker wrote before it was secured from other local users.

Only the permissions for "other" users are removed, so a backup tool or a Kubernetes fsGroup keeps its access through
the group. Normally, one chmod of the data directory hides everything. The directory itself is left alone if others may
depend on its mode:

- Its owner or group differs from that of the data, as on a Kubernetes volume. The broker's own user or group may then
  be entering the directory as "other" users.
- It is shared, because it is sticky like /tmp, or contains a folder that is not the broker's.

In these cases, and if the chmod fails, each entry that contains records or credentials is hidden instead.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable

from kbroker.node.startup import CLUSTER_FOLDER
from kbroker.observe import logs
from kbroker.storage import replica_markers
from kbroker.storage.identity import META_FILE
from kbroker.storage.journal.format import FILES as JOURNAL_FILES
from kbroker.storage.trash.folder import FOLDER as TRASH_FOLDER

logger = logs.get_logger("node")

# A partition's folder, under its own name or renamed, for example to `orders-0.ID-delete` or `orders-0.ID.OFFSETS-trash`.
_PARTITION = re.compile(r".+-\d+(\.[0-9a-f]{32}[.\d]*-[a-z]+)?")
_DATA = frozenset({CLUSTER_FOLDER, TRASH_FOLDER, replica_markers.FOLDER, *JOURNAL_FILES})
# Opening a FIFO would block, and a broker that runs as root must not follow a link that the data's owner has created.
_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def hide_existing_data(path: str) -> None:
    """Remove other users' access to the data in a data directory. Log a warning if some of it stays readable."""
    try:
        data = os.stat(f"{path}/{META_FILE}")
        fd = os.open(path, os.O_RDONLY)
    except OSError:  # the directory has no data yet, or startup will report the error
        return
    try:
        found = os.fstat(fd)
        if not found.st_mode & stat.S_IXOTH:
            return
        # A process that is not root can change only its own files.
        hider = _Hider(os.geteuid() or data.st_uid)
        if not (found.st_gid == data.st_gid and not _is_shared(fd) and hider.chmod(fd)):
            hider.hide(fd, filter(_has_data, os.listdir(fd)))
    finally:
        os.close(fd)
    if hider.has_changed:
        logger.info("existing data hidden from other local users", directory=path)
    if hider.has_failed:
        cure = "make the broker's user the owner of the data directory and its files, and restart the broker"
        logger.warning("other local users can read existing data", directory=path, cure=cure)


def _has_data(name: str) -> bool:
    return name in _DATA or _PARTITION.fullmatch(name) is not None


def _is_shared(fd: int) -> bool:
    with os.scandir(fd) as entries:
        has_others = any(
            each.is_dir() and not _has_data(each.name) and each.name != "lost+found" for each in entries
        )
    return has_others or bool(os.fstat(fd).st_mode & stat.S_ISVTX)


class _Hider:
    """Removes other users' permissions from the files and folders of one owner."""

    def __init__(self, uid: int) -> None:
        self._uid = uid
        self._groups = {os.getegid(), *os.getgroups()}
        self.has_changed = self.has_failed = False

    def hide(self, folder: int, names: Iterable[str]) -> None:
        """Hide these entries of a folder. If a subfolder's mode cannot be changed, hide the subfolder's entries."""
        for name in names:
            try:
                found = os.lstat(name, dir_fd=folder)
                if stat.S_ISLNK(found.st_mode) or not found.st_mode & stat.S_IRWXO:
                    continue
                fd = os.open(name, _OPEN_FLAGS, dir_fd=folder)
            except OSError:
                self.has_failed = True
                continue
            try:
                if self.chmod(fd):
                    continue
                if stat.S_ISDIR(found.st_mode):
                    self.hide(fd, os.listdir(fd))
                else:
                    self.has_failed = True
            finally:
                os.close(fd)

    def chmod(self, fd: int) -> bool:
        """Remove other users' permissions, unless that would change anything else. Return whether they are gone."""
        found = os.fstat(fd)
        # If the caller is neither root nor in the folder's group, chmod also clears the setgid bit. New files would then
        # no longer belong to that group, through which a backup tool may read them.
        loses_setgid = found.st_mode & stat.S_ISGID and os.geteuid() != 0 and found.st_gid not in self._groups
        if found.st_uid != self._uid or loses_setgid:
            return False
        try:
            os.fchmod(fd, stat.S_IMODE(found.st_mode) & ~stat.S_IRWXO)
        except OSError:
            return False
        # A file system without modes, such as a shared folder of a virtual machine, may ignore the call.
        is_hidden = not os.fstat(fd).st_mode & stat.S_IRWXO
        self.has_changed |= is_hidden
        return is_hidden

"""`Ownership`: the owner and the mode for new files in a data directory, so that root locks no broker's user out."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

# Errors of a process that may not give files away, and of a file system without owners.
_NOT_POSSIBLE = frozenset({errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOSYS, errno.ENOTSUP})


class Ownership(NamedTuple):
    """The user, the group and the permission bits of a file."""

    uid: int
    gid: int
    mode: int

    def mkdir(self, folder: str) -> None:
        """Create a folder of this owner, which the readers of the files may enter."""
        os.mkdir(folder, self.mode | (self.mode & 0o444) >> 2)
        with _where_possible():
            os.lchown(folder, self.uid, self.gid)  # the owner may have put a link in its place

    def create(self, path: str) -> None:
        """Create an empty file with this owner and mode, unless the name exists."""
        try:
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, self.mode)
        except FileExistsError:
            return
        try:
            with _where_possible():
                os.fchmod(fd, self.mode)  # the umask has narrowed it
                os.fchown(fd, self.uid, self.gid)
        finally:
            os.close(fd)


def ownership_of(path: str) -> Ownership:
    """Return the owner and the mode of a file. The owner can always write."""
    found = os.stat(path)
    return Ownership(found.st_uid, found.st_gid, found.st_mode & 0o666 | 0o600)


def kept_by_root(path: str) -> Ownership | None:
    """Return the ownership of another user's file or folder, if this process is root's."""
    if os.geteuid() != 0 or not os.path.exists(path):
        return None
    ownership = ownership_of(path)
    os.umask(umask := os.umask(0o077))
    # A secured broker hides new files from other users, whatever the old ones allow.
    return ownership._replace(mode=ownership.mode & ~(umask & 0o007)) if ownership.uid != 0 else None


@contextmanager
def _where_possible() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _NOT_POSSIBLE:
            raise

"""Tell errors of the disk that pass while the broker runs from others, and name the cure. Pure."""

from __future__ import annotations

import errno

from kbroker.seams import FolderSyncFailed

# Of the process or the system, not of the disk: it passes, and says nothing of what was written.
SCARCE = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
FULL = frozenset({errno.ENOSPC, errno.EDQUOT})
OF_DAMAGE = frozenset({errno.EIO, errno.EBADMSG})  # a bad sector, or a wrong checksum of the file system

_GONE = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ESTALE})
_FORBIDDEN = frozenset({errno.EACCES, errno.EPERM})


class FoldersNotSynced(FolderSyncFailed):
    """The file system has no fsync for folders, so no new file is known to survive a power cut."""


class NotWritten(OSError):
    """A write failed before any fsync."""


def passes(error: BaseException) -> bool:
    """Whether what failed may be tried again later in the same process. Never an fsync, whatever its error is."""
    if not isinstance(error, OSError) or isinstance(error, FolderSyncFailed):
        return False
    return error.errno in SCARCE or error.errno in FULL


def cure_of(error: BaseException | None) -> str:
    """Return what to do before the broker is started again."""
    code = error.errno if isinstance(error, OSError) else None
    if isinstance(error, MemoryError):
        return "make more memory available to the broker"
    if isinstance(error, FoldersNotSynced):
        return "keep the data on a local file system, or in a named volume of Docker"
    if code in _GONE:
        return (
            "something removed files below the running broker: keep its data where no cleaner of temporary files "
            "comes, put back what is missing if you can"
        )
    if code == errno.EROFS:
        return "its file system has become read-only: find out why (dmesg), mount it writable"
    if code in FULL:
        return "free some space"
    if code in SCARCE:
        return "let the broker have more file descriptors (LimitNOFILE, ulimit -n) or memory"
    if code in _FORBIDDEN:
        return "let the broker's user write there"
    if code == errno.EFBIG:
        return "let the broker write larger files (LimitFSIZE, ulimit -f)"
    return "look for errors of the disk in the system's log (dmesg)"

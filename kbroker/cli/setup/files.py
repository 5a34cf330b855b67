"""Reads and writes key and configuration files.

A failed write leaves no partial file, and a private file is never readable by other users, even briefly. Only
`replace` overwrites an existing file.
"""

from __future__ import annotations

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.config.text import read_small
from kbroker.errors import StartError
from kbroker.security.certificates import plain_pem

PRIVATE, PUBLIC = 0o600, 0o644
# A bundle of all public CA certificates is about 250 KB, so a file above this limit is probably the wrong file.
FILE_BYTES_MAX = 4 << 20


def create(path: Path, content: bytes, mode: int) -> None:
    """Write a new file. Raises Failure if the file already exists or cannot be written."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        try:
            _fill(handle, content)
        except OSError:
            path.unlink()
            raise
    except OSError as error:
        raise _unwritable(path, error) from None


def replace(path: Path, content: bytes) -> None:
    """Replace a file atomically. The owner and mode are preserved, so that a broker that reloads it can still read it."""
    target = path.resolve()
    try:
        before = target.stat()
        handle, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
        try:
            _fill(handle, content)
            os.chown(temporary, before.st_uid, before.st_gid)
            os.chmod(temporary, stat.S_IMODE(before.st_mode))
            os.replace(temporary, target)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temporary)
    except OSError as error:
        raise _unwritable(path, error) from None


def read(path: Path) -> bytes:
    """Return a file's content, with PEM converted to UTF-8. Raises Failure if it is unreadable or too large."""
    try:
        return plain_pem(read_small(str(path), bytes_max=FILE_BYTES_MAX))
    except StartError as error:
        raise Failure(printable(str(error))) from None
    except ValueError as error:
        raise Failure(printable(f"{path} is {error}")) from None


def _fill(handle: int, content: bytes) -> None:
    with os.fdopen(handle, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(handle)


def _unwritable(path: Path, error: OSError) -> Failure:
    return Failure(printable(f"{path} cannot be written: {error.strerror}"))

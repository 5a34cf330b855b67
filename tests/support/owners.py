"""The owners and the modes of a directory's files."""

import os
import stat

import pytest

NOBODY = 65534, 65534  # user and group

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give files to another user")


def give_away(directory, owner):
    """Make a directory look as if a secured broker of this user had written it."""
    for path in directory, *directory.rglob("*"):
        os.chown(path, *owner)
        path.chmod(0o750 if path.is_dir() else 0o640)


def owners_and_modes(directory):
    found = (path.stat() for path in (directory, *directory.rglob("*")))
    return {((each.st_uid, each.st_gid), stat.filemode(each.st_mode)) for each in found}

"""`WorkTree`: the git work tree around a file, which limits the schemas that the file may name.

Anyone who can propose a commit chooses the text of such a file, and the links beside it. The command that checks the
commit can read much more than the project: tokens in the home directory, and the checkout's own in `.git`.

git is not run. It may be missing, and it would refuse a checkout of another owner, which would lift the limit.

Invariant: the path that is opened has no link left in it, and is the one that was checked.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from kbroker.config.text import read_small, unreadable
from kbroker.errors import StartError

ALLOW_OUTSIDE_SCHEMAS = "--allow-outside-schemas"
_GIT = ".git"


class WorkTree:
    """A folder with a `.git`. `root` has no links."""

    def __init__(self, root: Path) -> None:
        self._root = root
        # `.git` may be a link to the repository, or a file that names it.
        repository = root / _GIT
        if os.path.isfile(repository):
            with suppress(StartError, ValueError):
                repository = root / read_small(str(repository)).decode().removeprefix("gitdir:").strip()
        self._repository = Path(os.path.realpath(repository))

    @classmethod
    def around(cls, file: str) -> WorkTree | None:
        """Return the innermost work tree of a file's folder, or else that of the file to which it links."""
        root = _root_of(Path(file).parent) or _root_of(Path(os.path.realpath(file)).parent)
        return cls(root) if root else None

    def resolve(self, path: str) -> str:
        """Return a path without its links. StartError if it is not allowed, also where no such file exists."""
        try:
            self._check(path, os.path.realpath(path))
            # Without `strict`, a loop or a name that is too long leaves the links behind it unresolved.
            resolved = os.path.realpath(path, strict=True)
        except OSError as error:
            raise StartError(unreadable(path, error)) from None
        except RecursionError:
            raise StartError(
                f"{path} has too many levels of symbolic links. Use the file's real path"
            ) from None
        self._check(path, resolved)
        return resolved

    def _check(self, path: str, resolved: str) -> None:
        target = Path(resolved)
        if not target.is_relative_to(self._root):
            where = f"outside the git work tree {self._root}"
        elif target.is_relative_to(self._repository) or any(
            part.casefold() == _GIT for part in target.relative_to(self._root).parts
        ):
            where = f"into {_GIT}"
        else:
            return
        raise StartError(
            f"{path} points {where}. Keep the schema in the work tree, or pass {ALLOW_OUTSIDE_SCHEMAS} if "
            "you trust the file's authors"
        )


def has_link_in_work_tree(path: str) -> bool:
    """Tell whether a path leads through a link that a commit may have made."""
    whole = Path(path).absolute()
    return any(os.path.islink(each) and _root_of(each.parent) for each in (whole, *whole.parents))


def _root_of(folder: Path) -> Path | None:
    real = Path(os.path.realpath(folder))
    return next((each for each in (real, *real.parents) if os.path.lexists(each / _GIT)), None)

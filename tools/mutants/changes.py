"""Asks git for the files of the clone, the lines that have changed, and the files that were committed together."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

Lines = dict[Path, set[int]]

# The new name of a file, or the new lines of a hunk. git appends a tab to a name that contains a space.
_HEADER = re.compile(r"^(?:\+\+\+ b/([^\t\n]*)|@@ \S+ \+(\d+)(?:,(\d+))? @@)", re.MULTILINE)
COMMITS_MAX = 5000


class GitError(Exception):
    """git has failed. The message is git's own."""


def _git(*arguments: str) -> str:
    command = ["git", "-c", "core.quotePath=false", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise GitError(done.stderr.strip() or f"`git {' '.join(arguments)}` has failed")
    return done.stdout


def _listed(*options: str) -> list[Path]:
    names = _git("ls-files", "-z", "--exclude-standard", *options).split("\0")
    return [path for path in map(Path, names) if path.is_file()]


def files() -> list[Path]:
    """Return the files of the working tree that git does not ignore."""
    return _listed("--cached", "--others")


def all_lines(path: Path) -> set[int]:
    """Return the numbers of a file's lines."""
    return set(range(1, len(path.read_bytes().splitlines()) + 1))


def changed_since(revision: str) -> Lines:
    """Return the added and changed lines of the working tree, including uncommitted changes and untracked files.

    If `revision` has commits that this branch does not have, the comparison starts at their common ancestor.
    """
    base = _git("merge-base", "--", revision, "HEAD").strip()
    options = "--unified=0", "--find-renames", "--no-color", "--no-ext-diff", "--dst-prefix=b/"
    changed: Lines = {}
    lines: set[int] = set()
    for name, first, count in _HEADER.findall(_git("diff", *options, base, "--")):
        if name:
            lines = changed[Path(name)] = set()
        else:
            lines.update(range(int(first), int(first) + int(count or 1)))
    changed |= {path: all_lines(path) for path in _listed("--others")}
    return {path: lines for path, lines in changed.items() if lines}


def commits() -> dict[str, list[str]]:
    """Return the files that each recent commit has changed, under their present names, by the commit's id."""
    log = _git("log", f"--max-count={COMMITS_MAX}", "--format=%x00%H", "--name-status", "--find-renames")
    present: dict[str, str] = {}
    found: dict[str, list[str]] = {}
    for commit in log.split("\0")[1:]:
        id, *rows = filter(None, commit.splitlines())
        names = [row.split("\t")[1:] for row in rows]  # one name, or the old and the new one
        found[id] = [present.get(each[-1], each[-1]) for each in names]
        present.update(zip((each[0] for each in names), found[id], strict=True))
    return found


def authoring_commits(path: Path) -> list[str]:
    """Return the id of the commit that has written each line of a file. An untracked file has none."""
    try:
        blame = _git("blame", "--root", "-l", "-s", "-w", "-M", "--", str(path))
    except GitError:
        return []
    return [line.partition(" ")[0] for line in blame.split("\n")]

"""Keeps a copy of the clone in which the mutants are behind switches.

The copy stays in `.cache` between runs. Only files that differ are written, so that their bytecode stays valid.
"""

from __future__ import annotations

import fcntl
import itertools
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tools.mutants.mutations import Mutant, switch_module, with_switches

CACHE = Path(".cache/mutants")
# The tests find installed programs there.
LINKED = (".venv", ".cache/kafka", ".cache/compat")
STATE_BYTES_PER_MUTANT = 3  # WIDTH in switch.py, which can be imported only from a workspace


@contextmanager
def workspace(sources: Mapping[Path, bytes], mutants: Sequence[Mutant]) -> Iterator[Path]:
    """Yield a folder with these files, which no other run uses. A mutant's number is its index."""
    CACHE.mkdir(parents=True, exist_ok=True)
    for number in itertools.count():
        with (CACHE / f"copy-{number}.files").open("a+") as listing:
            try:
                fcntl.flock(listing, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            folder = (CACHE / f"copy-{number}").resolve()
            listing.seek(0)
            for name in set(listing.read().splitlines()).difference(map(str, sources)):
                (folder / name).unlink(missing_ok=True)
            listing.truncate(0)
            print(*sources, sep="\n", file=listing, flush=True)
            _fill(folder, sources, mutants)
            yield folder
            return


def _fill(folder: Path, sources: Mapping[Path, bytes], mutants: Sequence[Mutant]) -> None:
    contents = dict(sources)
    for path in {mutant.path for mutant in mutants}:
        numbers = {mutant: number for number, mutant in enumerate(mutants) if mutant.path == path}
        contents[path] = with_switches(sources[path], numbers, folder).encode()
    contents[Path(f"{switch_module(folder)}.py")] = Path(__file__).with_name("switch.py").read_bytes()
    contents[Path("mutant_switch.state")] = bytes(STATE_BYTES_PER_MUTANT * len(mutants))
    for path, content in contents.items():
        _write(folder / path, content)
        if os.access(path, os.X_OK):
            (folder / path).chmod(0o755)
    (folder / ".cache").mkdir(exist_ok=True)
    for name in LINKED:
        if Path(name).exists() and not os.path.lexists(folder / name):
            (folder / name).symlink_to(Path(name).resolve())


def _write(path: Path, content: bytes) -> None:
    if path.exists() and path.read_bytes() == content:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # a process of an earlier run may still have mapped the file
    path.write_bytes(content)

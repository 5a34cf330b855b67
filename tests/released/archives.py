"""Data directories of released versions, each with what must be read from it, in one archive.

`written.py` writes and keeps them.
"""

from __future__ import annotations

import io
import json
import shutil
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from tests.released.contents import contents
from tests.released.served import Served

FOLDER = Path(__file__).parent / "data"


def names() -> list[str]:
    """All that `written.py` has kept, such as "1/clean"."""
    found = (str(path.relative_to(FOLDER)).removesuffix(".tar.xz") for path in FOLDER.glob("*/*.tar.xz"))
    return sorted(name for name in found if _expected_beside(name) is None)


def unpack(name: str, folder: Path) -> tuple[Path, dict[str, Any]]:
    """A copy of the data directory, and what must be read from it."""
    with tarfile.open(FOLDER / f"{name}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 brought it
        archive.extractall(folder)
    if beside := _expected_beside(name):
        return folder / "data", json.loads(beside.read_text("utf-8"))[Path(name).name]
    return folder / "data", json.loads((folder / "expected.json").read_text("utf-8"))


def _expected_beside(name: str) -> Path | None:
    """Return the file with the expectations of all archives in this archive's folder, if there is one."""
    return next((FOLDER / name).parent.glob("expected-*.json"), None)


def keep(data: Path, to: Path) -> None:
    """Archive a data directory as it is, with what the installed version reads from a copy of it."""
    with tempfile.TemporaryDirectory() as folder:
        copy = shutil.copytree(data, Path(folder, "data"))
        with Served(copy) as broker, broker.wire() as wire:
            expected = json.dumps(contents(wire), ensure_ascii=False, separators=(",", ":")).encode()
    to.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(to, "w:xz", preset=9) as archive:
        about = tarfile.TarInfo("expected.json")
        about.size = len(expected)
        archive.addfile(about, io.BytesIO(expected))
        archive.add(data, "data", filter=_of_nobody)


def keep_cluster(to, write):
    """Archive the three brokers that `write(folder)` leaves in `data`, with what it returns as expected."""
    keep_folder(to, write, [f"data/broker-{id}" for id in range(3)])


def keep_folder(to, write, paths):
    """Archive the paths that `write(folder)` leaves, with what it returns as expected."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "expected.json").write_text(json.dumps(write(folder)), "utf-8")
        to.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(to, "w:xz", preset=9) as archive:
            for path in "expected.json", *paths:
                archive.add(folder / path, path, filter=_of_nobody)


def _of_nobody(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member

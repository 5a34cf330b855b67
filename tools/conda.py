"""Installs programs from conda-forge for tests and releases. They are cached outside the clone.

python -m tools.conda PACKAGE...    prints the folder with their programs
"""

# ruff: noqa: T201 -- a command line

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kbroker" / "conda"
INSTALLERS = ("micromamba", "mamba", "conda")
INSTALL_S_MAX = 900

HELM = "kubernetes-helm=3.19"
HELM_4 = "kubernetes-helm=4"
SEAWEEDFS = "seaweedfs=4.18"  # an S3 server; later versions report telemetry by default


def folder_of(*packages: str) -> Path:
    """Return the folder in which `install` puts the programs of these packages."""
    return CACHE / hashlib.sha256(" ".join(packages).encode()).hexdigest()[:12] / "bin"


def install(*packages: str) -> Path:
    """Install the packages unless they are there, and return the folder with their programs."""
    programs = folder_of(*packages)
    complete = programs.parent / ".complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            _create(programs.parent, packages)
            complete.touch()
    return programs


def _create(prefix: Path, packages: tuple[str, ...]) -> None:
    installer = next(filter(shutil.which, INSTALLERS), None)
    if installer is None:
        raise SystemExit(f"installing {', '.join(packages)} needs one of these: {', '.join(INSTALLERS)}")
    shutil.rmtree(prefix, ignore_errors=True)
    options = ["--yes", "--quiet", f"--prefix={prefix}", "--override-channels", "--channel=conda-forge"]
    command = [installer, "create", *options, *packages]
    if subprocess.call(command, stdout=sys.stderr, timeout=INSTALL_S_MAX):
        raise SystemExit(f"{' '.join(command)} failed")


if __name__ == "__main__":
    print(install(*sys.argv[1:]))

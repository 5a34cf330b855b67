"""Run these tests on a released version, which must pass all of them; or let it make its tables or its data.

python -m tests.released.against 727a56bb
python -m tests.released.against 727a56bb --tables
python -m tests.released.against 581a0119 --write test_level_16
"""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
TESTS = "tests/released"


def source_of(commit: str) -> Path:
    """A folder with the commit's kbroker."""
    folder = ROOT / ".cache" / "released" / commit
    if not folder.exists():
        packed = subprocess.run(
            ["git", "archive", commit, "kbroker"], cwd=ROOT, stdout=subprocess.PIPE, check=True
        )
        unfinished = folder.with_name(f"{commit}.{os.getpid()}")
        with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(unfinished)
        try:
            unfinished.rename(folder)
        except OSError:  # another worker was first
            shutil.rmtree(unfinished)
    return folder


def main(commit: str, *arguments: str) -> int:
    """Run what is asked for; its exit status."""
    source = source_of(commit)
    # bytecode: each of some hundred processes would compile all of it anew
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    environment["PYTHONPATH"] = str(source)
    if arguments[:1] == ("--tables",):
        command = ["-m", "tests.released.tables"]
    elif arguments[:1] == ("--data",):
        command = ["-m", "tests.released.written", *arguments[1:]]
    elif arguments[:1] == ("--write",):
        # `kbroker.testing` starts the version that its own process has imported, so the release must come first
        environment["PYTHONPATH"] += os.pathsep + str(ROOT)
        command = ["-P", "-m", f"tests.released.{arguments[1]}", *arguments[2:]]
    else:
        # -P and pythonpath keep the sources here out of the way, confcutdir what other tests need of them
        command = [
            "-P",
            "-m",
            "pytest",
            TESTS,
            "-ptests.support.no_cloud",
            "-o",
            f"pythonpath={source} .",
            f"--confcutdir={TESTS}",
            *arguments,
        ]
    return subprocess.run([sys.executable, *command], cwd=ROOT, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

"""Python and pytest in processes of their own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import kbroker
from tests.support.peers import ROOT


def run_python(code, **environment):
    return subprocess.run(
        [sys.executable, "-P", "-c", code],
        cwd=ROOT,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


LIMIT_S = 100
# The build under test comes first, because it may be the compiled one.
BUILD_AND_TESTS = os.pathsep.join([str(Path(kbroker.__file__).parents[1]), str(ROOT)])
# Heavy, and nothing that our fixtures have to do with.
WITHOUT_HYPOTHESIS = ("-p", "no:hypothesispytest")
WITHOUT_ASYNCIO = (*WITHOUT_HYPOTHESIS, "-p", "no:asyncio")
ALONE = [f"-pno:{name}" for name in ("asyncio", "anyio", "xdist", "timeout", "hypothesispytest")]


def run(tmp_path, tests, *options, plugins=WITHOUT_ASYNCIO, status=0, **environment):
    """A pytest run of its own, every warning an error; its output."""
    (tmp_path / "test_it.py").write_text(tests)
    (tmp_path / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-rs",
            "-p",
            "no:cacheprovider",
            str(tmp_path),
            *plugins,
            *options,
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": BUILD_AND_TESTS, "SAY": str(tmp_path / "said"), **environment},
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert status == done.returncode, done.stdout + done.stderr
    return done.stdout + done.stderr

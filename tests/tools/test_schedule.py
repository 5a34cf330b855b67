"""The Makefile's schedule of CI, with a stand-in for Python that records its arguments and fails on request."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.clients import require
from tests.support.peers import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="`make integration` runs only on Linux"),
]

STAND_IN = """#!/bin/sh
echo "$(nice) $*" >>calls
case "$*" in *"$BROKEN"*) echo "a test failed"; exit 1 ;; esac
echo .venv/bin
"""


@pytest.fixture
def make(tmp_path):
    """Run a target in a path with a space. Return the result, and each call with its niceness in front."""
    require("make", "apt-get install make")
    require("cc", "apt-get install gcc")
    clone = tmp_path / "My Projects"
    for environment in (clone / ".venv", clone / ".cache/venv-3.15"):
        (environment / "bin").mkdir(parents=True)
        (environment / ".made").touch()
        for name in ("python", "ruff", "mypy", "lint-imports"):
            (environment / "bin" / name).write_text(STAND_IN)
            (environment / "bin" / name).chmod(0o755)
    (clone / "kbroker").mkdir()
    shutil.copy(ROOT / "Makefile", clone)
    for name in ("pyproject.toml", "constraints.txt", "packaging"):
        (clone / name).symlink_to(ROOT / name)

    def run(target, broken="nothing is broken"):
        done = subprocess.run(
            ["make", target, "PYTHON=python3", "COMPILED_STAMP=compiled-stamp"],
            cwd=clone,
            env={"PATH": os.environ["PATH"], "BROKEN": broken},
            capture_output=True,
            text=True,
            check=False,
        )
        return done, (clone / "calls").read_text().splitlines()

    return run


def test_only_the_simulation_runs_at_low_priority_and_without_time_limits(make):
    done, calls = make("integration")

    assert 0 == done.returncode, done.stderr
    (simulation,) = [call for call in calls if "--timeout 0" in call]
    assert simulation.startswith("19 -m pytest tests/sim ")
    assert {os.nice(0)} == {int(call.split()[0]) for call in calls if "pytest" in call and call != simulation}


@pytest.mark.parametrize("broken", ["format --check", "tools.image", "pytest tests/sim", "tests/compat -m"])
def test_a_failure_in_any_branch_is_printed_and_fails_the_run_after_the_other_suites(make, broken):
    done, calls = make("integration", broken)

    assert 2 == done.returncode
    assert "a test failed" in done.stdout
    for last_of_its_branch in ("pytest tests/image", "--seconds 4"):
        assert any(last_of_its_branch in call for call in calls)

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.clients import require
from tools import stages

ROOT = Path(__file__).parents[2]
# Without --basetemp, the inner pytest would remove the folders of earlier runs, which can take a minute.
MAKEFILE = f"""
good:
\t@echo output of good
bad:
\t@echo output of bad >&2; exit 3
writer:
\t@echo through the pipe >pipe
reader:
\t@cat pipe
tests:
\t@cd {ROOT} && KBROKER_TESTS_ON=source {sys.executable} -m pytest -q -n 1 --basetemp=$(CURDIR)/temporary \\
\t\ttests/test_model.py tests/test_racks.py
pipe:
\t@mkfifo pipe
"""


@pytest.fixture
def run(tmp_path):
    require("make", "apt-get install make")
    (tmp_path / "Makefile").write_text(MAKEFILE)

    def run(*words):
        command = [sys.executable, stages.__file__, *words]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
        return done.returncode, re.findall(r"^(\w+) +(\w+) in +\d+ s", done.stdout, re.MULTILINE), done.stdout

    return run


def test_a_failed_stage_ends_the_run(run):
    assert (1, [("bad", "FAILED")]) == run("bad", "good")[:2]


def test_a_run_that_keeps_going_still_fails(run):
    assert (1, [("bad", "FAILED"), ("good", "passed")]) == run("--keep-going", "bad", "good")[:2]


def test_a_stage_that_fails_beside_another_fails_the_run_and_shows_its_output(run):
    status, outcomes, output = run("good+bad")

    assert (1, [("good", "passed"), ("bad", "FAILED")]) == (status, outcomes)
    assert "output of bad" in output


def test_a_failure_ends_its_lane_unless_the_run_keeps_going(run):
    assert (1, [("good", "passed"), ("bad", "FAILED")]) == run("good+bad,pipe")[:2]
    assert (1, [("bad", "FAILED"), ("good", "passed")]) == run("--keep-going", "bad,good")[:2]


def test_stages_joined_by_a_plus_run_at_the_same_time(run):
    status, _, output = run("pipe", "writer+reader")

    assert 0 == status
    assert "through the pipe" in output


def test_a_target_of_two_lanes_runs_once_in_the_lane_that_is_free_first(run):
    status, outcomes, _ = run("pipe", "reader,writer+writer")

    assert (0, ["pipe", "reader", "writer"]) == (status, [target for target, _ in outcomes])


@pytest.mark.slow
def test_the_time_of_each_test_file_is_kept_once_and_printed(run, tmp_path):
    status, _, output = run("tests")

    kept = [line.split("\t")[2] for line in (tmp_path / ".cache/times/tests.tsv").read_text().splitlines()]
    assert (0, ["tests/test_model.py", "tests/test_racks.py"]) == (status, sorted(kept))
    assert re.search(
        r"^ +\d+\.\d s of CPU in +\d+\.\d s  tests/test_racks.py \(tests\)$", output, re.MULTILINE
    )

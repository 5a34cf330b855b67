"""The case `stalls` has a row for each API, and refuses to be silent about one that it lacks."""

import json
import subprocess
import sys

import pytest

from bench.brokers import ROOT
from bench.stalls.case import apis_without_row
from bench.stalls.stage import NAMES, SERVED, Row


def test_an_api_without_a_row_is_named():
    rows = [Row("", None, key) for key in SERVED if NAMES[key][1] != "EndTxn"]

    assert ["EndTxn"] == apis_without_row(rows)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the bench reads /proc")
def test_all_scenes_run_and_leave_no_api_out(tmp_path):
    options = ["--only", "stalls", "--source", "--size", "20", "--data", str(tmp_path)]

    run = subprocess.run(
        [sys.executable, "-m", "bench", *options], cwd=ROOT, capture_output=True, text=True, timeout=600
    )

    assert 0 == run.returncode, run.stdout + run.stderr
    (result,) = tmp_path.glob("*.json")
    assert {"stall Produce: 20 partitions", "load groups"} <= json.loads(result.read_text())["metrics"].keys()

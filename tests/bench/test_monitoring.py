"""The case `monitoring` gives all its figures, and its CPU meter counts child processes."""

import json
import os
import subprocess
import sys

import pytest

from bench import machine
from bench.brokers import ROOT
from bench.metrics import BY_KEY

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the bench reads /proc")

BUSY_CHILD = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"


@pytest.mark.slow
def test_the_meter_counts_a_child_process_while_it_runs_and_after_its_end():
    cpu_s = machine.work_meter(os.getpid())
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", BUSY_CHILD], **pipes) as child:
        child.stdout.readline()
        while_running = cpu_s()
        child.communicate(b"\n")

    assert min(while_running, cpu_s()) > 0.25


@pytest.mark.long
def test_the_case_gives_all_its_figures(tmp_path):
    options = [
        "--only",
        "monitoring",
        "--peer",
        "kbroker",
        "--source",
        "--quick",
        "--no-touch",
        "--size",
        "200",
        "--data",
    ]

    run = subprocess.run(
        [sys.executable, "-m", "bench", *options, tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=600,
    )

    assert 0 == run.returncode, run.stdout + run.stderr
    (result,) = tmp_path.glob("*.json")
    assert {key for key in BY_KEY if key.startswith("monitoring")} == json.loads(result.read_text())[
        "metrics"
    ].keys()

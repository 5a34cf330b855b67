"""The case `profiles`: its verdicts, and that each driver runs each profile."""

import json
import subprocess
import sys

import pytest

from bench.brokers import ROOT
from bench.profiles.case import WITH_FSYNC, cells
from bench.profiles.table import CLIENTS, PROFILES
from tests.compat.registry import require_go
from tests.support.clients import require

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="the bench reads /proc")


def measured(folder, *options):
    """Run the case on kbroker alone, and return the profile and client of each row that has both figures."""
    command = [sys.executable, "-m", "bench", "--only=profiles", "--source", "--peer=kbroker", "--no-touch"]
    command += ["--rounds=1", "--seconds=0.05", f"--data={folder}", *options]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert 0 == run.returncode, run.stdout + run.stderr
    (result,) = folder.glob("*.json")
    metrics = json.loads(result.read_text())["metrics"]
    return [
        tuple(key.split()[1:])
        for key, of in metrics.items()
        if {"kbroker", WITH_FSYNC} == of["median"].keys()
    ]


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [
        ({"kafka": [2], "kbroker": [1, 2, 90], WITH_FSYNC: [50]}, ("2.00", "2.00", "1.00x", "50.00", "")),
        ({"kafka": [2], "kbroker": [4]}, ("2.00", "4.00", "2.00x", "", "above the aim, loop 25% busy")),
        ({"kafka": [2], "kbroker": [5]}, ("2.00", "5.00", "2.50x", "", "missed, loop 25% busy")),
        ({"kbroker": [5]}, ("", "5.00", "", "", "")),
    ],
)
def test_a_row_is_judged_by_its_medians_without_fsync(rounds, expected):
    assert expected == cells(rounds, "kafka", 0.25)


@on_linux
@pytest.mark.slow
def test_single_profiles_and_clients_can_be_chosen(tmp_path):
    require("aiokafka", "pip install aiokafka")

    rows = measured(tmp_path, "--profiles=long-wait,min-bytes", "--clients=aiokafka")

    assert [("long-wait", "aiokafka"), ("min-bytes", "aiokafka")] == rows


@on_linux
@pytest.mark.long
@pytest.mark.timeout(660)  # the first run builds the Go program
def test_each_client_runs_each_profile(tmp_path):
    require_go()
    require("javac", "apt-get install default-jdk-headless")

    assert [(profile.name, client.name) for profile in PROFILES for client in CLIENTS] == measured(tmp_path)

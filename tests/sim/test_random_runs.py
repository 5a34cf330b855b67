"""The random runs repeat exactly, find planted defects, and notice a kind of fault that never happens."""

import os
import re
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.sim.__main__ import COVERING_SEEDS_MIN, main, report
from tests.sim.defects import planted
from tests.sim.faults.kinds import GROUPS, KINDS, kinds_named
from tests.sim.runs.run import IDLE_SHARE, UNSYNCED_SHARE, WORK, Outcome, has_mode, run_seed


@pytest.mark.parametrize(
    "defect, harm",
    [
        pytest.param("vote-before-fsync", "sent before its fsync: Vote", marks=pytest.mark.long),
        pytest.param("answer-before-fsync", "not on a majority of disks", marks=pytest.mark.long),
        ("answer-before-the-kernels-write", "not on a majority of disks"),
        pytest.param("tail-never-written", "not on a majority of disks|record lost", marks=pytest.mark.long),
        pytest.param(
            "retirement-ends-with-its-pace", "not on a majority of disks|record lost", marks=pytest.mark.long
        ),
        pytest.param("election-outside-the-set", "record lost", marks=pytest.mark.long),
        pytest.param("marker-before-decision", "marker before its decision", marks=pytest.mark.long),
        pytest.param("acceptance-not-stored", "acknowledgement not stored", marks=pytest.mark.long),
        pytest.param("reopening-counts-as-the-write", "acknowledgement not stored", marks=pytest.mark.long),
        pytest.param("released-records-dropped", "shared record forgotten", marks=pytest.mark.long),
        pytest.param("added-partitions-begin-at-the-end", "job without acceptance", marks=pytest.mark.long),
        pytest.param("added-partitions-get-no-offsets", "record skipped", marks=pytest.mark.long),
        pytest.param("paused-records-dropped", "job without acceptance", marks=pytest.mark.long),
        pytest.param("session-stays-at-a-former-leader", "fetch session stalls", marks=pytest.mark.long),
        pytest.param("open-transactions-shared", "uncommitted record acquired", marks=pytest.mark.long),
        pytest.param("deletion-waits-for-one-follower", "deletion lost", marks=pytest.mark.long),
        pytest.param("clock-jump-counts-at-once", "record lost|record skipped", marks=pytest.mark.long),
    ],
)
def test_a_planted_defect_is_found_within_50_seeds(defect, harm):
    with planted(defect):
        assert any(re.search(harm, run_seed(seed).failure or "") for seed in range(50))


@pytest.mark.parametrize(
    "defect, harm, mode, share",
    [
        (
            "unknown-producers-refused",
            "needless error: .* Produce .* NOT_ENOUGH_REPLICAS",
            "idle",
            IDLE_SHARE,
        ),
        pytest.param(
            "shortened-follower-stays-admitted",
            "deleted key is back",
            "unsynced",
            UNSYNCED_SHARE,
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_planted_defect_that_needs_a_mode_is_found_within_50_seeds(defect, harm, mode, share):
    seeds = [seed for seed in range(50) if has_mode(seed, mode, share)]
    with planted(defect):
        assert any(re.search(harm, run_seed(seed).failure or "") for seed in seeds)


@pytest.mark.parametrize(
    "switched_off, kinds, harm",
    [
        ("kbroker.cluster.isolation.Isolation._is_cut_off", ["two-way partition"], "outage"),
        pytest.param(
            "kbroker.storage.health.DirectoryHealth.damage_found",
            ["flipped bit"],
            "not repaired",
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_fault_that_the_brokers_do_not_notice_is_found_within_50_seeds(switched_off, kinds, harm):
    with patch(switched_off, return_value=False):
        runs = (run_seed(seed, kinds=kinds, fault_seconds=2, staying_share=1) for seed in range(50))
        assert any(harm in (each.failure or "") for each in runs)


def test_faults_are_chosen_by_kind_and_by_group():
    assert ("kill", *GROUPS["damage"]) == kinds_named(["damage", "kill"])


def test_a_seed_gives_the_same_traffic_in_another_process_with_other_hashes():
    other = subprocess.run(
        [sys.executable, "-m", "tests.sim", "--seed", "7", "--seconds", "3"],
        cwd=Path(__file__).parents[2],
        env=os.environ | {"PYTHONHASHSEED": "12345"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert run_seed(11, fault_seconds=3).digest not in other.stdout
    assert run_seed(7, fault_seconds=3).digest in other.stdout, other.stderr


@pytest.mark.long
def test_a_broker_without_fsync_may_find_damage_in_a_file_whose_fsync_failed():
    assert run_seed(77).failure is None


def test_runs_fail_if_one_kind_of_fault_never_took_effect(capsys):
    counts = Counter([*KINDS, *WORK])
    outcomes = [Outcome(seed, 1.0, 1, counts, "", None) for seed in range(COVERING_SEEDS_MIN)]
    assert report(outcomes, KINDS)

    del counts["pause"]

    assert not report(outcomes, KINDS)
    assert "never happened: pause" in capsys.readouterr().out


@pytest.mark.parametrize("option, hints", [("--first", 1), ("--seed", 0)])
def test_the_command_that_repeats_a_failure_is_printed_unless_it_is_running(option, hints, capsys):
    failure = Outcome(7, 1.0, 1, Counter(), "", "a record was lost")
    arguments = [option, "7", "--seeds", "1"]

    with (
        patch("sys.argv", ["tests.sim", *arguments]),
        patch("tests.sim.__main__.run_seed", return_value=failure),
        patch("tests.sim.__main__.ProcessPoolExecutor", lambda *_, **__: ThreadPoolExecutor(1)),
    ):
        assert 1 == main()

    assert hints == capsys.readouterr().out.count(f"-m tests.sim {' '.join(arguments)} --seed 7\n")

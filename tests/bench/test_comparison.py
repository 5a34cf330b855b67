"""Two builds of kbroker, measured in turns."""

from __future__ import annotations

import random
import statistics
import subprocess

import pytest

from bench import comparison
from bench.builds import build_of
from bench.comparison import spread_of
from bench.metrics import BEFORE, BY_KEY
from tests.support.clients import require


def verdict(key: str, before: list[float], now: list[float]) -> str:
    (row,) = comparison.rows({key: {BEFORE: before, "kbroker": now}})
    return row[-1]


def test_a_spread_that_holds_one_shows_no_difference():
    assert "no difference" == verdict("sync1_cpu", [10, 11, 10, 9, 10, 11], [11, 10, 10, 10, 9, 11])


@pytest.mark.parametrize(("key", "said"), [("sync1_cpu", "WORSE"), ("sync1", "better")])
def test_a_spread_above_one_is_worse_for_cost_and_better_for_speed(key, said):
    assert said == verdict(key, [10.0] * 6, [11.0] * 6)


@pytest.mark.parametrize(("now", "said"), [(899.0, "lower"), (901.0, "higher")])
def test_a_different_request_rate_of_the_load_is_neither_better_nor_worse(now, said):
    assert said == verdict("services_300_fetches", [900.0] * 6, [now] * 6)


def test_the_row_holds_both_medians_and_the_ratio_of_the_pairs():
    (row,) = comparison.rows({"sync1_cpu": {BEFORE: [10.0, 20.0, 30.0], "kbroker": [11.0, 22.0, 33.0]}})

    assert (
        BY_KEY["sync1_cpu"].title,
        "us/request",
        "20.0",
        "22.0",
        "1.100",
        "1.100 to 1.100",
        "WORSE",
    ) == row


def test_a_metric_that_one_build_lacks_has_no_row():
    assert [] == list(comparison.rows({"sync1": {"kbroker": [1.0]}}))


def test_the_spread_holds_the_true_median_in_most_of_many_samples():
    """95 of 100 by its definition; 930 of 1,000 leave room for this seed."""
    chance = random.Random(1)
    held = 0
    for _ in range(1_000):
        spread = spread_of([chance.lognormvariate(0, 0.1) for _ in range(12)])  # its median is 1
        held += spread.low <= 1 <= spread.high

    assert held >= 930


def test_extremes_are_left_out_of_the_spread_of_many_rounds():
    ratios = [1.0 + n / 100 for n in range(12)]

    assert (statistics.median(ratios), ratios[2], ratios[9]) == spread_of(ratios)


def test_a_revision_is_taken_from_the_repository_and_kept(tmp_path):
    def git(*words: str) -> None:
        identity = ["-c", "user.name=a", "-c", "user.email=a@localhost"]
        subprocess.run(["git", *identity, *words], cwd=tmp_path, check=True, capture_output=True, timeout=30)

    require("git", "apt-get install git")
    git("init", "-q")
    (tmp_path / "one.py").write_text("1")
    git("add", "one.py")
    git("commit", "-q", "-m", "one")
    (tmp_path / "one.py").write_text("2")
    git("commit", "-q", "-a", "-m", "two")

    first = build_of("HEAD~1", root=tmp_path, compiled=False)

    assert "1" == (first / "one.py").read_text()
    assert first == build_of("HEAD~1", root=tmp_path, compiled=False)


def test_an_unknown_revision_is_named(tmp_path):
    require("git", "apt-get install git")
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True, timeout=30)

    with pytest.raises(ValueError, match="no revision 'nowhere'"):
        build_of("nowhere", root=tmp_path, compiled=False)

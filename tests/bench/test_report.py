"""The table says what was reached and what was missed."""

from __future__ import annotations

import json

import pytest

from bench import report
from bench.__main__ import run
from bench.cases import FRESH, KBROKER_ONLY, LOADED
from bench.clusters import Cluster
from bench.common import Bench
from bench.metrics import (
    BEFORE,
    BY_KEY,
    CLOUD,
    LOCAL,
    METRICS,
    RATIOS_TO_BEFORE,
    SEGMENT_SYNCS_MAX,
    WRITE_CALLS_MAX,
)
from bench.options import options


def row(key: str, values: dict[str, dict[str, list[float]]], busy: dict[str, dict[str, float]] | None = None):
    return next(r for r in report.rows(values, busy or {}) if r[0] == BY_KEY[key].title)


@pytest.mark.parametrize(("ours", "verdict"), [(180.0, "reached"), (179.0, "missed")])
def test_a_rate_is_reached_from_its_ratio_on(ours, verdict):
    assert verdict == row("produce", {"produce": {"kafka": [100.0], "kbroker": [ours]}})[-1]


@pytest.mark.parametrize(("ours", "verdict"), [(0.3, "reached"), (0.41, "missed")])
def test_a_limit_counts_beside_the_ratio(ours, verdict):
    assert verdict == row("start", {"start": {"kafka": [9.0], "kbroker": [ours]}})[-1]


def test_the_median_of_the_rounds_counts():
    found = row("produce", {"produce": {"kafka": [1.0, 100.0, 110.0], "kbroker": [150.0]}})

    assert ("100", "150", "1.50x") == found[2:5]


def test_fsync_is_compared_with_kafka_without_it():
    values = {"txn1": {"kafka": [100.0], "kbroker": [200.0]}, "fsync_txn1": {"kbroker": [110.0]}}

    assert ("1.10x", "reached") == (row("fsync_txn1", values)[4], row("fsync_txn1", values)[-1])


def verdicts(values: dict[str, dict[str, list[float]]]) -> list[tuple[str, ...]]:
    return [(found[0].strip(), *found[-2:]) for found in report.rows(values, {}) if found[-1]]


@pytest.mark.parametrize(("ours", "verdict"), [(17.0, "reached"), (17.1, "missed")])
def test_a_keyed_median_with_fsync_is_held_against_kbroker_without_it_and_against_kafka(ours, verdict):
    values = {
        "keyed1_10k_p50": {"kafka": [20.0], "kbroker": [10.0]},
        "keyed1_fsync_10k_p50": {"kbroker": [ours]},
    }

    assert [
        ("required: compared with kbroker without fsync", "<= 1.5x + 2 ms", verdict),
        ("goal: compared with Kafka without fsync", "<= 1x", "reached"),
    ] == verdicts(values)


@pytest.mark.parametrize(("ours", "verdict"), [(12.0, "reached"), (12.1, "missed")])
def test_the_cpu_of_a_keyed_load_is_held_against_the_older_build(ours, verdict):
    values = {"keyed1_fsync_10k_gb_cpu": {BEFORE: [10.0], "kbroker": [ours]}}

    assert [("required: compared with the older build", "<= 1.2x", verdict)] == verdicts(values)


@pytest.mark.parametrize(
    ("disk", "target", "verdict"), [(LOCAL, "<= 0.6x", "reached"), (CLOUD, "<= 0.4x", "missed")]
)
def test_the_99th_percentile_has_a_target_for_each_disk_and_the_median_pair_counts(disk, target, verdict):
    values = {"keyed1_fsync_10k_p99": {BEFORE: [10.0, 40.0, 100.0], "kbroker": [5.0, 4.0, 60.0]}}

    assert [("0.50x", target, verdict)] == [found[4:] for found in report.rows(values, {}, disk) if found[-1]]


def test_each_target_of_a_keyed_load_names_a_row_that_is_measured():
    assert {f"{key}_gb_cpu" for key in SEGMENT_SYNCS_MAX | WRITE_CALLS_MAX} <= BY_KEY.keys()
    assert RATIOS_TO_BEFORE.keys() <= BY_KEY.keys()


def test_two_builds_take_turns_at_each_keyed_row(monkeypatch, tmp_path):
    turns = []
    monkeypatch.setitem(FRESH, "keyed", lambda bench, name: turns.append((bench.keyed.rows[0].name, name)))
    asked = options(["--before=HEAD", "--only=keyed", "--rows=lz4,paused,16k", "--setups=one", "--rounds=2"])
    bench = Bench(1.0, 2, tmp_path, "python", {}, None, say=lambda line: None, keyed=asked.keyed)

    assert [] == run(bench, [BEFORE, "kbroker"], asked)
    assert [(row, name) for row in ("lz4", "16k") for name in (BEFORE, "kbroker", "kbroker", BEFORE)] == turns


@pytest.mark.parametrize(("name", "value"), [("kbroker", "chosen"), (BEFORE, "usual")])
def test_an_option_reaches_todays_build_only_alone_and_in_a_cluster(name, value, monkeypatch, tmp_path):
    commands = []
    monkeypatch.setattr("subprocess.Popen", lambda command, **_: commands.append(command))
    chosen = dict(options(["--option", "some.name=chosen"]).option)
    bench = Bench(1.0, 1, tmp_path, "python", {name: tmp_path}, None, say=lambda line: None, options=chosen)
    single = bench.new_peer(name, config={"some.name": "usual"})
    single.prepare()

    single.launch()
    Cluster(bench, name, fsync=True, config={"some.name": "usual"}).launch()

    assert [f"some.name={value}"] * 4 == [word for each in commands for word in each if "some.name" in word]


def test_one_broker_alone_gives_figures_without_a_ratio():
    assert ("", "200", "") == row("produce", {"produce": {"kbroker": [200.0]}})[2:5]


def test_a_client_that_uses_all_its_cpu_is_marked_as_busy():
    values = {"fetch": {"kafka": [100.0], "kbroker": [100.0]}}

    assert "reached (client busy)" == row("fetch", values, {"fetch": {"kafka": 0.97, "kbroker": 0.5}})[-1]


@pytest.mark.slow
def test_every_page_holds_every_metric_that_was_measured():
    values = {metric.key: {"kafka": [1.0], "kbroker": [1.0], BEFORE: [1.0]} for metric in METRICS}

    page = report.markdown([(report.HEADINGS, list(report.rows(values, {})))], {"date": "today"}, ["a note"])

    assert all(metric.title in page for metric in METRICS)
    assert set(BY_KEY) == set(json.loads(report.as_json(values, {}, {}))["metrics"])
    plain = report.plain(report.HEADINGS, list(report.rows(values, {})))
    assert all(metric.title in plain for metric in METRICS)


def test_case_names_are_unique():
    assert not FRESH.keys() & LOADED.keys()
    assert KBROKER_ONLY <= FRESH.keys()

"""The run behind the manual's figures, and the tables and the chart that are written from its result."""

from __future__ import annotations

import re
from contextlib import nullcontext
from dataclasses import fields
from functools import partial
from xml.etree import ElementTree

import pytest
import yaml

from bench.cases import FRESH, LOADED, SIDE_BY_SIDE
from bench.common import Bench
from bench.metrics import BY_KEY
from bench.options import options
from bench.page import __main__ as command
from bench.page import chart, lines, monitoring, plan, request_costs, run, sizing, slow_core, text
from bench.page.result import NO_RESULT, Method, Result
from bench.service_rows import CLUSTER_ROWS, ONE, SECURED_CLUSTER, THREE, THREE_SECURED, warm_up_key


def empty_result(**method):
    ones = dict.fromkeys((field.name for field in fields(Method)), 1)
    return Result(
        Method(**ones | {"kafka": "4.4.0", "trial": [], "shorter_s": {}, "kafka_cluster_warm_s": {}} | method)
    )


def result_with(kafka=(), kbroker=(), **others):
    """Return the result of a run with these figures: a list of rounds, or one round."""
    result = empty_result()
    for broker, figures in ({"kafka": kafka, "kbroker": kbroker} | others).items():
        for key, value in dict(figures).items():
            rounds = value if isinstance(value, list) else [value]
            result.take(broker, {key: len(rounds)}, {key: {broker: rounds}}, [])
    return result


def service_figures():
    """Return rows in which requests cost 300, 100 and 150 µs on one broker, and twice as much on three."""
    figures = {}
    mixes = ((2, 200, 20, 2.36), (300, 0, 0, 9.0), (290, 1000, 20, 19.0), (280, 900, 800, 29.4))
    for setup, factor in ((ONE, 1), (THREE, 2)):
        for row, (produces, fetches, commits, cpu) in zip(
            request_costs.source_rows(setup), mixes, strict=True
        ):
            figures |= {f"{row.key}_produces": produces, f"{row.key}_fetches": fetches}
            figures |= {f"{row.key}_commits": commits, row.total_cpu_key: cpu * factor}
    return figures


def whole_result():
    """Return the result of a run in which each step gave all its figures."""
    result = empty_result()
    figures = dict.fromkeys(BY_KEY, 3.0) | service_figures()
    values = {key: {broker: [value] for broker in plan.ALL} for key, value in figures.items()}
    for load in LOADS:
        for broker in load.brokers:
            result.take(broker, dict.fromkeys(load.figures, 1), values, [])
    return result


LOADS = [load for step in plan.STEPS for load in step.loads]
COMPARED = [
    *(line for _, some in lines.COMPARED.values() for line in some),
    *lines.README,
    lines.README_SINGLE,
]
WHOLE = whole_result()
WHERE_SYNCING_MATTERS = {"produce", "sync1", "sync16", "e2e_p50", "keyed1_full", "keyed1_10k_writes"}


def beside_synced(line):
    return line.verdict(WHOLE, "kbroker", plan.KAFKA_SYNCED)


def rows(result, block):
    return text.blocks(result)[block].splitlines()[2:]


# -- the plan


def test_the_steps_name_cases_of_the_bench_and_rows_that_their_set_ups_have():
    assert set(plan.CASES) <= FRESH.keys() | LOADED.keys() | SIDE_BY_SIDE.keys()
    assert all(load.setup(broker).has(load.row) for load in LOADS if load.row for broker in load.brokers)


def test_the_steps_measure_each_row_of_the_pages():
    alone = [*(line for some in lines.ALONE.values() for line in some), *sizing.CAPACITIES, *lines.DISK]

    assert [] == [line for line in COMPARED if line.verdict(WHOLE, "kbroker") is None]
    assert [] == [line.key for line in lines.README if line.verdict(WHOLE, "uncompiled") is None]
    assert [] == [line for line in COMPARED if line.key in WHERE_SYNCING_MATTERS and not beside_synced(line)]
    assert [] == [line for line in alone if WHOLE.median("kbroker", line.key) != 3.0]
    for block, wanted in {
        "costs": sizing.COSTS,
        "gke": sizing.GKE_LOADS,
        "control": lines.CONTROLLED,
        "distance": lines.DISTANCE,
        "services": lines.SERVICES,
        "gke-clients": sizing.GKE_LIGHT_LOADS,
    }.items():
        assert len(wanted) == len(rows(WHOLE, block))


def test_each_load_has_all_rounds_unless_one_call_is_enough():
    once = [load.case for load in LOADS if sorted(load.turns(3)) != sorted(3 * load.brokers)]

    assert ["distance", "failover", "silence", "partitions", "many-brokers"] == once


def test_the_run_is_planned_to_take_less_than_80_minutes_and_55_more_for_small_clients_and_monitoring():
    services_s, monitoring_s = (
        sum(step.seconds(3) for step in plan.STEPS if step.loads[0].case == case)
        for case in ("services", "monitoring")
    )

    assert services_s <= 45 * 60
    assert monitoring_s < 10 * 60
    assert sum(step.seconds(3) for step in plan.STEPS) - services_s - monitoring_s < 80 * 60


def test_both_kafkas_take_turns_if_kafka_is_chosen_and_only_the_second_syncs(tmp_path):
    asked = options(["--page", "--only=produce"])
    bench = Bench(3.0, 3, tmp_path, "python", {}, None, say=print)

    (step,) = plan.steps(["kafka"], asked.only, asked.keyed)

    assert [{}, {"log.flush.interval.messages": "1"}] == [
        bench.new_peer(name)._config for name in step.brokers
    ]


def test_each_latency_of_three_brokers_has_its_control():
    latencies = {line.key for line in lines.ALONE["replicas"] if line.key.endswith("_p99")}

    assert latencies <= {line.key for line in lines.CONTROLLED}
    assert all(row.endswith("| 3.0 | 3.0 |") for row in rows(WHOLE, "control"))


def test_the_command_line_narrows_the_steps():
    asked = options(["--page", "--only=deployed,silence", "--rows=10k", "--setups=one,one-fsync"])

    steps = plan.steps(["kafka", "kbroker"], asked.only, asked.keyed)

    assert [
        (("kafka", "kbroker"), "deployed1_10k"),
        (("kbroker",), "silence"),
    ] == [(step.brokers, step.title) for step in steps]


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--page", "--before=HEAD"], "Remove --before"),
        (["--page", "--only=shares"], "--page does not include shares"),
        (["--page", "--fsync"], "Remove --fsync and --option"),
        (["--page", "--option=a=b"], "Remove --fsync and --option"),
        (["--option=a"], "Expected NAME=VALUE"),
        (["--page", "--brokers=3,5"], "Unsupported cluster size 5. Choose from 3, 9, 27"),
        (["--minutes=5"], "--minutes requires --page"),
    ],
)
def test_options_that_do_not_fit_the_page_are_refused(arguments, message, capsys):
    with pytest.raises(SystemExit):
        options(arguments)

    assert message in capsys.readouterr().err


# -- the run


def measured(tmp_path, steps, one_round, brokers=("kbroker",), **more):
    """Run steps with three rounds, and return the result that is saved."""
    bench = Bench(3.0, 3, tmp_path, "python", {}, None, say=lambda line: None)
    steps = [plan.Step((plan.Load(case, brokers, 0),), seconds) for case, seconds in steps.items()]
    running = nullcontext(partial(one_round, bench))
    run.measure(bench, steps, empty_result(), tmp_path / "page.json", started=lambda step: running, **more)
    return Result.from_json((tmp_path / "page.json").read_text())


def next_round(bench, load, broker):
    bench.put(broker, load.case, (1, 5, 2)[len(bench.values.get(load.case, {}).get(broker, ()))])


def test_brokers_take_turns_and_each_round_has_another_one_first(tmp_path):
    order = []

    measured(tmp_path, {"produce": 1}, lambda bench, load, broker: order.append(broker), ("a", "b", "c"))

    assert "abcbcacab" == "".join(order)


def test_a_step_that_fails_in_a_later_round_has_no_result_and_the_next_one_has(tmp_path):
    def one_round(bench, load, broker):
        if load.case == "produce" and bench.values:
            raise ConnectionError
        next_round(bench, load, broker)

    result = measured(tmp_path, {"produce": 1, "fetch": 1}, one_round)

    assert ["no result", 2.0] == [result.median("kbroker", key) for key in ("produce", "fetch")]


def test_a_broker_that_does_not_carry_a_load_is_spared_its_other_rounds(tmp_path):
    order = []

    def one_round(bench, load, broker):
        order.append(broker)
        if (load.case, broker) == ("latency", "a"):
            bench.fell_behind(broker, "e2e", 9.0)

    result = measured(tmp_path, {"latency": 1, "fetch": 1}, one_round, ("a", "b"))

    assert "abbb" + "abbaab" == "".join(order)
    assert "not carried" == result.median("a", "e2e_p50")


def test_a_step_that_does_not_fit_the_time_is_left_out_and_a_shorter_one_runs(tmp_path):
    result = measured(tmp_path, {"produce": 100, "fetch": 50}, next_round, deadline=60, clock=lambda: 0)

    assert [None, 2.0] == [result.median("kbroker", key) for key in ("produce", "fetch")]


def test_an_interrupted_run_keeps_the_steps_that_are_done(tmp_path):
    def one_round(bench, load, broker):
        if load.case == "fetch":
            raise KeyboardInterrupt
        next_round(bench, load, broker)

    with pytest.raises(KeyboardInterrupt):
        measured(tmp_path, {"produce": 1, "fetch": 1}, one_round)

    assert 2.0 == Result.from_json((tmp_path / "page.json").read_text()).median("kbroker", "produce")


# -- the tables


def test_the_rate_of_each_kind_of_kbroker_stands_beside_kafkas():
    result = result_with(
        {"produce": 3000}, {"produce": 2000}, uncompiled={"produce": 1000}, unsynced={"produce": 4500}
    )

    assert [
        "| | unit | Apache Kafka 4.4 | kbroker | uncompiled | without fsync |",
        "|---|---|--:|--:|--:|--:|",
        "| produce | MB/s | 3,000 | 2,000 (1.50x worse) | 1,000 (3.0x worse) | 4,500 (1.50x better) |",
    ] == text.blocks(result)["requests"].splitlines()


@pytest.mark.parametrize(
    "kafka, ours, cell",
    [
        ([100, 100, 101], [106, 107, 107], "107 (1.07x better)"),
        ([85, 100, 101], [102, 107, 120], "107 (within noise)"),
        ([100, 100, 101], [99, 300, 300], "300 <sub>99-300</sub> (within noise)"),
        ([100, 100, 101], [2, 50, 50], "50 <sub>2-50</sub> (2.0x worse)"),
    ],
)
def test_a_row_is_level_within_the_spread_of_its_rounds(kafka, ours, cell):
    result = result_with({"produce": kafka}, {"produce": ours})

    assert [f"| produce | MB/s | 100 | {cell} |"] == rows(result, "requests")


@pytest.mark.parametrize(
    "ours, cell",
    [
        (30, "30 (10.0x better)"),
        (310, "310 (within noise)"),
        (290, "290 (within noise)"),
        (330, "330 (1.10x worse)"),
    ],
)
def test_less_memory_is_better(ours, cell):
    result = result_with({"idle": 300}, {"idle": ours})

    assert [f"| memory after startup | MB | 300 | {cell} |"] == rows(result, "start")


@pytest.mark.parametrize(
    "overloaded, cells", [("kafka", "not carried | 8.0"), ("kbroker", "8.0 | not carried")]
)
def test_a_broker_that_does_not_carry_a_load_is_shown_so_in_table_and_chart(overloaded, cells):
    result = empty_result()
    for broker, key in (("kafka", "keyed1_wide"), ("kbroker", "keyed1_fsync_wide")):
        values = {} if broker == overloaded else {f"{key}_p50": {broker: [8.0]}}
        result.take(broker, {"keyed1_wide*": 1}, values, [(overloaded, key)])

    assert f"| 1,000 partitions: median | ms | {cells} |" == rows(result, "keyed")[0]
    assert f">{overloaded}: not carried<" in chart.drawn(result).lower()


def test_a_row_is_lost_also_if_kafkas_figure_is_zero():
    result = result_with(
        {"keyed1_10k_writes": 0}, {"keyed1_10k_writes": 900}, unsynced={"keyed1_10k_writes": 0}
    )

    assert rows(result, "keyed")[0].endswith("| 0 | 900 (far worse) | 0 (within noise) |")
    assert 1 == chart.drawn(result).count("lost lost-line")


def test_a_growth_of_memory_below_zero_is_no_figure():
    result = result_with({"connection_kb": -1.4}, {"connection_kb": 2.9})

    assert ["| memory per idle connection | KB | within the noise | 2.90 |"] == rows(result, "start")


def test_the_kafka_that_syncs_has_the_last_column_and_changes_no_other_verdict():
    figures = {"sync1": 9000, "fetch": 100}, {"sync1": 3000, "fetch": 100}
    plain, result = result_with(*figures), result_with(*figures, **{plan.KAFKA_SYNCED: {"sync1": 1500}})

    assert [
        "| | unit | Apache Kafka 4.4 | kbroker | Kafka with fsync |",
        "|---|---|--:|--:|--:|",
        "| fetch | MB/s | 100 | 100 (within noise) | |",
        "| round trips, 1 connection | requests/s | 9,000 | 3,000 (3.0x worse) | 1,500 (kbroker 2.0x better) |",
    ] == text.blocks(result)["requests"].splitlines()
    assert text.blocks(result)["summary"].endswith(text.blocks(plain)["summary"])
    assert chart.drawn(plain) == chart.drawn(result)


@pytest.mark.parametrize("block", ["readme", "summary"])
def test_the_column_of_the_kafka_that_syncs_is_explained_only_if_the_run_has_it(block):
    assert "This setting is uncommon" in text.blocks(WHOLE)[block]
    assert "This setting is uncommon" not in text.blocks(result_with({"sync1": 2}, {"sync1": 1}))[block]


def test_each_cluster_size_has_a_column_and_one_that_failed_says_so():
    result = empty_result()
    values = {"brokers3_pause": {"kbroker": [4.5]}, "brokers9_pause": {"kbroker": [5.0]}}
    result.take("kbroker", {"brokers*": 1}, values, [])

    assert "| s | 4.5 | 5.0 | no result |" in text.blocks(result)["many-brokers"]
    assert NO_RESULT not in text.blocks(WHOLE)["many-brokers"]
    assert "" == text.blocks(empty_result())["many-brokers"]


@pytest.mark.parametrize("busy", plan.DEFAULTS)
def test_a_row_of_distance_is_left_out_if_either_broker_lacks_cpu(busy):
    spare = {"distance2_p50": 9, "distance2_p50_load": 30, "distance70_p50": 180, "distance70_p50_load": 70}
    result = result_with(**dict.fromkeys(plan.DEFAULTS, spare) | {busy: spare | {"distance2_p50_load": 71}})

    assert [
        "| end to end at 70 ms | ms | 180.0 | 180.0 |",
        "",
        "Omitted because the machine ran out of CPU: end to end at 2 ms.",
    ] == rows(result, "distance")


def test_a_run_without_the_case_of_distance_has_no_table_of_it():
    assert "" == text.blocks(empty_result())["distance"]


def test_a_table_of_which_nothing_was_attempted_says_so():
    assert "The run did not measure this." == text.blocks(result_with())["wide"]


def test_the_summary_counts_the_lost_rows_of_the_defaults():
    kafka = {"produce": 100, "sync1": 100, "sync16": 100, "idle": 100, "fetch": 100}
    ours = {"produce": 50, "sync1": 50, "sync16": 101, "idle": 50}

    assert (
        "better in 1, worse in 2, and within noise in 1."
        in text.blocks(result_with(kafka, ours, unsynced={"fetch": 200}))["summary"]
    )


@pytest.mark.parametrize("full, cells", [(282, "140 | 560 | 33"), (40, "20 | 80 | 20")])
def test_the_sizing_plans_half_of_a_core_and_half_of_a_disk_that_gets_each_byte_twice(full, cells):
    assert [f"| batches of 64 KiB | {cells} |"] == rows(result_with({}, {"produce": full}), "capacities")


@pytest.mark.parametrize(
    "full, writes, cells",
    [
        (20, 1000, "40 MB/s, 2,000 IOPS | 10 GiB | 1,010 GiB"),
        (20, 2100, "40 MB/s, 4,200 IOPS | 200 GiB | 1,010 GiB"),
        (160, 1000, "320 MB/s, 2,000 IOPS | 590 GiB | 8,050 GiB"),
    ],
)
def test_a_disk_of_gke_is_as_large_as_its_throughput_or_its_writes_need(full, writes, cells):
    result = result_with(
        {}, {"deployed3_full": full, "deployed3_full_cpu": 70, "deployed3_full_writes": writes}
    )

    assert [f"| {full // 2} MB/s, same configuration | 2 and 4 GiB | {cells} |"] == rows(result, "gke")


def test_the_readme_adds_the_worst_row_of_all_tables_and_shows_no_ranges():
    kafka = {"sync1": [80, 100, 120], "produce": 300, "keyed1_lz4": 400, "fetch": 1}
    result = result_with(kafka, {"sync1": [30, 50, 50], "produce": 100, "keyed1_lz4": 100, "fetch": 100})

    assert [
        "| one producer that waits for each acknowledgement (requests/s) | 100 | 50 (2.0x worse) |",
        "| keys and many partitions, lz4 (MB/s) | 400 | 100 (4.0x worse) |",
    ] == rows(result, "readme")


def test_the_readme_gives_the_row_of_disk_writes_a_name_that_needs_no_title():
    result = result_with({"keyed1_10k_writes": 50}, {"keyed1_10k_writes": 500})

    assert [
        "| disk writes for 10,000 records/s in 100 partitions (writes/s) | 50 | 500 (10.0x worse) |"
    ] == rows(result, "readme")


def test_the_readme_compares_the_defaults_and_then_the_brokers_with_the_same_durability():
    result = result_with({"sync1": 400, "idle": 300}, {"sync1": 200, "idle": 30})
    for broker, figure in {plan.UNSYNCED: 1200.0, plan.KAFKA_SYNCED: 50.0}.items():
        result.take(broker, {"sync1": 1}, {"sync1": {broker: [figure]}}, [])
    name = "one producer that waits for each acknowledgement (requests/s)"

    defaults, same, _ = (each.splitlines() for each in text.blocks(result)["readme"].split("\n\n"))

    assert "| with default settings | Apache Kafka 4.4 | kbroker |" == defaults[0]
    assert [
        "| memory after startup (MB) | 300 | 30 (10.0x better) |",
        f"| {name} | 400 | 200 (2.0x worse) |",
    ] == defaults[2:]
    assert same[0].endswith(
        "| Kafka without fsync | kbroker without fsync | Kafka with fsync | kbroker with fsync |"
    )
    assert [f"| {name} | 400 | 1,200 (3.0x better) | 50 | 200 (4.0x better) |"] == same[2:]


def test_the_readme_does_not_repeat_a_row_of_its_own_that_is_the_worst():
    result = result_with({"sync1": 400, "produce": 300}, {"sync1": 100, "produce": 100})

    assert lines.of_readme(result) == (*lines.README, lines.README_SINGLE)


def test_a_trial_is_marked_in_readme_page_and_chart():
    result = empty_result(trial=["kbroker is not compiled"])
    shown = [text.blocks(result)["readme"], text.blocks(result)["summary"], chart.drawn(result)]

    assert all("A trial, not a measurement" in each for each in shown)


# -- many small clients


def test_the_command_line_selects_service_rows():
    asked = options(["--page", "--only=services", "--service-rows=300,three-2,three-300-commit"])

    steps = plan.steps(["kafka", "kbroker"], asked.only, asked.keyed, asked.service_rows)

    assert [
        (("kafka", "kbroker"), "services_300"),
        (("kafka", "kbroker"), "services_three-2"),
        (("kbroker",), "services_three-300-commit"),
    ] == [(step.brokers, step.title) for step in steps]


def secured_cluster(cpu, load, p99=10):
    figures = {"cpu_sum": cpu, "load": load, "memory": 200, "p50": 7, "p99": p99}
    return {f"{SECURED_CLUSTER.key}_{name}": value for name, value in figures.items()}


def test_the_steps_measure_each_row_of_three_kafka_nodes():
    assert list(CLUSTER_ROWS) == lines.cluster_rows(WHOLE)
    assert [] == [line for line in lines.of_clusters(WHOLE) if line.verdict(WHOLE, "kbroker") is None]


def test_the_secured_cluster_is_shown_in_readme_page_summary_and_chart():
    result = result_with(secured_cluster(75, 70), secured_cluster(25, 20))
    blocks = text.blocks(result)

    assert "after each poll: CPU | % of a core | 75.0 | 25.0 (3.0x better) |" in blocks["service-clusters"]
    assert [f"| {lines.README_CLUSTER.name} (% of a core) | 75.0 | 25.0 (3.0x better) |"] == rows(
        result, "readme"
    )
    assert "better in 1, worse in 0, and within noise in 3." in blocks["summary"]
    assert "Many small clients on three brokers" in chart.drawn(result)


@pytest.mark.parametrize("busy", plan.DEFAULTS)
def test_a_cluster_row_is_not_compared_with_kafka_if_one_round_saturated_the_machine(busy):
    spare = secured_cluster(25, 20)
    result = result_with(**dict.fromkeys(plan.DEFAULTS, spare) | {busy: secured_cluster(75, [60, 71, 60])})
    blocks = text.blocks(result)

    assert "Omitted because the CPU load was too high: secured, 20 records/s" in blocks["service-clusters"]
    assert "75.0" not in blocks["service-clusters"] + blocks["readme"]
    assert "Of the 0 rows" in blocks["summary"]
    assert "three brokers" not in chart.drawn(result)


def test_the_readme_shows_kbrokers_worst_result_even_if_it_is_in_a_cluster_row():
    result = result_with(secured_cluster(75, 50), secured_cluster(25, 20, p99=300))

    assert rows(result, "readme")[-1].endswith("p99 (ms) | 10.0 | 300.0 (30.0x worse) |")


def test_the_page_says_how_long_kafka_was_warmed_up_or_that_the_time_ran_out(tmp_path):
    def one_round(bench, load, broker):
        bench.values[warm_up_key(THREE_SECURED)] = {"kafka": [431.2]}

    result = measured(tmp_path, {"produce": 1}, one_round)
    result.figures = WHOLE.figures

    assert (
        "The warm-up without TLS had not ended within its limit of 520 s, so Kafka's figures may be too high. "
        "The secured warm-up took 431 s."
    ) in text.blocks(result)["service-clusters"]


def test_the_readme_does_not_show_a_cluster_row_in_which_kafka_failed():
    result = result_with({}, secured_cluster(25, 20))
    result.take("kafka", {f"{SECURED_CLUSTER.key}_*": 1}, {}, [])

    assert lines.README_CLUSTER not in lines.of_readme(result)


def test_a_run_without_three_kafka_nodes_has_no_table_of_them():
    assert "" == text.blocks(result_with({}, service_figures()))["service-clusters"]


def test_request_costs_are_recovered_from_rows_with_different_request_mixes():
    assert ["| Produce | 300 | 600 |", "| Fetch | 100 | 200 |", "| OffsetCommit | 150 | 300 |"] == rows(
        WHOLE, "request-costs"
    )


def test_the_idle_row_keeps_the_cost_of_a_fetch_accurate_when_other_rows_are_noisy():
    # The difference between these two rows alone would give 54 µs instead of 100.
    noisy = {"services_300-producers_cpu": 11, "services_300_cpu": 16.5}

    costs = request_costs.costs_of(result_with({}, service_figures() | noisy), ONE)

    assert pytest.approx(100e-6, rel=0.2) == costs.fetch


@pytest.mark.parametrize(
    "changed",
    [
        {"services_300-commit_cpu": 15},
        {"services_300-commit_commits": 18},
        {"services_300_cpu": 50},
        {"services_300-producers_cpu": []},
    ],
    ids=["commits save CPU", "same request mix", "one row does not fit", "missing row"],
)
def test_no_request_costs_are_published_from_unusable_rows(changed):
    assert NO_RESULT in text.blocks(result_with({}, service_figures() | changed))["request-costs"]


def test_the_worked_example_adds_up_the_requests_on_three_brokers():
    example = text.blocks(result_with({}, service_figures()))["request-example"]

    assert "= 1,040 | 200 | 0.21 |" in example
    assert "about 0.69 cores, or 0.23 per broker" in example
    assert "at least 0.5 cores" in example
    assert "slow" not in example
    assert example.endswith("about 0.45 cores.")


def test_estimates_are_compared_only_with_rows_that_did_not_determine_the_costs():
    row = {"produces": 1000, "fetches": 3000, "commits": 200, "cpu": 40}
    result = result_with({}, service_figures() | {f"services_1000_{key}": row[key] for key in row})

    assert ["| 1,000 records/s | 0.63 | 0.40 |"] == rows(result, "request-estimates")


def test_a_row_without_consumers_has_empty_latency_cells():
    assert "| 300 records/s, no consumers | 9.0 | | | 3 | 300 | 0 | 0 |" in rows(WHOLE, "service-details")


@pytest.mark.parametrize(
    "percent, cells",
    [
        (12.5, "enough | 125m | 250m"),
        (13, "too little headroom | 130m | 500m"),
        (42, "too low | 420m | 1000m"),
    ],
)
def test_the_cpu_limit_on_autopilot_is_compared_with_the_busiest_broker(percent, cells):
    values = yaml.safe_load((command.ROOT / "helm/gke/autopilot.yaml").read_text())
    result = result_with({}, {"services_three-300_cpu": percent})

    assert f"a limit of {values['resources']['limits']['cpu']} " in text.blocks(result)["gke-clients"]
    assert [f"| many small clients, 300 records/s | {cells} |"] == rows(result, "gke-clients")


def test_an_overloaded_row_is_not_used_for_sizing():
    starved = {"services_three-300_cpu": 10, "services_three-300_p50": 50}
    result = result_with({}, service_figures() | starved)

    assert NO_RESULT in text.blocks(result)["request-costs"]
    assert rows(result, "gke-clients")[0].endswith("| unknown | at least 100m | at least 250m |")
    assert "only a lower bound" in rows(result, "gke-clients")[-1]


@pytest.mark.parametrize("median_ms, named", [(8, False), (50, True)])
def test_the_details_of_many_small_clients_name_an_overloaded_row(median_ms, named):
    result = result_with({}, {"services_three-300_cpu": 10, "services_three-300_p50": median_ms})

    assert named == (
        'overloaded in "three brokers, 300 records/s".' in text.blocks(result)["service-details"]
    )


def test_a_run_without_many_small_clients_does_not_keep_the_figures_of_an_earlier_run():
    page = "<!--bench:request-costs-->\nold\n<!--/bench-->"

    assert "\nold\n" not in text.filled(page, result_with({}, {"produce": 100}))
    assert "| Produce | 300 | 600 |" in text.filled(page, WHOLE)


def test_printing_the_service_tables_changes_no_file(clone, capsys):
    assert 0 == command.main([str(clone / "run.json"), "--print-services"], clone)

    assert "| Produce | 300 | 600 |" in capsys.readouterr().out
    assert not (clone / command.STORED).exists()


# -- slow cores


def kafka_on_a_faster_core(times):
    return {key: cpu / times for key, cpu in slow_core.KAFKA_CPU.items()}


@pytest.mark.parametrize(
    "kafka, factor",
    [
        (kafka_on_a_faster_core(2.46), 2.5),
        (kafka_on_a_faster_core(2) | {"fetch_cpu": 0.001, "produce_cpu": 0}, 2),
        (kafka_on_a_faster_core(0.5), 1),
        ({}, 1),
    ],
    ids=["faster machine", "outliers", "slower machine", "run without Kafka"],
)
def test_the_factor_of_a_slow_core_comes_from_kafkas_cpu_usage(kafka, factor):
    result = result_with(kafka, kafka_on_a_faster_core(10))

    assert f"**{factor:g} times**" in text.blocks(result)["slow-core"]


@pytest.mark.parametrize("block", ["capacities", "gke", "gke-clients"])
def test_a_faster_benchmark_machine_does_not_change_the_recommendations(block):
    def on_machine(times):
        rates = {"produce": 240, "deployed3_full": 32}
        cpus = {"keyed1_wide_cpu": 54, "services_three-300_cpu": 24}
        fixed = {"deployed3_full_cpu": 45, "deployed3_full_writes": 400, "keyed1_wide_writes": 1500}
        figures = {key: rates[key] * times for key in rates} | {key: cpus[key] / times for key in cpus}
        return result_with(kafka_on_a_faster_core(times), figures | fixed)

    assert [] != rows(on_machine(1), block) == rows(on_machine(3), block)


def test_the_worked_example_reserves_slow_cores():
    example = text.blocks(result_with(kafka_on_a_faster_core(3), service_figures()))["request-example"]

    assert "0.23 per broker. For [slow cores](#processor-speed), multiply that by 3." in example
    assert "at least 1.4 slow cores" in example


def test_a_heavier_load_on_gke_gets_at_least_the_resources_of_a_lighter_one_with_the_same_configuration():
    other = {"keyed1_wide_cpu": 140, "keyed1_wide_writes": 2000}
    lighter = {"deployed3_10k_cpu": 60, "deployed3_10k_writes": 1200}
    heavier = {"deployed3_full": 40, "deployed3_full_cpu": 45, "deployed3_full_writes": 700}

    last = rows(result_with({}, other | lighter | heavier), "gke")[-1]

    assert last.startswith("| 20 MB/s, same configuration | 2 and 4 GiB | 80 MB/s, 2,400 IOPS |")


# -- the chart


def bar_ends(kafka, ours):
    """Return how far the bar of the row `produce` reaches from the axis: its end and its point."""
    picture = ElementTree.fromstring(chart.drawn(result_with({"produce": kafka}, {"produce": ours})))
    (bar,) = (each for each in picture if each.get("class") in ("won won-line", "lost lost-line"))
    return [int(x) - chart.MIDDLE for x in re.search(r"H(\d+)L(\d+)", bar.get("d")).groups()]


@pytest.mark.parametrize("factor, ends", [(2, [67, 67]), (8, [200, 200]), (100, [200, 210])])
def test_a_lost_row_has_a_bar_as_long_as_one_that_is_won_by_the_same_factor(factor, ends):
    assert ends == bar_ends(1, factor)
    assert [-end for end in ends] == bar_ends(factor, 1)


# -- the command


def test_the_manual_has_the_figures_of_the_stored_run_which_is_whole_and_no_trial():
    result = Result.from_json((command.ROOT / command.STORED).read_text())
    files = command.files(result)

    assert [] == [name for name, content in files.items() if content != (command.ROOT / name).read_text()]
    assert [] == result.method.trial
    assert SECURED_CLUSTER in lines.cluster_rows(result)
    assert min(len(result.rounds(broker, line.key)) for line in COMPARED for broker in plan.DEFAULTS) >= 3
    assert [] == [
        name for name in command.PAGES if NO_RESULT in files[name] or text.NOT_MEASURED in files[name]
    ]


@pytest.fixture
def clone(tmp_path):
    (tmp_path / "run.json").write_text(WHOLE.as_json())
    for name in command.PAGES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("# Title\n")
    blocks = "".join(f"<!--bench:{name}-->\nold\n<!--/bench-->\nProse.\n" for name in text.blocks(WHOLE))
    (tmp_path / "README.md").write_text(blocks)
    (tmp_path / monitoring.PAGE).write_text("<!--bench-monitoring-->\nold\n<!--/bench-monitoring-->\n")
    return tmp_path


def test_the_command_writes_the_blocks_and_keeps_the_prose_and_the_result(clone):
    assert 0 == command.main([str(clone / "run.json")], clone)

    page = (clone / "README.md").read_text()
    assert (0, len(text.blocks(WHOLE))) == (page.count("\nold\n"), page.count("\nProse.\n"))
    assert WHOLE == Result.from_json((clone / command.STORED).read_text())
    assert all((clone / name).read_text() == content for name, content in command.files(WHOLE, clone).items())


@pytest.mark.parametrize("main", [command.main, monitoring.main])
def test_the_whole_run_and_a_run_of_monitoring_both_write_its_table(clone, main):
    assert 0 == main([str(clone / "run.json")], clone)

    page = (clone / monitoring.PAGE).read_text()
    stored = Result.from_json((clone / monitoring.STORED).read_text())
    assert all(f"| {line.name} | ms | 3" in page for line in lines.MONITORING)
    assert {key for key in BY_KEY if key.startswith("monitoring")} == stored.figures["kafka"].keys()
    assert page == monitoring.files(stored, page)[monitoring.PAGE]
    assert (main is command.main) == (clone / command.STORED).exists()


def test_regenerating_the_pages_keeps_the_table_of_a_later_run_of_monitoring(clone):
    (clone / command.STORED).write_text(WHOLE.as_json())

    assert 0 == command.main([], clone)

    assert "\nold\n" in (clone / monitoring.PAGE).read_text()


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda result: result.figures["kafka"].pop(lines.MONITORING[-1].key), "missing figures"),
        (lambda result: result.method.trial.append("it is short"), "cannot be published: it is short"),
    ],
)
def test_an_incomplete_or_trial_run_of_monitoring_is_not_published(clone, spoil, message, capsys):
    spoil(result := whole_result())
    (clone / "run.json").write_text(result.as_json())

    with pytest.raises(SystemExit):
        monitoring.main([str(clone / "run.json")], clone)

    assert message in capsys.readouterr().err
    assert not (clone / monitoring.STORED).exists()


def test_the_manual_has_the_table_of_the_stored_run_of_monitoring():
    page, stored = (command.ROOT / monitoring.PAGE).read_text(), command.ROOT / monitoring.STORED

    expected = f"\n{text.monitoring(Result.from_json(stored.read_text()))}\n\n" if stored.exists() else ""

    assert [expected] == monitoring.BLOCK.findall(page)


def test_the_command_names_the_loads_that_a_run_has_left_out(clone, capsys):
    result = whole_result()
    del result.gaps["kbroker"]["brokers*"]
    (clone / "run.json").write_text(result.as_json())

    command.main([str(clone / "run.json")], clone)

    assert "the run skipped all or part of: many-brokers\n" == capsys.readouterr().err


def test_the_command_names_the_cluster_rows_that_it_omits(clone, capsys):
    result = whole_result()
    result.figures["kafka"][f"{SECURED_CLUSTER.key}_load"] = [71]
    (clone / "run.json").write_text(result.as_json())

    command.main([str(clone / "run.json")], clone)

    assert f"omitted because the CPU load was too high: {SECURED_CLUSTER.name}\n" == capsys.readouterr().err


@pytest.mark.parametrize(
    "name, content, message",
    [
        ("run.json", '{"facts": {}}', "is not a result of `make bench ARGS=--page`"),
        ("README.md", "", "no page has the blocks start, "),
        ("docs/sizing.md", "<!--bench:strat-->\n<!--/bench-->", "there is no block strat"),
    ],
)
def test_the_command_writes_nothing_if_result_and_pages_do_not_fit(clone, name, content, message, capsys):
    (clone / name).write_text(content)

    with pytest.raises(SystemExit):
        command.main([str(clone / "run.json")], clone)

    assert message in capsys.readouterr().err
    assert not (clone / command.STORED).exists()

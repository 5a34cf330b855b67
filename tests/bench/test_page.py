"""The run behind the manual's figures, and the tables and the chart that are written from its result."""

from __future__ import annotations

import re
from dataclasses import fields
from xml.etree import ElementTree

import pytest

from bench.__main__ import options
from bench.cases import FRESH, LOADED
from bench.common import Bench
from bench.metrics import BY_KEY
from bench.page import __main__ as command
from bench.page import chart, lines, plan, run, text
from bench.page.result import NO_RESULT, Method, Result


def empty_result(**method):
    ones = dict.fromkeys((field.name for field in fields(Method)), 1)
    return Result(Method(**ones | {"kafka": "4.4.0", "trial": []} | method))


def result_with(kafka=(), kbroker=()):
    """Return the result of a run with one round of each of these figures."""
    result = empty_result()
    for broker, figures in (("kafka", dict(kafka)), ("kbroker", dict(kbroker))):
        values = {key: {broker: [value]} for key, value in figures.items()}
        result.take(broker, dict.fromkeys(figures, 1), values, [])
    return result


def whole_result():
    """Return the result of a run in which each step gave all its figures."""
    result = empty_result()
    values = {key: {"kafka": [2.0], "kbroker": [3.0]} for key in BY_KEY}
    for step in plan.STEPS:
        for broker in step.brokers:
            result.take(broker, step.figures(1, 1), values, [])
    return result


WHOLE = whole_result()


def rows(result, block):
    return text.blocks(result)[block].splitlines()[2:]


# -- the plan


def test_the_steps_name_cases_of_the_bench_and_rows_that_their_set_ups_have():
    assert set(plan.CASES) <= FRESH.keys() | LOADED.keys()
    assert all(step.setup.has(row) for step in plan.STEPS for row in step.rows)


def test_the_steps_measure_each_row_of_the_pages():
    compared = [*(line for _, some in lines.COMPARED.values() for line in some), *lines.README]
    alone = [*(line for some in lines.ALONE.values() for line in some), *lines.CAPACITIES, *lines.DISK]

    assert [] == [line for line in compared if line.cells(WHOLE)[0] != 2.0 or 3.0 not in line.cells(WHOLE)]
    assert [] == [line for line in alone if WHOLE.median("kbroker", line.key) != 3.0]
    assert len(lines.COSTS) == len(rows(WHOLE, "costs"))


def test_the_command_line_narrows_the_steps():
    asked = options(["--page", "--only=deployed,silence", "--rows=10k", "--setups=one,one-fsync"])

    steps = plan.steps(["kafka", "kbroker"], asked.only, asked.keyed)

    assert [
        (("kafka",), "deployed one (10k)"),
        (("kbroker",), "deployed one-fsync (10k)"),
        (("kbroker",), "silence"),
    ] == [(step.brokers, step.title) for step in steps]


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--page", "--before=HEAD"], "leave out --before"),
        (["--page", "--only=shares"], "the page has no shares"),
        (["--minutes=5"], "--minutes needs --page"),
    ],
)
def test_options_that_do_not_fit_the_page_are_refused(arguments, message, capsys):
    with pytest.raises(SystemExit):
        options(arguments)

    assert message in capsys.readouterr().err


# -- the run


def measured(tmp_path, steps, run_step, **more):
    """Run steps of kbroker with three rounds, and return the result that is saved."""
    bench = Bench(3.0, 3, tmp_path, "python", {}, None, say=lambda line: None)
    steps = [plan.Step(("kbroker",), (case,), seconds) for case, seconds in steps.items()]
    run.measure(bench, steps, empty_result(), tmp_path / "page.json", run=run_step, **more)
    return Result.from_json((tmp_path / "page.json").read_text())


def three_rounds(bench, step):
    for value in (1, 5, 2):
        bench.put("kbroker", step.cases[0], value)


def test_a_step_that_fails_in_a_later_round_has_no_result_and_the_next_one_has(tmp_path):
    def run_step(bench, step):
        if step.cases == ("produce",):
            bench.put("kbroker", "produce", 100.0)
            raise ConnectionError
        three_rounds(bench, step)

    result = measured(tmp_path, {"produce": 1, "fetch": 1}, run_step)

    assert ["no result", 2.0] == [result.median("kbroker", key) for key in ("produce", "fetch")]


def test_a_step_that_does_not_fit_the_time_is_left_out_and_a_shorter_one_runs(tmp_path):
    result = measured(tmp_path, {"produce": 100, "fetch": 50}, three_rounds, deadline=60, clock=lambda: 0)

    assert [None, 2.0] == [result.median("kbroker", key) for key in ("produce", "fetch")]


def test_an_interrupted_run_keeps_the_steps_that_are_done(tmp_path):
    def run_step(bench, step):
        if step.cases == ("fetch",):
            raise KeyboardInterrupt
        three_rounds(bench, step)

    with pytest.raises(KeyboardInterrupt):
        measured(tmp_path, {"produce": 1, "fetch": 1}, run_step)

    assert 2.0 == Result.from_json((tmp_path / "page.json").read_text()).median("kbroker", "produce")


# -- the tables


def test_a_rate_with_fsync_and_without_stands_beside_kafkas():
    result = result_with({"produce": 3000}, {"fsync_produce": 2000, "produce": 4500})

    assert [
        "| | unit | Apache Kafka 4.4 | kbroker | kbroker without fsync |",
        "|---|---|--:|--:|--:|",
        "| produce | MB/s | 3,000 | 2,000 (1.50x worse) | 4,500 (1.50x better) |",
    ] == text.blocks(result)["requests"].splitlines()


@pytest.mark.parametrize(
    "ours, cell",
    [(30, "30 (10.0x better)"), (310, "310 (level)"), (290, "290 (level)"), (330, "330 (1.10x worse)")],
)
def test_less_memory_is_better(ours, cell):
    result = result_with({"idle": 300}, {"fsync_idle": ours})

    assert [f"| memory after the start | MB | 300 | {cell} |"] == rows(result, "start")


@pytest.mark.parametrize(
    "overloaded, cells", [("kafka", "not carried | 8.0"), ("kbroker", "8.0 | not carried")]
)
def test_a_broker_that_does_not_carry_a_load_is_shown_so_in_table_and_chart(overloaded, cells):
    result = empty_result()
    for broker, key in (("kafka", "keyed1_wide"), ("kbroker", "keyed1_fsync_wide")):
        values = {} if broker == overloaded else {f"{key}_p50": {broker: [8.0]}}
        result.take(broker, {f"{key}*": 1}, values, [(overloaded, key)])

    assert f"| 1,000 partitions: median | ms | {cells} |" == rows(result, "keyed")[0]
    assert f">{overloaded}: not carried<" in chart.drawn(result).lower()


def test_a_row_is_lost_also_if_kafkas_figure_is_zero():
    result = result_with({"keyed1_10k_writes": 0}, {"keyed1_fsync_10k_writes": 900, "keyed1_10k_writes": 0})

    assert rows(result, "keyed")[0].endswith("| 0 | 900 (far worse) | 0 (level) |")
    assert 1 == chart.drawn(result).count("lost lost-line")


def test_a_growth_of_memory_below_zero_is_no_figure():
    result = result_with({"connection_kb": -1.4}, {"fsync_connection_kb": 2.9})

    assert ["| memory of an idle connection | KB | within the noise | 2.90 |"] == rows(result, "start")


def test_a_table_of_which_nothing_was_attempted_says_so():
    assert "The run did not measure this." == text.blocks(result_with())["wide"]


def test_the_summary_counts_the_lost_rows_of_the_defaults():
    kafka = {"produce": 100, "sync1": 100, "sync16": 100, "idle": 100, "fetch": 100}
    ours = {"fsync_produce": 50, "fsync_sync1": 50, "fsync_sync16": 101, "fsync_idle": 50, "fetch": 200}

    assert (
        "better in 1, worse in 2, and level (within 5 %) in 1."
        in text.blocks(result_with(kafka, ours))["summary"]
    )


def test_the_sizing_plans_half_of_full_speed():
    assert ["| batches of 64 KiB | 140 MB/s |"] == rows(result_with({}, {"fsync_produce": 282}), "capacities")


def test_a_trial_is_marked_in_readme_page_and_chart():
    result = empty_result(trial=["kbroker is not compiled"])
    shown = [text.blocks(result)["readme"], text.blocks(result)["summary"], chart.drawn(result)]

    assert all("A trial, not a measurement" in each for each in shown)


# -- the chart


def bar_ends(kafka, ours):
    """Return how far the bar of the row `produce` reaches from the axis: its end and its point."""
    picture = ElementTree.fromstring(chart.drawn(result_with({"produce": kafka}, {"fsync_produce": ours})))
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
    assert [] == [
        name for name in command.PAGES if NO_RESULT in files[name] or text.NOT_MEASURED in files[name]
    ]


@pytest.fixture
def clone(tmp_path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "run.json").write_text(WHOLE.as_json())
    for name in command.PAGES:
        (tmp_path / name).write_text("# Title\n")
    blocks = "".join(f"<!--bench:{name}-->\nold\n<!--/bench-->\nProse.\n" for name in text.blocks(WHOLE))
    (tmp_path / "README.md").write_text(blocks)
    return tmp_path


def test_the_command_writes_the_blocks_and_keeps_the_prose_and_the_result(clone):
    assert 0 == command.main([str(clone / "run.json")], clone)

    page = (clone / "README.md").read_text()
    assert (0, len(text.blocks(WHOLE))) == (page.count("\nold\n"), page.count("\nProse.\n"))
    assert WHOLE == Result.from_json((clone / command.STORED).read_text())
    assert all((clone / name).read_text() == content for name, content in command.files(WHOLE, clone).items())


@pytest.mark.parametrize(
    "name, content, message",
    [
        ("run.json", '{"facts": {}}', "is no result of `make bench ARGS=--page`"),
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

"""The case `tools` times only commands that did their work, and its table is published without the broker's figures."""

from __future__ import annotations

import contextlib
import json
import shutil
import sys
from dataclasses import replace

import pytest

from bench import delayed_network
from bench.brokers import ROOT
from bench.commands import case
from bench.commands.operation import KBROKER, KCAT, Operation, run
from bench.common import Bench
from bench.metrics import BEFORE
from bench.options import options
from bench.page import commands as page
from bench.page.__main__ import STORED
from bench.page.result import Result

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks run only on Linux")

WHOLE = page.ToolsResult(
    "2030-01-02",
    "kbroker 1.0",
    "2 cores",
    [],
    {
        key: {KBROKER: [3.0, 2.0, 3.1]} | ({operation.peer: [2.0] * 3} if operation.peer else {})
        for key, (operation, _) in page.SIZED.items()
    },
)


@pytest.fixture
def bench(tmp_path):
    return Bench(1.0, 1, tmp_path, sys.executable, {KBROKER: ROOT}, None, say=lambda line: None)


def operation_of(measure):
    return Operation("some", "{} things", "s", (1, 2), lambda *_: contextlib.nullcontext(measure), KCAT, 1.5)


@pytest.mark.slow
@pytest.mark.parametrize(
    "operation",
    [each for each in case.OPERATIONS if each.name not in ("produce1000", "fixture")],
    ids=lambda each: each.name,
)
def test_an_operation_accepts_the_real_command_but_not_one_that_does_nothing(bench, tmp_path, operation):
    if operation.peer == KCAT and not shutil.which("kcat"):
        pytest.skip("kcat is not installed")
    if operation.needs_delay and (reason := delayed_network.missing()):
        pytest.skip(reason)
    idle = tmp_path / "idle"
    (idle / "kbroker/cli").mkdir(parents=True)
    for name in ("__init__.py", "__main__.py", "cli/kafka_tools.py"):
        (idle / "kbroker" / name).touch()
    bench.builds = {KBROKER: ROOT, BEFORE: idle}

    with operation.prepared(bench, 3) as measure:
        assert measure(KBROKER) > 0
        with pytest.raises(RuntimeError, match=r"^wrong "):
            measure(BEFORE)


def test_a_failed_command_is_reported_with_its_error():
    with pytest.raises(RuntimeError, match="status 3: no broker"):
        run(["sh", "-c", "echo no broker >&2; exit 3"])


def test_the_tools_alternate_and_a_slow_earlier_build_gets_no_further_round(bench, monkeypatch):
    order = []
    monkeypatch.setattr(case, "BEFORE_S_MAX", 0.0)

    case.take_turns(bench, operation_of(lambda tool: order.append(tool) or 1.0), 2, [BEFORE, KBROKER, KCAT])

    assert [BEFORE, KBROKER, KCAT, KCAT, KBROKER, KBROKER, KCAT] == order


def test_a_wrong_result_discards_the_earlier_rounds(bench):
    results = [1.0, 1.0]

    def measure(tool):
        if not results:
            raise RuntimeError("wrong offsets")
        return results.pop()

    with pytest.raises(RuntimeError, match="kcat: wrong offsets"):
        case.take_turns(bench, operation_of(measure), 2, [KBROKER, KCAT])

    assert {} == bench.values


def test_the_output_has_the_ratios_to_the_peer_and_to_the_earlier_build(bench, monkeypatch):
    monkeypatch.setattr(case, "OPERATIONS", (operation_of({BEFORE: 8.0, KBROKER: 2.0, KCAT: 1.0}.get),))

    case.tools(bench, [BEFORE, KBROKER])

    to_peer, to_before = (rows[-1] for _, rows in bench.tables)
    assert ("2 things", "s", "kcat 1.00", "2.00", "2.00x", "<= 1.5x", "missed") == to_peer
    assert ("2 things", "s", "8.00", "2.00", "0.250", "0.250 to 0.250", "better") == to_before


def test_the_case_needs_no_kafka_and_keeps_its_rounds_in_a_comparison():
    assert KBROKER == options(["--only", "tools"]).peer
    assert 3 == options(["--only", "tools", "--before", "HEAD"]).tools.rounds


@pytest.mark.skipif(not shutil.which("kcat"), reason="kcat is not installed")
def test_a_result_omits_the_earlier_build_and_is_a_trial_if_an_operation_is_missing():
    method = replace(Result.from_json((ROOT / STORED).read_text()).method, trial=[])
    values = {key: of | {BEFORE: [9.0]} for key, of in WHOLE.figures.items()}

    whole = page.result_of(values, method)
    values.popitem()

    assert (WHOLE.figures, []) == (whole.figures, whole.trial)
    assert ["some operations have no result"] == page.result_of(values, method).trial


def publish(result, root):
    (root / page.PAGE).parent.mkdir(parents=True)
    (root / page.PAGE).write_text("Above.\n<!--bench-tools-->\nold\n<!--/bench-tools-->\nBelow.\n")
    (root / "run.json").write_text(result.as_json())
    return page.main([str(root / "run.json")], root)


def test_publishing_changes_only_the_block_and_stores_the_result(tmp_path):
    assert 0 == publish(WHOLE, tmp_path)

    written = (tmp_path / page.PAGE).read_text()
    assert f"Above.\n<!--bench-tools-->\n{page.block(WHOLE)}<!--/bench-tools-->\nBelow.\n" == written
    assert (
        "| `consume -K`, 100,000 records | s of CPU | 3.00 <sub>2.00-3.10</sub> | 2.00 | | 1.50 |" in written
    )
    assert WHOLE.as_json() == (tmp_path / page.STORED).read_text()


def test_a_trial_is_not_published(tmp_path, capsys):
    with pytest.raises(SystemExit):
        publish(replace(WHOLE, trial=["kbroker is not compiled"]), tmp_path)

    assert "cannot be published: kbroker is not compiled" in capsys.readouterr().err
    assert not (tmp_path / page.STORED).exists()


def test_the_manual_shows_only_the_figures_of_the_stored_run():
    stored = ROOT / page.STORED
    expected = page.block(page.ToolsResult(**json.loads(stored.read_text()))) if stored.exists() else ""

    assert [expected] == page.BLOCK.findall((ROOT / page.PAGE).read_text())

"""The benchmark with many small clients: the order of its rounds, and its load program against a real broker."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess

import pytest

from bench import services
from bench.__main__ import run
from bench.clusters import until
from bench.common import Bench, franz_program
from bench.options import options
from tests.compat.registry import require_go


@pytest.mark.parametrize(
    "other, on_three", [("kafka", ["kbroker"] * 2), ("before", ["before", "kbroker", "kbroker", "before"])]
)
def test_brokers_take_turns_and_kafka_runs_only_as_one_broker(other, on_three, monkeypatch, tmp_path):
    turns = {}

    @contextlib.contextmanager
    def taking_turns(bench, name, setup):
        yield lambda row: turns.setdefault((setup.brokers, row.name), []).append(name)

    monkeypatch.setattr(services, "taking_turns", taking_turns)
    monkeypatch.setattr(services, "franz_program", str)
    asked = options(["--only=services", "--service-rows=2,three-300", "--rounds=2"])
    bench = Bench(
        1.0, 2, tmp_path, "python", {}, None, print, keyed=asked.keyed, service_rows=asked.service_rows
    )

    assert [] == run(bench, [other, "kbroker"], asked)
    assert {(1, "2"): [other, "kbroker", "kbroker", other], (3, "three-300"): on_three} == turns


@pytest.fixture
def load(kafka_faults):
    """The command for a load that writes 50 records in its measured time."""
    require_go()
    return [
        franz_program(services.PROGRAM),
        f"-broker={kafka_faults.bootstrap_servers}",
        "-services=4",
        "-rate=50",
        "-seconds=1",
    ]


@pytest.mark.slow
@pytest.mark.timeout(240, func_only=True)
def test_three_groups_read_each_record(load):
    done = subprocess.run([*load, "-commit"], stdout=subprocess.PIPE, text=True, check=True, timeout=200)

    begin, end, result = done.stdout.splitlines()
    assert ("begin", "end", 3 * 50) == (begin, end, len(json.loads(result)["delays"]))


def full_pipe():
    """Return the two ends of a pipe whose next write blocks."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b" " * 512)
    os.set_blocking(writer, True)
    return reader, writer


@pytest.mark.slow
@pytest.mark.timeout(240, func_only=True)
def test_the_load_fails_without_a_result_if_one_group_misses_records(load, kafka_faults):
    kafka_faults.create_topic("service-0", 6)
    reader, writer = full_pipe()  # the program cannot print "begin" until the fault is in place

    with (
        os.fdopen(reader) as output,
        subprocess.Popen([*load, "-drain=1s"], stdout=writer, stderr=subprocess.PIPE, text=True) as program,
    ):
        os.close(writer)
        try:
            # Each of the two producers writes six records first, and more once the groups are stable.
            until(lambda: len(kafka_faults.records("service-0")) > 12, pause_s=0.1)
            kafka_faults.delay("Fetch", 200, client_id="service-2", times=None)
            printed, error = output.read().split(), program.communicate()[1]
        finally:
            program.kill()

    assert (1, ["begin", "end"]) == (program.returncode, printed)
    assert "did not read record" in error

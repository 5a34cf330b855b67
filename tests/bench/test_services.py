"""The benchmark with many small clients: the order of its rounds, and its load program against a real broker."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys

import pytest

from bench import services, warm_up
from bench.__main__ import run
from bench.brokers import ROOT, make_certificate
from bench.clusters import running_cluster, until
from bench.common import Bench, franz_program
from bench.options import options
from tests.compat.registry import require_go


@pytest.mark.parametrize(
    "other, on_three", [("kafka", ["kbroker"] * 2), ("before", ["before", "kbroker", "kbroker", "before"])]
)
def test_brokers_take_turns_and_kafka_does_not_run_during_a_row_for_sizing(
    other, on_three, monkeypatch, tmp_path
):
    turns, running, running_in = {}, set(), {}

    @contextlib.contextmanager
    def taking_turns(bench, name, setup):
        def one_round(row):
            turns.setdefault((setup.brokers, row.name), []).append(name)
            running_in[row.name] = set(running)

        running.add(name)
        yield one_round
        running.remove(name)

    monkeypatch.setattr(services, "taking_turns", taking_turns)
    monkeypatch.setattr(services, "franz_program", str)
    asked = options(["--only=services", "--service-rows=2,three-2,three-300-commit", "--rounds=2"])
    bench = Bench(
        1.0, 2, tmp_path, "python", {}, None, print, keyed=asked.keyed, service_rows=asked.service_rows
    )

    assert [] == run(bench, [other, "kbroker"], asked)
    both = [other, "kbroker", "kbroker", other]
    assert {(1, "2"): both, (3, "three-2"): both, (3, "three-300-commit"): on_three} == turns
    assert set(on_three) == running_in["three-300-commit"]


@pytest.mark.parametrize(
    "rounds, seconds",
    [
        ([(1.2, 60), (0.9, 50), (0.9, 50), (0.95, 50), (0.88, 50), (0.9, 50)], 240),
        ([(1.0, 50), (0.97, 50), (0.94, 50), (0.92, 50)] + [(0.91, 50)] * 3, 280),
        ([(1.8, 100)] * 5 + [(0.9, 50)] * 5, 400),
        ([(0.9, 50)] * 4 + [(0.9, 71)] + [(0.9, 50)] * 4, 360),
        ([(1.8, 100)] * 13, None),
    ],
    ids=["steady", "slowly falling", "saturated at first", "saturated once", "always saturated"],
)
def test_kafka_is_warm_when_its_cpu_usage_has_stopped_falling_below_saturation(rounds, seconds):
    left = [warm_up.Round(*each) for each in rounds]

    assert seconds == warm_up.until_steady(lambda: left.pop(0), lambda: 40 * (len(rounds) - len(left)))
    assert [] == left


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the bench reads /proc")
@pytest.mark.parametrize("secure", [True, False])
def test_the_check_of_tls_between_brokers_examines_their_connections(secure, tmp_path):
    bench = Bench(1.0, 1, tmp_path, sys.executable, {"kbroker": ROOT}, make_certificate(tmp_path), print)
    outcome = contextlib.nullcontext() if secure else pytest.raises(RuntimeError, match="without TLS on port")

    with running_cluster(bench, "kbroker", fsync=False, secure=secure) as cluster, outcome:
        cluster.check_tls()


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


@pytest.mark.long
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


@pytest.mark.long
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

"""The operation `produce()` of a secured `Cluster`, whose cost is mostly the logins unless connections are reused."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from bench.commands.operation import Measure, expect, run
from bench.common import Bench

# It runs in its own process, to import the measured build. It prints the calls' CPU time and the stored values.
SCRIPT = """
import sys, time
from kbroker.testing import Cluster
with Cluster(3, secure=True) as cluster:
    cluster.create_topic("orders")
    cluster.produce("orders", "first")
    began = time.process_time()
    for number in range(int(sys.argv[1])):
        cluster.produce("orders", str(number))
    print(time.process_time() - began, *(record.value.decode() for record in cluster.records("orders")))
"""


@contextlib.contextmanager
def secured_produce(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must store its values in order. The figure excludes the cluster's start and the first call."""

    def measure(tool: str) -> float:
        finished = run([bench.kbroker_python, "-c", SCRIPT, str(count)], build=bench.builds[tool])
        cpu_s, *values = finished.output.decode().split()
        expect("values", ["first", *map(str, range(count))], values)
        return float(cpu_s) * 1e3

    yield measure

"""The `services` case: many small clients, like the services of a company that share a cluster.

The other cases have a few large clients, whose cost depends on bytes and batches. Here nearly every record has its own
Produce request, three Fetch requests and up to three commits, so the cost depends on the number of requests.
`franz/services` generates the load, and fails unless every group has read every record.

The brokers of a setup are started and warmed up once, and then take turns at each row. All rounds use the same topics,
because deleting 300 partitions would keep the disk busy during the next round.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any

from bench import franz_load, machine
from bench.brokers import KAFKAS
from bench.common import Bench, franz_program, put_delays
from bench.franz_load import Target, Usage
from bench.keyed_rows import Setup
from bench.limits import limited
from bench.service_rows import REQUESTS, ROUND_S, SERVICE_ROWS, ServiceRow

PROGRAM = "services"
PREFIX = "service-"  # of topics and groups
# Both members join a new group in one rebalance. A second rebalance would wait 3 seconds for a heartbeat.
CONFIG = {"group.initial.rebalance.delay.ms": "250"}
# The time that a round may take in addition to its measured time.
SLACK_S = 180


def services(bench: Bench, names: list[str]) -> None:
    """Measure the selected rows on the given brokers."""
    franz_program(PROGRAM)  # the first build must not count against a round's time limit
    for setup in dict.fromkeys(row.setup for row in bench.service_rows):
        bench.attempt(" and ".join(names), f"services, {setup.name}", partial(_measure, bench, names, setup))


@contextlib.contextmanager
def taking_turns(bench: Bench, name: str, setup: Setup) -> Iterator[Callable[[ServiceRow], None]]:
    """Start and warm up the brokers of a setup, and yield a function that measures one round."""
    with franz_load.started(bench, name, setup, prefix=PREFIX, config=CONFIG) as target:
        for row, rounds in _warm_up(name, setup).items():
            _load(bench, target, row, rounds * round_s(bench))
        os.sync()
        if not machine.until_syncs_are_fast(bench.folder):
            bench.notes.append(
                f"The disk kept stalling before the services case ({name}, {setup.name}), "
                "so its latencies may be too high."
            )
        yield partial(_round, bench, target)


def round_s(bench: Bench) -> float:
    """Return the measured time of a round."""
    return bench.keyed.seconds or ROUND_S


def _warm_up(name: str, setup: Setup) -> dict[ServiceRow, int]:
    """Return the warm-up loads, with their lengths in rounds. Kafka's JIT compiler has to see each kind of request."""
    busiest, sessionless = ServiceRow(setup, 1_000, commits=True), ServiceRow(setup, 1_000, sessions=False)
    if name not in KAFKAS:
        return {busiest: 1}
    return {sessionless: 4, busiest: 12} if sessionless in SERVICE_ROWS else {busiest: 12}


def _measure(bench: Bench, names: list[str], setup: Setup) -> None:
    turns = [
        (row, name)
        for row, turn in product(bench.service_rows, range(bench.keyed.rounds))
        for name in (names[::-1] if turn % 2 else names)
        if row.setup == setup and (row.runs_on_kafka or name not in KAFKAS)
    ]
    with contextlib.ExitStack() as stack:
        needed = dict.fromkeys(name for _, name in turns)
        one_round = {name: stack.enter_context(taking_turns(bench, name, setup)) for name in needed}
        for row, name in turns:
            bench.attempt(name, row.key, partial(one_round[name], row))


def _round(bench: Bench, target: Target, row: ServiceRow) -> None:
    name = target.brokers.name
    os.sync()
    result, before, after = _load(bench, target, row, round_s(bench))
    franz_load.put_usage(bench, name, row.key, before, after)
    for requests in REQUESTS:
        bench.put(name, f"{row.key}_{requests}", result[requests] / result["seconds"])
    if row.consumers:
        put_delays(bench, target.brokers, row.key, result["delays"])
    bench.told(name, row.total_cpu_key, f"{row.key}_p50", f"{row.key}_p99")


def _load(
    bench: Bench, target: Target, row: ServiceRow, seconds: float
) -> tuple[dict[str, Any], Usage, Usage]:
    flags = {
        "prefix": PREFIX,
        "replicas": row.setup.brokers,
        "rate": row.rate,
        "commit": row.commits,
        "sessions": row.sessions,
        "consume": row.consumers,
        "seconds": seconds,
    }
    with limited(seconds + SLACK_S):
        return franz_load.run(bench, target, PROGRAM, flags)

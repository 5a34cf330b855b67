"""The case `tools`: the table of operations, their rounds, and the output.

The tools take turns at each operation, in alternating order. An earlier build may be slower by orders of magnitude, so
it gets no further round once it has spent `BEFORE_S_MAX` on an operation. Its ratio then has fewer pairs.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from functools import partial

from bench import comparison, delayed_network
from bench.commands import admin, fixtures, records
from bench.commands.operation import CONFLUENT, KBROKER, KCAT, Operation
from bench.common import PARTITIONS, Bench
from bench.metrics import BEFORE, Metric
from bench.report import Values

BEFORE_S_MAX = 10.0
HEADINGS = ("", "unit", "peer", "kbroker", "ratio", "to reach", "")
RECORDS, AVRO_RECORDS, ITEMS = (100_000, 1_000_000), (5_000, 50_000), (10, 100)
CPU_S = "s of CPU"

OPERATIONS = (
    *(
        Operation(
            f"produce{partitions}",
            f"`produce -K`, {partitions:,} partitions, {{:,}} records",
            CPU_S,
            RECORDS,
            partial(records.keyed_produce, partitions=partitions),
            KCAT,
            1.5,
        )
        for partitions in (PARTITIONS, 1_000)
    ),
    Operation("consume", "`consume -K`, {:,} records", CPU_S, RECORDS, records.keyed_consume, KCAT),
    *(
        Operation(f"avro_{name}", f"`{name}`, {{:,}} Avro records", CPU_S, AVRO_RECORDS, how, CONFLUENT, 0.5)
        for name, how in (("produce", records.avro_produce), ("consume", records.avro_consume))
    ),
    *(
        Operation(name, title, f"s at {admin.ROUND_TRIP_MS} ms", ITEMS, how, needs_delay=True)
        for name, title, how in (
            ("prune", "`apply --prune`, {:,} topics", admin.prune),
            ("reset", "`group reset-offsets`, {:,} topics", admin.reset_offsets),
            ("groups", "`kafka-consumer-groups --describe --all-groups`, {:,} groups", admin.describe_groups),
        )
    ),
    Operation(
        "fixture", "secured `Cluster.produce()`, {:,} calls", "ms of CPU", ITEMS, fixtures.secured_produce
    ),
)


def tools(bench: Bench, names: list[str]) -> None:
    """Measure all operations. One that fails does not stop the others."""
    operations = OPERATIONS
    if reason := delayed_network.missing():
        operations = tuple(each for each in OPERATIONS if not each.needs_delay)
        bench.notes.append(f"Skipped the commands over a network with delay: {reason}")
    builds = [BEFORE, KBROKER] if BEFORE in names else [KBROKER]
    sized = [
        (each, size)
        for each in operations
        for size in ((each.sizes[0] // 5,) if bench.tools.quick else each.sizes)
    ]
    try:
        for operation, size in sized:
            turns = [*builds, operation.peer] if operation.peer else builds
            measure = partial(take_turns, bench, operation, size, turns)
            bench.attempt(", ".join(turns), _title(operation, size), measure)
    finally:
        metrics = [
            Metric(each.key(size), _title(each, size), each.unit, False, digits=2) for each, size in sized
        ]
        bench.tables.append((HEADINGS, list(rows(bench.values, sized))))
        bench.tables.append((comparison.HEADINGS, list(comparison.rows(bench.values, metrics))))


def take_turns(bench: Bench, operation: Operation, size: int, turns: Sequence[str]) -> None:
    """Run the rounds of an operation, and keep their figures only if every result was right."""
    figures: dict[str, list[float]] = {tool: [] for tool in turns}
    spent_s = dict.fromkeys(turns, 0.0)
    with operation.prepared(bench, size) as measure:
        for turn in range(bench.tools.rounds):
            for tool in reversed(turns) if turn % 2 else turns:
                if tool == BEFORE and spent_s[tool] > BEFORE_S_MAX:
                    continue
                began = time.monotonic()
                try:
                    figures[tool].append(measure(tool))
                except RuntimeError as error:
                    raise RuntimeError(f"{tool}: {error}") from error
                spent_s[tool] += time.monotonic() - began
    bench.values[operation.key(size)] = figures
    for tool in turns:
        bench.told(tool, operation.key(size))


def rows(values: Values, sized: Sequence[tuple[Operation, int]]) -> Iterator[tuple[str, ...]]:
    """Yield a row of `HEADINGS` for each operation that has figures."""
    for operation, size in sized:
        if (figures := values.get(operation.key(size))) is None:
            continue
        ours = statistics.median(figures[KBROKER])
        peer = ratio = target = verdict = ""
        if operation.peer:
            theirs = statistics.median(figures[operation.peer])
            peer, ratio = f"{operation.peer} {theirs:.2f}", f"{ours / theirs:.2f}x"
            if operation.ratio_max and size == operation.sizes[-1]:
                target = f"<= {operation.ratio_max:g}x"
                verdict = "reached" if ours <= operation.ratio_max * theirs else "missed"
        yield _title(operation, size), operation.unit, peer, f"{ours:.2f}", ratio, target, verdict


def _title(operation: Operation, size: int) -> str:
    return operation.title.format(size).replace("`", "")

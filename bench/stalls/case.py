"""Run the scenes of `stalls`, check that each API has a row, and make the tables."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from bench.common import Bench
from bench.stalls import admin, cluster, groups, jobs, loads, partitions, together, transactions
from bench.stalls.stage import NAMES, SERVED, Row, Stage

# In this order: the last ones let time pass, and delete what the first ones share.
SCENES = (
    *partitions.SCENES,
    *groups.SCENES,
    *transactions.SCENES,
    *admin.SCENES,
    *jobs.SCENES,
    *cluster.SCENES,
    *loads.SCENES,
    *together.SCENES,
)

TURN_MS_MAX, TURN_MS_AIM = 100, 25
LOAD_S_MAX, LOAD_S_AIM = 2.5, 1.0
LOAD_HEADINGS = ("until a coordinator serves", "unit", "CPU", "", "", "", "")
HEADINGS = ("CPU of the loop", "unit", "longest turn", "decoding", "collection", "all turns", "")


def stalls(bench: Bench, name: str) -> None:
    """Play the chosen scenes. One that fails does not stop the others."""
    chosen, problems = bench.stalls.scenes, []
    with contextlib.ExitStack() as stack:
        stage = Stage(bench, name, stack)
        for scene in SCENES:
            if chosen and scene.name not in chosen:
                continue
            bench.say(f" {scene.name}")
            try:
                scene.play(stage)
            except (RuntimeError, OSError) as error:
                problems.append(f"{scene.name}: {error}")
                bench.say(f"  FAILED: {error}")
    for row in stage.rows:
        bench.put(name, f"stall {row.title}", row.turns.longest * 1e3)
    for coordinator, seconds in stage.loads.items():
        bench.put(name, f"load {coordinator}", seconds)
    bench.tables.append((HEADINGS, [_cells(row) for row in stage.rows]))
    bench.tables.append((LOAD_HEADINGS, [_load_cells(*each) for each in stage.loads.items()]))
    if not chosen and (missing := apis_without_row(stage.rows)):
        problems.append(f"no row for {', '.join(missing)}: add a request to a scene in bench/stalls")
    if problems:
        raise RuntimeError("; ".join(problems))


def apis_without_row(rows: Iterable[Row]) -> list[str]:
    """Return the names of the APIs that the broker serves and the rows lack."""
    return [NAMES[key][1] for key in sorted(SERVED.keys() - {row.api_key for row in rows})]


def _cells(row: Row) -> tuple[str, ...]:
    figures = [seconds * 1e3 for seconds in row.turns[:4]]
    return (
        row.title,
        "ms",
        *(f"{each:,.0f}" for each in figures),
        _verdict(figures[0], TURN_MS_MAX, TURN_MS_AIM),
    )


def _load_cells(coordinator: str, seconds: float) -> tuple[str, ...]:
    return coordinator, "s/100 MB", f"{seconds:.2f}", "", "", "", _verdict(seconds, LOAD_S_MAX, LOAD_S_AIM)


def _verdict(figure: float, limit: float, aim: float) -> str:
    return "missed" if figure > limit else "above the aim" if figure > aim else ""

"""The scene of the coordinators' loads: each reads a full segment after a restart."""

from __future__ import annotations

from dataclasses import replace

from bench import recovery
from bench.common import StallsChoice
from bench.stalls.stage import Row, Stage, scenes
from bench.turns import Probe


def loads(stage: Stage) -> None:
    bench = replace(stage.bench, folder=stage.bench.folder / "loads")
    size_bytes = recovery.SEGMENT_BYTES * stage.size // StallsChoice().size
    for name in recovery.COORDINATORS:
        with recovery.loaded(bench, stage.name, name, probe=stage.mode, size_bytes=size_bytes) as (
            broker,
            seconds,
        ):
            stage.add(Row(f"the coordinator of {name} loads a segment", Probe(broker.pid).report()))
            stage.loads[name] = seconds


SCENES = scenes(loads)

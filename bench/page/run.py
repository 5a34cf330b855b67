"""The run behind the manual's figures: its steps, each within a limit, and a result that is saved after each."""

from __future__ import annotations

import math
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

import kbroker
from bench import keyed, machine
from bench.brokers import ROOT
from bench.cluster_life import kills_of
from bench.common import OTHERS, Bench
from bench.page.plan import KBROKER, Step
from bench.page.result import Method, Result
from tools import kafka

# A step may take this many times its usual length, and this much more.
LIMIT_TIMES, LIMIT_MORE_S = 1.5, 60


def measure(
    bench: Bench,
    steps: Iterable[Step],
    result: Result,
    path: Path,
    *,
    run: Callable[[Bench, Step], object],
    length: float = 1.0,
    deadline: float = math.inf,
    clock: Callable[[], float] = time.monotonic,
) -> None:
    """Run the steps that end before the deadline. `length` says how many times longer than usual they are."""
    for step in steps:
        left_s, usual_s = deadline - clock(), step.seconds * length
        if usual_s > left_s:
            bench.notes.append(f"left out for lack of time: {step.title}")
            continue
        setups = () if step.setup is None else (step.setup,)
        part = replace(bench, keyed=replace(bench.keyed, rows=step.rows, setups=setups))
        limit_s = min(left_s, LIMIT_TIMES * max(usual_s, step.seconds) + LIMIT_MORE_S)
        try:
            title = f"{step.title}, about {usual_s:.0f} s"
            bench.attempt(" and ".join(step.brokers), title, partial(run, part, step), limit_s=limit_s)
        finally:
            for broker in step.brokers:
                result.take(
                    broker, step.figures(bench.rounds, bench.keyed.rounds), bench.values, bench.not_carried
                )
            if OTHERS in bench.values:
                result.method.others_share = round(bench.values[OTHERS][OTHERS][0], 3)
            path.write_text(result.as_json())


def method_of(
    bench: Bench, facts: Mapping[str, str], warm_s: Mapping[str, float], *, touched: bool, short: bool
) -> Method:
    """Describe the run that is about to begin, without the paths of this machine."""
    file_system = machine.file_system(bench.folder)
    keyed_s = bench.keyed.seconds or keyed.ROW_S_MIN
    faults = {
        "it is shorter than the defaults": short,
        "kbroker is not compiled": bench.builds[KBROKER] == ROOT,
        "the data is in memory": file_system == "tmpfs",
    }
    java = re.match(r'(\S+) version "(.*?)"', facts["java"])
    return Method(
        date=facts["date"].split()[0],
        version=kbroker.__version__,
        revision=_revision(),
        kafka=re.findall(r"<kafka\.version>(.*?)<", kafka.POM.read_text())[0],
        cpu=f"{os.cpu_count()} cores ({facts['cpu'].partition(' x ')[2]})",
        memory=facts["memory"],
        system=facts["system"].partition(",")[0],
        file_system=file_system,
        python=" ".join(facts["kbroker's Python"].split()[:2]),
        java=f"{java[1].replace('openjdk', 'OpenJDK')} {java[2]}" if java else "Java",
        rounds=bench.rounds,
        seconds=bench.seconds,
        latency_s=bench.latency_s,
        keyed_rounds=bench.keyed.rounds,
        keyed_s_min=keyed_s,
        keyed_bytes_min=0 if bench.keyed.seconds else keyed.ROW_BYTES_MIN,
        kafka_warm_s=warm_s["kafka"],
        kafka_keyed_warm_s=keyed.KAFKA_WARM_ROWS * keyed_s,
        kbroker_warm_s=warm_s[KBROKER],
        kills=kills_of(bench),
        silences=2 * bench.rounds,
        memory_touched=touched,
        trial=[fault for fault, applies in faults.items() if applies],
    )


def _revision() -> str:
    """Return the last commit that changed the broker or the bench: later ones may still be amended with the figures."""

    def git(*arguments: str) -> str:
        command = ["git", *arguments, "--", "kbroker", "bench"]
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60).stdout.strip()

    commit = git("log", "-1", "--abbrev=8", "--format=%h") or "unknown"
    return commit + " with uncommitted changes" * bool(git("status", "--porcelain"))

"""Run targets of the Makefile as stages, and print the time that each took.

Stages run in the order given. `a,b+c` runs two lanes side by side: a and then b, beside c. The output of the first lane is
printed at once, and that of the others when all have ended. A target runs once: if it ends two lanes, the lane that is
free first takes it.
The elapsed and the CPU seconds of each test file are kept in .cache/times/STAGE.tsv. The files that took the most CPU
are printed at the end.
"""

# ruff: noqa: T201, TID251 -- a command line

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

TIMES = Path(".cache/times")
TIMES_VARIABLE = "TEST_FILE_TIMES"  # names the file to which tests/support/times.py appends
FILES_SHOWN = 20
CLAIMED: set[str] = set()
CLAIMING = threading.Lock()


@dataclass(frozen=True, slots=True)
class Result:
    target: str
    passed: bool
    seconds: float
    cpu_seconds: float  # without what ran in containers
    output: str  # unless it was printed while the stage ran

    def __str__(self) -> str:
        outcome = "passed" if self.passed else "FAILED"
        return f"{self.target:<22} {outcome} in {self.seconds:4.0f} s, {self.cpu_seconds:4.0f} s of CPU"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep-going", action="store_true", help="go on after a stage has failed")
    parser.add_argument("stages", nargs="+")
    arguments = parser.parse_args()
    began = time.monotonic()
    results: list[Result] = []
    for stage in arguments.stages:
        print(f"\n--- {stage}", flush=True)
        results += run_side_by_side(*stage.split("+"), keep_going=arguments.keep_going)
        if not (arguments.keep_going or all(result.passed for result in results)):
            break
    print_costliest_files([result.target for result in results])
    print("", *results, f"{time.monotonic() - began:.0f} s in all", sep="\n")
    return 0 if all(result.passed for result in results) else 1


def print_costliest_files(targets: list[str]) -> None:
    rows = [
        (float(cpu_seconds), float(seconds), name, target)
        for target in targets
        for line in times_of(target).read_text().splitlines()
        for seconds, cpu_seconds, name in [line.split("\t")]
    ]
    if rows:
        print(f"\nThe test files that took the most CPU (all are in {TIMES}):")
    for cpu_seconds, seconds, name, target in sorted(rows, reverse=True)[:FILES_SHOWN]:
        print(f"{cpu_seconds:6.1f} s of CPU in {seconds:5.1f} s  {name} ({target})")


def times_of(target: str) -> Path:
    return TIMES.absolute() / f"{target}.tsv"


def run_side_by_side(first: str, *others: str, keep_going: bool) -> list[Result]:
    with ThreadPoolExecutor() as threads:
        running = [threads.submit(run_lane, lane, capture=True, keep_going=keep_going) for lane in others]
        shown = run_lane(first, capture=False, keep_going=keep_going)
        captured = [result for each in running for result in each.result()]
    for result in captured:
        print(f"{result.output}--- {result}", flush=True)
    return shown + captured


def run_lane(lane: str, *, capture: bool, keep_going: bool) -> list[Result]:
    results = []
    for target in filter(claim, lane.split(",")):
        results.append(result := run(target, capture=capture))
        if not capture:
            print(f"--- {result}", flush=True)
        if not (result.passed or keep_going):
            break
    return results


def claim(target: str) -> bool:
    """Take a target for the calling lane. Return False if a lane has taken it before."""
    with CLAIMING:
        is_new = target not in CLAIMED
        CLAIMED.add(target)
    return is_new


def run(target: str, *, capture: bool) -> Result:
    """Run one target. Its time limit is in its recipe."""
    began = time.monotonic()
    TIMES.mkdir(parents=True, exist_ok=True)
    times_of(target).write_text("")
    environment = {**os.environ, TIMES_VARIABLE: str(times_of(target))}
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        command = ["make", "--no-print-directory", target]
        process = subprocess.Popen(
            command, env=environment, stdout=output if capture else None, stderr=subprocess.STDOUT
        )
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        cpu_seconds = usage.ru_utime + usage.ru_stime
        return Result(target, process.returncode == 0, time.monotonic() - began, cpu_seconds, output.read())


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)

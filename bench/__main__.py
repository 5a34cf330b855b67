"""`python -m bench`: runs the cases that `options` has selected, and reports their results."""

from __future__ import annotations

import argparse
import contextlib
import math
import signal
import sys
import tempfile
import time
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path

from bench import (
    cloud_disk,
    common,
    comparison,
    delayed_network,
    keyed,
    loaded,
    machine,
    report,
    services,
)
from bench.brokers import COMPILED, ROOT, make_certificate
from bench.builds import build_of
from bench.cases import (
    FRESH,
    FRESH_BY_ROUNDS,
    KBROKER_ONLY,
    KEYED,
    LOADED,
    SIDE_BY_SIDE,
)
from bench.common import Bench, StallsChoice, ToolsChoice
from bench.metrics import BEFORE, CLOUD
from bench.options import FSYNC_CASES, FULL, options
from bench.page import commands as page_commands
from bench.page import plan
from bench.page import rounds as page_rounds
from bench.page import run as page_run
from bench.page.result import Result
from bench.profiles.table import ProfilesChoice
from bench.racks import CLUSTER_SIZES
from tools import kafka

PAGE_RESULT, TOOLS_RESULT = "page.json", "tools.json"


def main(argv: list[str]) -> int:
    asked = options(argv)
    if sys.platform != "linux":
        print("The benchmarks run only on Linux, because they read /proc.", file=sys.stderr)
        return 1
    code = ROOT if asked.source else COMPILED
    if not code.exists():
        print(
            "kbroker is not compiled. Run `make compiled`, or pass --source to run it uncompiled.",
            file=sys.stderr,
        )
        return 1
    builds = {"kbroker": code, plan.UNSYNCED: code, plan.UNCOMPILED: ROOT}
    if asked.before:
        try:
            builds[BEFORE] = build_of(asked.before, root=ROOT, compiled=not asked.source)
        except ValueError as error:
            print(error, file=sys.stderr)
            return 1
        names = [BEFORE, "kbroker"]
    else:
        names = ["kafka", "kbroker"] if asked.peer == "both" else [asked.peer]
    began = time.monotonic()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Stopped by SIGTERM."))  # through every `finally`

    def say(line: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {line}", flush=True)

    asked.data.mkdir(parents=True, exist_ok=True)
    machine.allow_many_files(2 * common.CONNECTIONS + 1_000)
    if "kafka" in names:
        kafka.install()
    facts = machine.facts()
    facts["kbroker's Python"] = machine.python_facts(asked.kbroker_python)
    facts["kbroker"] = "uncompiled" if asked.source else "compiled"
    facts["rounds"] = f"{asked.rounds} of {asked.seconds:g} s, medians"
    facts[f"kbroker in {FSYNC_CASES}"] = "with fsync" if asked.fsync else "without fsync"
    if asked.option:
        facts["options of the current build"] = " ".join(map("=".join, asked.option))
    if KEYED & set(asked.only):
        length = (
            f"{asked.keyed.seconds:g} s"
            if asked.keyed.seconds
            else f"at least {keyed.ROW_BYTES_MIN >> 20} MiB, and {common.LATENCY_S_MIN:g} s at a fixed rate"
        )
        facts["rounds of keyed"] = f"{asked.keyed.rounds} of {length}"
    if not asked.no_touch and not set(asked.only) <= {"stalls", "tools"}:
        say("touching all free memory")
        facts["memory touched first"] = f"{machine.touch_memory() / 1e9:.1f} GB"
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=asked.data))
    with contextlib.ExitStack() as undo:
        undo.callback(machine.remove, folder)
        if asked.disk == CLOUD:
            facts["disk"] = cloud_disk.TITLE
            folder = undo.enter_context(cloud_disk.mounted(folder, asked.disk_gb << 30))
        bench = Bench(
            seconds=asked.seconds,
            rounds=asked.rounds,
            folder=folder,
            kbroker_python=asked.kbroker_python,
            builds=builds,
            certificate=make_certificate(folder),
            say=say,
            synced=plan.SYNCED if asked.page else (BEFORE, "kbroker") if asked.fsync else (),
            options=dict(asked.option),
            keyed=asked.keyed,
            service_rows=asked.service_rows,
            stalls=StallsChoice(tuple(each.name for each in asked.scenes), asked.size, asked.profile),
            profiles=ProfilesChoice(asked.profiles, asked.clients),
            cluster_sizes=asked.brokers,
            tools=asked.tools,
        )
        if "services" in asked.only:
            facts["rounds of services"] = (
                f"{asked.keyed.rounds} of {services.round_s(bench):g} s, kbroker with fsync"
            )
        if "tools" in asked.only:
            facts["rounds of tools"] = str(asked.tools.rounds)
        if "distance" in asked.only and (reason := delayed_network.missing()):
            asked.only.remove("distance")
            bench.notes.append(f"Skipped the distance case: {reason}")
        if asked.page:
            run_page(bench, names, asked, facts, began)
        else:
            try:
                run(bench, names, asked)
            finally:  # a run that is interrupted keeps its figures
                bench.notes += [f"not measured: {problem}" for problem in bench.failed]
                write(bench, facts, asked.out or asked.data, asked.disk)
                if "tools" in asked.only:
                    write_tools(bench, facts, asked)
    return 1 if bench.failed else 0


def run(bench: Bench, names: list[str], asked: argparse.Namespace) -> list[str]:
    """All cases, each on one broker and right after it on the other, loads round by round: a machine that is slower for a
    while is so for both. One that fails is reported and does not stop the others."""
    for case, fresh in FRESH.items():
        if case not in asked.only:
            continue
        brokers = [name for name in names if name != "kafka" or case not in KBROKER_ONLY]
        turns, parts = 1, [bench]
        if BEFORE in names and case in KEYED:
            turns, parts = bench.keyed.rounds, [replace(bench, keyed=one) for one in bench.keyed.singles()]
        elif BEFORE in names and case in FRESH_BY_ROUNDS:
            turns, parts = bench.rounds, [replace(bench, rounds=1)]
        for part, turn in product(parts, range(turns)):
            for name in reversed(brokers) if turn % 2 else brokers:
                bench.attempt(name, case, partial(fresh, part, name))
    for case, measure in SIDE_BY_SIDE.items():
        if case in asked.only:
            bench.attempt(" and ".join(names), case, partial(measure, bench, names))
    wanted = [case for case in LOADED if case in asked.only]
    if wanted:
        bench.attempt(" and ".join(names), "loads", partial(run_loaded, bench, names, wanted, asked))
    return bench.failed


def run_page(
    bench: Bench, names: list[str], asked: argparse.Namespace, facts: dict[str, str], began: float
) -> None:
    """Run the steps behind the manual's figures, and save their result."""
    if (KEYED | {"wide", "distance"}) & set(asked.only):
        common.franz_program("keyed")  # its first build must not count against a step's limit
    if "services" in asked.only:
        common.franz_program(services.PROGRAM)
    short = (
        any(getattr(asked, name) < least for name, least in FULL.items())
        or asked.keyed.seconds is not None
        or asked.size != StallsChoice().size
        or asked.brokers != CLUSTER_SIZES
    )
    method = page_run.method_of(bench, facts, asked.warm_s, touched=not asked.no_touch, short=short)
    if method.trial:
        bench.say(f"This is a trial run, so do not publish its results: {'; '.join(method.trial)}")
    folder = asked.out or asked.data
    folder.mkdir(parents=True, exist_ok=True)
    page_run.measure(
        bench,
        plan.steps(names, asked.only, asked.keyed, asked.service_rows),
        Result(method),
        folder / PAGE_RESULT,
        started=partial(page_rounds.started, bench, asked.warm_s),
        length=asked.seconds / FULL["seconds"],
        deadline=began + 60 * (math.inf if asked.minutes is None else asked.minutes),
    )
    for line in (*bench.notes, *(f"not measured: {problem}" for problem in bench.failed)):
        bench.say(line)
    writer = "bench.page.monitoring" if asked.only == ["monitoring"] else "bench.page"
    bench.say(f"To update the manual, run `python -m {writer} {folder / PAGE_RESULT}`.")


def run_loaded(bench: Bench, names: list[str], wanted: list[str], asked: argparse.Namespace) -> None:
    """Let the brokers take turns at each case. A broker that fails a round leaves that case."""
    with loaded.taking_turns(bench, names, asked.warm_s) as one_round:
        for case in wanted:
            working = list(names)
            for turn in range(bench.rounds):
                # The order alternates, because the second broker finds the machine as the first one left it.
                for name in working[::-1] if turn % 2 else working[:]:
                    if not bench.attempt(name, case, partial(one_round, LOADED[case], name)):
                        working.remove(name)


def write(bench: Bench, facts: dict[str, str], folder: Path, disk: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    stem = time.strftime("bench-%Y%m%d-%H%M%S", time.gmtime())
    as_json, as_markdown = folder / f"{stem}.json", folder / f"{stem}.md"
    as_json.write_text(report.as_json(bench.values, bench.client_busy, facts))
    tables = [(report.HEADINGS, list(report.rows(bench.values, bench.client_busy)))]
    if BEFORE in bench.builds:
        # Only keyed and deployed have targets for two builds.
        judged = {key: of for key, of in bench.values.items() if key.startswith(tuple(KEYED))}
        tables = [(comparison.HEADINGS, list(comparison.rows(bench.values)))]
        tables += [(report.HEADINGS, list(report.rows(judged, {}, disk)))] if judged else []
    tables = [table for table in (*tables, *bench.tables) if table[1]]
    as_markdown.write_text(report.markdown(tables, facts, bench.notes))
    for table in tables:
        print()
        print(report.plain(*table))
    for note in bench.notes:
        print(note)
    print(f"\n{as_markdown}\n{as_json}")


def write_tools(bench: Bench, facts: dict[str, str], asked: argparse.Namespace) -> None:
    """Save the result from which the manual's table of the commands is generated."""
    short = asked.tools.quick or asked.tools.rounds < ToolsChoice().rounds
    method = page_run.method_of(bench, facts, asked.warm_s, touched=False, short=short)
    result, path = page_commands.result_of(bench.values, method), (asked.out or asked.data) / TOOLS_RESULT
    path.write_text(result.as_json())
    if not result.trial:
        print(f"To update the manual, run `python -m bench.page.commands {path}`.")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Mutation testing: list the small changes to the code that no test notices.

    python -m tools.mutants --since main                    the lines that have changed since a revision
    python -m tools.mutants --since main kbroker/storage    only those in these folders or files
    python -m tools.mutants kbroker/storage/log.py:120      all lines of a folder or a file, or one line

Run it in the root of the clone. The arguments after `--` go to pytest. The exit status is 0 if every mutant that was
sampled is caught, 1 if one is not, and 2 if the run has failed.
"""

# ruff: noqa: T201, TID251 -- a command line

from __future__ import annotations

import argparse
import ast
import math
import multiprocessing
import random
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tools.mutants import changes, report
from tools.mutants.changes import GitError, Lines
from tools.mutants.memory import Memory
from tools.mutants.mutations import Mutant, code_lines, mutants_of
from tools.mutants.ranking import Ranking, file_of
from tools.mutants.search import Finding, Result, Search
from tools.mutants.trials import NoTests, with_trials
from tools.mutants.workspace import CACHE, workspace

# The number of mutants that one core can judge in a minute. A change of 500 lines has 150 to 200.
MUTANTS_PER_MINUTE = 15
MINUTES_MAX = 10
# A small change gets this time, in addition to the time for its mutants.
MINUTES_MIN = 1.5
FILES_SHOWN_MAX = 10
REPORT = CACHE / "report.txt"

Sources = Mapping[Path, bytes]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "mutants", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("places", nargs="*", help="folders, files or FILE:LINE")
    parser.add_argument(
        "--since", metavar="REVISION", help="test only changed lines, including uncommitted ones"
    )
    parser.add_argument("--minutes", type=float, help=f"the time limit (by the size, at most {MINUTES_MAX})")
    parser.add_argument(
        "--count", type=int, help=f"the sample's size ({MUTANTS_PER_MINUTE} per minute and job)"
    )
    parser.add_argument("--seed", type=int, default=0, help="the sample's seed (0)")
    parser.add_argument(
        "--jobs", type=int, default=1, help="the number of tests that run at the same time (1)"
    )
    parser.add_argument(
        "--tests", nargs="+", default=["tests"], help="the folders and files to take tests from"
    )
    return parser


def _chosen_lines(sources: Sources, places: Sequence[str], changed: Lines | None) -> Lines:
    """Return the lines to test. Without places, these are the changed lines of all files but tests and pages."""
    if changed is not None and not places:
        return {
            path: each for path, each in changed.items() if path.parts[0] != "tests" and path.suffix != ".md"
        }
    chosen: Lines = defaultdict(set)
    for place in places:
        name, _, line = place.partition(":")
        paths = [path for path in sources if path.is_relative_to(name)]
        if not paths:
            raise ValueError(
                f"{name} is not a file or folder of the clone. Specify a path relative to its root"
            )
        for path in paths:
            lines = changes.all_lines(path) if changed is None else changed.get(path, set())
            chosen[path] |= lines & {int(line)} if line else lines
    return {path: lines for path, lines in chosen.items() if lines}


def _mutants_in(sources: Sources, chosen: Lines) -> tuple[list[Mutant], dict[str, Lines]]:
    """Return the mutants of these lines, and the lines of code that have none, by their reason."""
    mutants = []
    omitted: dict[str, Lines] = {report.NOT_PYTHON: {}, report.OUTSIDE: {}, report.NO_MUTANT: {}}
    for path, lines in chosen.items():
        try:
            tree = ast.parse(sources[path]) if path.suffix == ".py" else None
        except SyntaxError:
            tree = None
        if tree is None:
            omitted[report.NOT_PYTHON][path] = lines
            continue
        own = [each for each in mutants_of(path, tree) if not lines.isdisjoint(each.lines)]
        mutants += own
        for reason, code in zip((report.NO_MUTANT, report.OUTSIDE), code_lines(tree), strict=True):
            if left := (lines & code).difference(*(each.lines for each in own)):
                omitted[reason][path] = left
    return sorted(mutants), omitted


def _work(
    folder: Path, result: Result, arguments: Sequence[str], deadline: float, send: Callable[[object], None]
) -> None:
    """Run one job. It has a process of its own, because it imports the code of its workspace."""
    with open(2, "w", closefd=False) as terminal:
        files = sorted({file_of(test) for finding in result.findings for test in finding.scores})

        say = partial(print, file=terminal, flush=True)

        try:
            with_trials(
                folder,
                [*files, *arguments],
                lambda trials: Search(trials, result, lambda: deadline - time.monotonic(), say).run(),
            )
        except NoTests as error:
            say(str(error))
        else:
            send(result)


def _search(
    sources: Sources, shares: Sequence[Result], arguments: Sequence[str], deadline: float
) -> list[Result]:
    """Run a job for each share of the mutants. Raises EOFError if a job fails."""
    with ExitStack() as stack:
        receivers = []
        for share in shares:
            folder = stack.enter_context(workspace(sources, [each.mutant for each in share.findings]))
            receiver, sender = multiprocessing.Pipe(duplex=False)
            job = multiprocessing.get_context("fork").Process(
                target=_work, args=(folder, share, arguments, deadline, sender.send)
            )
            job.start()
            sender.close()
            stack.callback(job.join)
            stack.callback(job.terminate)
            receivers.append(receiver)
        return [each.recv() for each in receivers]


def main(arguments: list[str]) -> int:
    """Run the command."""
    began, parser = time.monotonic(), _parser()
    split = arguments.index("--") if "--" in arguments else len(arguments)
    options = parser.parse_args(arguments[:split])
    if not options.since and not options.places:
        parser.error("specify a revision or a path, as in `make mutants SINCE=main`")
    if any(each is not None and each <= 0 for each in (options.minutes, options.count, options.jobs)):
        parser.error("--minutes, --count and --jobs must be above 0")
    try:
        sources = {path: path.read_bytes() for path in changes.files()}
        changed = changes.changed_since(options.since) if options.since else None
        mutants, omitted = _mutants_in(sources, _chosen_lines(sources, options.places, changed))
    except (GitError, ValueError) as error:
        parser.error(str(error))
    test_files = [
        path for path in sources if path.match("test_*.py") and any(map(path.is_relative_to, options.tests))
    ]
    if not test_files:
        parser.error(f"there are no test files in {' '.join(options.tests)}")

    rate = MUTANTS_PER_MINUTE * options.jobs
    count = min(options.count or math.ceil(rate * (options.minutes or MINUTES_MAX)), len(mutants))
    minutes = options.minutes or min(MINUTES_MIN + count / rate, math.inf if options.count else MINUTES_MAX)
    sample = sorted(random.Random(options.seed).sample(mutants, count))
    omitted[report.NOT_SAMPLED] = defaultdict(set)
    for mutant in set(mutants).difference(sample):
        omitted[report.NOT_SAMPLED][mutant.path].add(mutant.span[0])
    print(
        f"testing {count} of {len(mutants)} mutants, for about {minutes:.1f} minutes at most", file=sys.stderr
    )

    results = []
    if sample:
        memory = Memory()
        ranking = Ranking(sources, test_files, changed or {}, changes.commits(), changes.authoring_commits)
        findings = [Finding(each, ranking.scores(each) | memory.scores(each, test_files)) for each in sample]
        size = math.ceil(count / options.jobs)
        shares = [Result(findings[at : at + size], memory.seconds) for at in range(0, count, size)]
        try:
            results = _search(sources, shares, arguments[split + 1 :], began + 60 * minutes)
        except EOFError:
            print("The tests could not be run.", file=sys.stderr)
            return 2
        memory.add(results)
    unreliable = {each for result in results for each in result.unreliable}
    outcome = report.Report([each for result in results for each in result.findings], omitted, unreliable)
    CACHE.mkdir(parents=True, exist_ok=True)
    REPORT.write_text("".join(f"{line}\n" for line in (*outcome.catches(), *outcome.lines())))
    print(*outcome.lines(FILES_SHOWN_MAX), sep="\n")
    print(f"The run took {time.monotonic() - began:.0f} s. The full report is in {REPORT}.", file=sys.stderr)
    return 0 if outcome.is_complete else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the running tests are killed too
    sys.exit(main(sys.argv[1:]))

"""Collects tests in a workspace once, and runs some of them in a forked process with at most one mutant switched on.

Each trial has a new process, so that no fixture keeps the effects of a mutant, and a test that hangs can be killed.
"""

# ruff: noqa: TID251 -- measures tests on the real clock

from __future__ import annotations

import io
import multiprocessing
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

import pytest

import tools
from tools.mutants.mutations import switch_module
from tools.mutants.ranking import Test

# A mutant can turn a loop that allocates memory into an endless one.
MEMORY_BYTES_MAX = 8 << 30


class NoTests(Exception):
    """pytest could not collect any test. The message is its output."""


@dataclass(frozen=True)
class Case:
    """A test with one set of parameters."""

    id: str
    test: Test
    is_slow: bool


@dataclass(frozen=True)
class Outcome:
    """The result of one case. The sets have the numbers of mutants."""

    has_passed: bool
    seconds: float  # including the fixtures that this case was the first to use
    call_seconds: float = 0
    ran: frozenset[int] = frozenset()
    differed: frozenset[int] = frozenset()
    is_late: bool = False


class Trials:
    """The pytest plug-in that replaces pytest's own loop by a function that runs trials."""

    def __init__(self, folder: Path, use: Callable[[Trials], None]) -> None:
        self.cases: list[Case] = []
        self.uncollected: list[str] = []
        self.ran_at_import: frozenset[int] = frozenset()
        self._use = use
        self._switch = import_module(switch_module(folder))
        self._items: dict[Case, pytest.Item] = {}
        self._report: Callable[[Outcome], None] = lambda outcome: None
        self._began = self._call_seconds = 0.0

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.uncollected.append(report.nodeid)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        for item in session.items:
            test = f"{item.nodeid.partition('::')[0]}::{getattr(item, 'originalname', '')}"
            self._items[Case(item.nodeid, test, item.get_closest_marker("slow") is not None)] = item
        self.cases = list(self._items)
        self.ran_at_import = self._switch.take(self._switch.RAN)
        if self.cases:
            self._use(self)
        return True

    def run(self, limits: Mapping[Case, float], mutant: int | None) -> Generator[tuple[Case, Outcome]]:
        """Run cases until one fails or exceeds its limit in seconds. Closing the generator ends the trial."""
        self._switch.switch_on(mutant)
        receiver, sender = multiprocessing.Pipe(duplex=False)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, receiver:
            child = multiprocessing.get_context("fork").Process(
                target=self._run_here, args=(list(limits), folder, sender.send)
            )
            child.start()
            sender.close()
            try:
                for case, limit in limits.items():
                    try:
                        outcome = (
                            receiver.recv() if receiver.poll(limit) else Outcome(False, limit, is_late=True)
                        )
                    except EOFError:  # the process has crashed
                        outcome = Outcome(False, 0)
                    yield case, outcome
                    if not outcome.has_passed:
                        break
            finally:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(child.pid or 0, signal.SIGKILL)  # with the brokers of its fixtures
                child.kill()
                child.join()

    def _run_here(self, cases: list[Case], folder: str, report: Callable[[Outcome], None]) -> None:
        os.setsid()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        with suppress(ValueError):  # the limit is already lower
            resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        tempfile.tempdir = os.environ["TMPDIR"] = folder
        self._report = report
        items = [self._items[each] for each in cases]
        for item, following in zip(items, [*items[1:], None], strict=True):
            self._began, self._call_seconds = time.monotonic(), 0
            item.ihook.pytest_runtest_protocol(item=item, nextitem=following)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Report a failure at once, because the trial is killed then, and a success after the teardown."""
        if report.when == "call":
            self._call_seconds = report.duration
        if report.failed or report.when == "teardown":
            marks = (self._switch.take(each) for each in (self._switch.RAN, self._switch.DIFFERED))
            self._report(
                Outcome(not report.failed, time.monotonic() - self._began, self._call_seconds, *marks)
            )


def with_trials(folder: Path, arguments: Sequence[str], use: Callable[[Trials], None]) -> None:
    """Move this process into a workspace, collect tests with these arguments of pytest, and call `use`."""
    os.chdir(folder)
    sys.path.insert(0, str(folder))
    tools.__path__.insert(0, str(folder / "tools"))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))
    trials = Trials(folder, use)
    with redirect_stdout(io.StringIO()) as output:
        status = pytest.main(["-qq", "--tb=native", f"--rootdir={folder}", *arguments], [trials])
    if not trials.cases or status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
        raise NoTests(output.getvalue())

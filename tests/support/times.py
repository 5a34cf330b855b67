"""A pytest plug-in that prints the test files that took the most CPU time: `pytest --cpu-times=N`.

On a loaded machine, elapsed time does not show which file uses the CPU. Child processes count too. Outside Linux they
count only when they have ended, so a broker that several files share counts for the last.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--cpu-times", type=int, metavar="N", help="show the N test files that took the most CPU"
    )


def pytest_configure(config: pytest.Config) -> None:
    if files_shown := config.getoption("--cpu-times"):
        config.pluginmanager.register(CpuMeter())
        config.pluginmanager.register(FileTimes(files_shown))


class CpuMeter:
    """Adds to the last report of each test the CPU time since the test before, in the process that runs them."""

    def __init__(self) -> None:
        self._reported = 0.0

    def pytest_collection_finish(self) -> None:
        self._reported = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            used = _cpu_seconds()
            # The sum falls when a descendant exits and nobody below this process waits for it.
            report.cpu_seconds, self._reported = max(used - self._reported, 0), used
        return report


class FileTimes:
    """Adds up set-up, call and tear-down of each file's tests, and prints the largest sums at the end."""

    def __init__(self, files_shown: int) -> None:
        self._files_shown = files_shown
        self._seconds: Counter[str] = Counter()
        self._cpu_seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = report.nodeid.partition("::")[0]
        self._seconds[name] += report.duration
        self._cpu_seconds[name] += getattr(report, "cpu_seconds", 0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section(f"the tests took {self._cpu_seconds.total():.0f} s of CPU")
        for name, cpu_seconds in self._cpu_seconds.most_common(self._files_shown):
            terminalreporter.line(f"{cpu_seconds:6.1f} s of CPU in {self._seconds[name]:5.1f} s  {name}")


def _cpu_seconds() -> float:
    times = os.times()
    ended = times.user + times.system + times.children_user + times.children_system
    return ended + _ticks_below(str(os.getpid())) / os.sysconf("SC_CLK_TCK")


def _ticks_below(pid: str) -> int:
    """Return the CPU time of a process's running descendants, with that of the children they have waited for."""
    ticks = 0
    with suppress(OSError):  # the process has ended, or there is no /proc
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            fields = Path(f"/proc/{child}/stat").read_text(errors="replace").rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15])) + _ticks_below(child)
    return ticks

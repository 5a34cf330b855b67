"""A pytest plug-in that keeps the elapsed time and the CPU time of each test file, for `tools/stages.py`.

On a loaded machine, elapsed time does not show which file uses the CPU. A child process counts when it has been waited
for, so a broker that several files share counts for the last of them. Containers do not count.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

from tools.stages import TIMES_VARIABLE


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(CpuMeter())
    if path := os.environ.pop(TIMES_VARIABLE, None):  # workers report to this process, and must not write too
        config.pluginmanager.register(FileTimes(Path(path)))


class CpuMeter:
    """Adds to each report the CPU time since the one before. It runs in the process that runs the tests."""

    def __init__(self) -> None:
        self._reported = 0.0

    def pytest_collection_finish(self) -> None:
        self._reported = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        used = _cpu_seconds()
        report.cpu_seconds, self._reported = used - self._reported, used
        return report


class FileTimes:
    """Adds up set-up, call and tear-down of each file's tests, and appends the sums to `path` at the end."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seconds: Counter[str] = Counter()
        self._cpu_seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = report.nodeid.partition("::")[0]
        self._seconds[name] += report.duration
        self._cpu_seconds[name] += getattr(report, "cpu_seconds", 0)  # xdist reports a crashed worker itself

    def pytest_sessionfinish(self) -> None:
        with self._path.open("a") as file:
            for name, seconds in self._seconds.most_common():
                file.write(f"{seconds:.2f}\t{self._cpu_seconds[name]:.2f}\t{name}\n")


def _cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system

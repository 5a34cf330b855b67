"""A pytest plug-in that keeps the seconds of each test file, for `tools/stages.py`."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest


class FileTimes:
    """Adds up set-up, call and tear-down of each file's tests, and appends the sums to `path` at the end."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid.partition("::")[0]] += report.duration

    def pytest_sessionfinish(self) -> None:
        with self._path.open("a") as file:
            file.writelines(f"{seconds:.2f}\t{name}\n" for name, seconds in self._seconds.most_common())

"""A pytest plug-in with which `make slow` collects only the quarter of the files that can have a slow test."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import pytest

MARKER = "mark.slow"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--slow-files", action="store_true", help=f"collect only the files that contain {MARKER}"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.getoption("--slow-files") and collection_path.match("test_*.py"):
        return None if names_the_marker(collection_path) else True
    return None


@pytest.hookimpl(tryfirst=True)  # before `-m` takes the slow tests out
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Refuse a slow test that --slow-files would miss. `make test` collects all files, so it finds each."""
    for item in items:
        if item.get_closest_marker("slow") and not names_the_marker(item.path):
            raise pytest.UsageError(
                f"`make slow` would miss {item.nodeid}: write pytest.{MARKER} in its file"
            )


@cache
def names_the_marker(path: Path) -> bool:
    return MARKER.encode() in path.read_bytes()

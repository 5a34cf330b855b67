"""A pytest plug-in with which one of xdist's workers collects the tests before the others do.

In a fresh clone most of a collection is the compiling of the test files, which all workers would do at the same time.
The others now find the bytecode that the first has written.
"""

from __future__ import annotations

import fcntl
from collections.abc import Generator
from pathlib import Path

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    own_folder = session.config.getoption("basetemp", None)  # xdist puts those of its workers side by side
    if not (own_folder and hasattr(session.config, "workerinput")):
        return (yield)
    with Path(own_folder).with_name("collection.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            fcntl.flock(lock, fcntl.LOCK_SH)  # granted when the first has collected, or has died
        try:
            return (yield)
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # a process that an import has forked shares the lock

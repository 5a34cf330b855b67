"""What every test run shares: the command line's options, hypothesis' profile, and whose log lines a test sees."""

from __future__ import annotations

import gc
import logging
import os
import resource
import signal
import socket
import sys
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

import kbroker
from tests.support import clients

pytest_plugins = [
    "tests.support.no_cloud",
    "tests.support.no_profiles",
    "tests.support.times",
]

settings.register_profile(
    "kbroker",
    deadline=None,  # timing is not what properties are about, and CI machines pause
    max_examples=60,
    print_blob=True,
    database=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.too_slow],
)
# pytest --hypothesis-profile=search tries new examples in each run
settings.register_profile("search", settings.get_profile("kbroker"), derandomize=False, max_examples=600)
# SHORT=yes in the Makefile: `make test` and CI
settings.register_profile("short", settings.get_profile("kbroker"), max_examples=20)
settings.load_profile("kbroker")

# Python 3.12 and 3.13 warn of an extraction without a filter, and there are none before 3.11.4.
if hasattr(tarfile, "data_filter"):
    tarfile.TarFile.extraction_filter = staticmethod(tarfile.data_filter)

# http.server looks up the name of its address when it binds, which takes 35 s on GitHub's macOS.
socket.getfqdn = lambda name="": name or socket.gethostname()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Our own options."""
    parser.addoption(
        "--require-clients",
        action="store_true",
        help="fail, instead of skipping, the tests whose client (kcat, Java...) is not installed",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Tell the helpers what was asked for."""
    keep_bytecode()
    raise_limit_of_open_files()
    restore_interrupts()
    clients.required = bool(config.getoption("--require-clients"))
    wanted = os.environ.get("KBROKER_TESTS_ON", "source")
    if (wanted == "compiled") != kbroker.is_compiled():
        raise pytest.UsageError(f"these tests are of the {wanted}, but {kbroker.__file__} is imported")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Let `--timeout 0` remove every time limit. pytest-timeout would keep the limits that markers set."""
    if config.getoption("--timeout", None) == 0:
        for item in items:
            item.add_marker(pytest.mark.timeout(0), append=False)


def keep_bytecode() -> None:
    """Where the environment wants no bytecode beside the sources (images for containers do), it lies where `make clean`
    finds it: each worker, and each of a hundred processes that tests start, would compile everything anew."""
    if sys.dont_write_bytecode and not sys.pycache_prefix:
        sys.dont_write_bytecode = False
        sys.pycache_prefix = str(Path(__file__).parents[1] / ".cache" / "bytecode")
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        os.environ["PYTHONPYCACHEPREFIX"] = sys.pycache_prefix


def raise_limit_of_open_files() -> None:
    """Allow as many descriptors as Linux does. A shell of macOS allows 256, and reserved ports add up during a run."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < 1024:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard if 0 <= hard < 1024 else 1024, hard))


def restore_interrupts() -> None:
    """Let tests send Ctrl-C. A script's background jobs ignore SIGINT, and the processes that they start inherit that."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart() -> None:
    """What is collected stays: that there is ever more of it is no reason for the garbage collector to look at it."""
    gc.disable()


@pytest.hookimpl(trylast=True)
def pytest_collection_finish() -> None:
    """From here on the garbage collector looks at what tests make, not at half a million objects that they are made of."""
    gc.freeze()
    gc.set_threshold(
        20_000
    )  # at Python's 700, collections take a quarter of the time of large requests' tests
    gc.enable()


THREADS_BEFORE = pytest.StashKey[list[threading.Thread]]()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Note who runs already, before this test's own brokers do."""
    item.stash[THREADS_BEFORE] = threading.enumerate()


@pytest.fixture
def caplog(
    caplog: pytest.LogCaptureFixture, request: pytest.FixtureRequest
) -> Iterator[pytest.LogCaptureFixture]:
    """pytest's, without the lines of brokers that other tests share: they log when they like, beside this test."""
    before = [each for each in request.node.stash[THREADS_BEFORE] if each is not threading.main_thread()]

    def of_this_test(line: logging.LogRecord) -> bool:
        # an ident that was given anew is no longer that of the thread which had it before
        return not any(each.ident == line.thread and each.is_alive() for each in before)

    caplog.handler.addFilter(of_this_test)
    yield caplog
    caplog.handler.removeFilter(of_this_test)

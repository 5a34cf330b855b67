"""The summary of `make power-cuts`, and the one assertion that needs the counts of all histories."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.faults.power_cuts import write_buffers

SET_UPS, ENDINGS, WITH_BUFFERS, ACKNOWLEDGED = Counter(), Counter(), Counter(), Counter()
TIERED_CUTS = []  # of each history


def pytest_runtest_logreport(report):
    told = dict(report.user_properties)
    if report.when == "call" and "tiered cuts" in told:
        TIERED_CUTS.append(told["tiered cuts"])
    if report.when == "call" and "cuts" in told:
        SET_UPS[told["set-up"]] += sum(told["cuts"].values())
        WITH_BUFFERS[told["set-up"]] += told["with tails"]
        ENDINGS.update(told["cuts"])
        ACKNOWLEDGED.update(told["acknowledged"])


def pytest_sessionfinish(session):
    is_worker = hasattr(session.config, "workerinput")  # it knows only its own histories
    if not is_worker and write_buffers.are_too_rare(ENDINGS.total(), WITH_BUFFERS.total()):
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter):
    """Print the cuts by set-up and by the ending before them, and what the brokers have acknowledged."""
    if TIERED_CUTS:
        terminalreporter.section(f"{sum(TIERED_CUTS)} power cuts with tiered topics")
    if not SET_UPS:
        return
    terminalreporter.section(f"{ENDINGS.total()} power cuts, {WITH_BUFFERS.total()} with unwritten tails")
    parts = {
        "on": SET_UPS,
        "after": ENDINGS,
        "with unwritten tails on": WITH_BUFFERS,
        "acknowledged": ACKNOWLEDGED,
    }
    for title, counts in parts.items():
        terminalreporter.line(title)
        for name, count in sorted(counts.items()):
            terminalreporter.line(f"{count:>10,}  {name}")
    if write_buffers.are_too_rare(ENDINGS.total(), WITH_BUFFERS.total()):
        terminalreporter.line(
            "FAILED: less than a quarter of the cuts met unwritten tails: adapt the load in sequences.py",
            red=True,
        )

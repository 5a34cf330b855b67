"""The summary of `make power-cuts`."""

from __future__ import annotations

from collections import Counter


def pytest_terminal_summary(terminalreporter):
    """Print the cuts by set-up and by the ending before them, and what the brokers have acknowledged."""
    set_ups, endings, with_tails, acknowledged = Counter(), Counter(), Counter(), Counter()
    for report in terminalreporter.getreports("passed") + terminalreporter.getreports("failed"):
        told = dict(report.user_properties)
        if "cuts" in told:
            set_ups[told["set-up"]] += sum(told["cuts"].values())
            endings.update(told["cuts"])
            with_tails.update(told["with tails"])
            acknowledged.update(told["acknowledged"])
    if not set_ups:
        return
    terminalreporter.section(f"{endings.total()} power cuts")
    parts = {"on": set_ups, "after": endings, "with tails at": with_tails, "acknowledged": acknowledged}
    for title, counts in parts.items():
        terminalreporter.line(title)
        for name, count in sorted(counts.items()):
            terminalreporter.line(f"{count:>10,}  {name}")

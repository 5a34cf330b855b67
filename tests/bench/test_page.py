"""The tables of docs/performance.md, from the medians of a run."""

from __future__ import annotations

import pytest

from bench import page
from bench.metrics import BY_KEY

MEDIANS = {key: {"kafka": 2.0, "kbroker": 2.0} for key in BY_KEY}


@pytest.mark.parametrize(
    "key, figures, row",
    [
        ("fetch", {"kafka": 3000, "kbroker": 2000}, "| fetch | MB/s | 3,000 | 2,000 | Kafka, 1.5x |"),
        ("fetch", {"kafka": 100, "kbroker": 102}, "| fetch | MB/s | 100 | 102 | neither |"),
        (
            "idle",
            {"kafka": 300, "kbroker": 30},
            "| memory after the start | MB | 300 | 30 | kbroker, 10.0x |",
        ),
        (
            "fsync_produce",
            {"kbroker": 1},
            "| produce 1 KiB records, with fsync | MB/s | 2 | 1 | Kafka, 2.0x |",
        ),
    ],
)
def test_a_row_names_the_better_broker(key, figures, row):
    assert row in page.filled(page.PAGE.read_text(), MEDIANS | {key: figures}).splitlines()


def test_a_new_run_changes_only_the_figures():
    def without_figures(text):
        return [line.split("|")[:3] for line in text.splitlines()]

    before = page.PAGE.read_text()

    assert without_figures(before) == without_figures(page.filled(before, MEDIANS))


def test_a_run_that_lacks_a_row_is_refused():
    with pytest.raises(SystemExit, match="lacks failover"):
        page.filled(page.PAGE.read_text(), MEDIANS | {"failover": {}})


def test_a_run_of_some_cases_fills_only_the_table_that_is_named():
    heading, before = "Consumer groups and share groups", page.PAGE.read_text()

    after = page.filled(before, {key: MEDIANS[key] for key in page.TABLES[heading]}, [heading])

    changed = [line for line in after.splitlines() if line not in before.splitlines()]
    assert list(page.TABLES[heading].values()) == [line.split(" | ")[0][2:] for line in changed]

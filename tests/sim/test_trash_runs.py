"""The random runs with the trash pass, repeat exactly, and find the defects that are planted in restores and purges."""

import re
from collections import Counter
from unittest.mock import patch

import pytest

from kbroker.cli.restore.sending import Sending
from kbroker.cli.trash import copying
from kbroker.client.trash import entries, offsets
from kbroker.cluster.parts.trash import Trashed
from kbroker.retention import trash_keeper
from kbroker.storage.trash.topics import KeptTopics
from tests.sim.runs.trash import run_seed
from tests.support.long import long_except


def test_some_seeds_pass_and_restore_and_purge_under_faults():
    outcomes = [run_seed(seed) for seed in range(3)]

    assert [None] * 3 == [each.failure for each in outcomes]
    counts = sum((each.counts for each in outcomes), Counter())
    usual = ("deleted topics restored", "restores under faults", "offsets restored")
    assert [] == [name for name in usual if not counts[name]]
    assert counts["topics purged"] + counts["records purged"]


def test_a_seed_has_the_same_traffic_twice():
    first, second = (run_seed(3, fault_seconds=1) for _ in range(2))

    assert (None, first.digest) == (second.failure, second.digest)


def changing(owner, name, change):
    """Return a patch that passes a function's result through `change`."""
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *given, **named: change(original(*given, **named)))


def committing_open_transactions():
    finish = Sending.finish
    return patch.object(
        Sending, "finish", lambda self, _: finish(self, lambda at: self.responses[at].open_producer_ids)
    )


def without_early_records(part):
    return part._replace(start=min(part.start + 1, part.log_start))


def with_a_lower_end(part):
    end = max(part.end - 2, part.log_start)
    return part._replace(end=end, copies=[each._replace(end=end) for each in part.copies])


DEFECTS = {
    "last records": (lambda: changing(entries, "_part", with_a_lower_end), "record not restored"),
    "early records": (lambda: changing(entries, "_part", without_early_records), "record not restored"),
    "offsets": (
        lambda: changing(offsets._Report, "result", lambda saved: saved._replace(groups={})),
        "offset not restored",
    ),
    "configs": (lambda: changing(copying, "copied_configs", lambda _: {}), "configs not restored"),
    "open transactions": (committing_open_transactions, "transaction inverted"),
    "false gap": (
        lambda: changing(copying, "known_gaps", lambda _: [copying.Missing("records", "planted")]),
        "refused without a loss",
    ),
    "purged topic": (lambda: patch.object(Trashed, "_remove", lambda *_: None), "purged and restorable"),
    "purged records": (
        lambda: changing(trash_keeper, "purged_below", lambda _: 0),
        "purged and restorable",
    ),
    "purged files": (lambda: patch.object(KeptTopics, "_drop", lambda *_: None), "purged and on disk"),
}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", long_except(DEFECTS, "last records"))
def test_a_planted_defect_is_found_within_40_seeds(name):
    plant, harm = DEFECTS[name]
    with plant():
        assert any(re.search(harm, run_seed(seed, fault_seconds=2).failure or "") for seed in range(40))

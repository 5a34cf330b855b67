"""The outcome of a member's start for each combination of its facts.

`arrivals.txt` has the expected ones. After a deliberate change, `python -m tests.node.test_arrival` writes it.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import product
from pathlib import Path

from kbroker.node.arrival import Facts, Former, Kind, decide
from kbroker.storage.identity import UNKNOWN_EPOCH

EXPECTED = Path(__file__).with_name("arrivals.txt")
EPOCH = 7

# The former registration, and whether the cluster has brokers.
CLUSTERS = {
    "no broker is registered": (None, False),
    "the id is not registered": (None, True),
    "this directory is registered": (Former(EPOCH, True, False), True),
    "another directory is registered": (Former(EPOCH, False, False), True),
    "this directory was registered before a recovery": (Former(EPOCH, True, True), True),
    "another directory was registered before a recovery": (Former(EPOCH, False, True), True),
}
ENDINGS = {
    "no clean stop": UNKNOWN_EPOCH,
    "clean stop in an earlier epoch": EPOCH - 1,
    "clean stop in the registered epoch": EPOCH,
    "clean stop in a later epoch": EPOCH + 1,
}
LOGS = {"whole": (False, False), "removed": (True, False), "older": (False, True), "both": (True, True)}
RESTORES = {"no": False, "yes": True}


def outcome(cluster, ending, log, restore):
    arrival = decide(Facts(ENDINGS[ending], *CLUSTERS[cluster], *LOGS[log]))
    return f"{arrival.kind.value}, {arrival.report(restored=RESTORES[restore]).value}"


def table():
    """Return one paragraph for each cluster and ending. Combinations with the same outcome share a line."""
    lines = []
    for cluster, ending in product(CLUSTERS, ENDINGS):
        lines.append(f"{cluster}; {ending}")
        cases = defaultdict(list)
        for case in product(LOGS, RESTORES):
            cases[outcome(cluster, ending, *case)].append(case)
        lines += [f"    {told}: {_described(each)}" for told, each in cases.items()]
    return "\n".join(lines) + "\n"


def _described(cases):
    columns = [list(dict.fromkeys(column)) for column in zip(*cases, strict=True)]
    assert len(list(product(*columns))) == len(cases)
    named = zip(("log", "restore"), (LOGS, RESTORES), columns, strict=True)
    return (
        ", ".join(f"{name} {'/'.join(some)}" for name, all, some in named if len(some) < len(all)) or "always"
    )


def test_each_combination_of_facts_has_its_recorded_outcome():
    assert EXPECTED.read_text().splitlines() == table().splitlines()


def kinds_with(**doubt):
    """Return the combinations whose kind a further fact changes, by their new kind."""
    changed = defaultdict(set)
    for cluster, ending, log in product(CLUSTERS, ENDINGS, LOGS):
        facts = Facts(ENDINGS[ending], *CLUSTERS[cluster], *LOGS[log])
        if (kind := decide(facts._replace(**doubt)).kind) is not decide(facts).kind:
            changed[kind].add((cluster, ending, log))
    return changed


def test_partitions_of_another_history_are_refused_unless_they_come_with_their_log():
    refused = set(product(CLUSTERS, ENDINGS, LOGS.keys() - {"whole"}))

    assert {Kind.OTHER_HISTORY: refused} == kinds_with(follows_other_history=True)


def test_the_default_id_is_refused_only_where_another_directory_is_registered():
    refused = set(product((each for each in CLUSTERS if each.startswith("another directory")), ENDINGS, LOGS))

    assert {Kind.DISPLACING: refused} == kinds_with(has_default_id=True)


if __name__ == "__main__":
    EXPECTED.write_text(table())

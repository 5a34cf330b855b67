"""The rules by which one history of a cluster wins over another. The broker's code names them by number.

A history is one Raft log with the records that were written under it. `test_lineage.py` checks L1 to L3 on every
family of histories up to a size. `../runs/histories.py` and `../test_histories.py` check all rules on real brokers.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from kbroker.cluster import lineage
from kbroker.cluster.lineage import Fork, History

RULES = {
    "L1": "A recovery replaces the history that it was made from, and all histories which that one has replaced.",
    "L2": (
        "A history begun by a new cluster, a restore or a drill replaces nothing. A later recovery replaces it, "
        "but not its ancestors."
    ),
    "L3": (
        "When two brokers connect, their lineages alone decide which history wins. Majorities, terms, "
        "clocks and the order of starts do not count."
    ),
    "L4": (
        "A broker that learns of a history that replaces its own no longer responds to clients, even after a "
        "restart."
    ),
    "L5": "Before that broker exits, it tells its peers about the later history.",
    "L6": (
        "A broker without data that meets both a history and its replacement refuses the former's brokers, and "
        "tells them that they are replaced."
    ),
    "L7": (
        "If neither of two histories replaces the other, their brokers refuse each other's connections, log "
        "that, and keep running."
    ),
    "L8": (
        "A broker whose partitions were used in a history joins only a cluster that has this history in its "
        "lineage."
    ),
    "L9": "A recovery skips more leader epochs than the replaced cluster can use up if it keeps running.",
    "L10": "A drill connects to no address in the copied metadata, and changes no backup.",
}
WAYS = ("recovery", "drill", "restore", "restore under the same cluster id")


class Member(NamedTuple):
    """A history in a family, with what the rules say of it."""

    history: History
    replaced: frozenset[int]  # the numbers of other members


def families(size: int) -> Iterator[list[Member]]:
    """Yield each family of `size` histories: two are founded under one cluster id, and the others follow any."""
    founded = [Member(History("first", log_id), frozenset()) for log_id in (100, 101)]
    choices = (product(range(number), WAYS) for number in range(len(founded), size))
    for steps in product(*choices):
        family = list(founded)
        for parent, way in steps:
            family.append(_following(family, parent, way))
        yield family


def _following(family: list[Member], parent: int, way: str) -> Member:
    former, id = family[parent].history, 100 + len(family)
    if way in ("recovery", "drill"):
        fork = Fork(
            lineage.DRILL if way == "drill" else lineage.RECOVERY, id, former.cluster_id, former.log_id, 0
        )
        history = History(former.cluster_id, id, lineage.extended(former.lineage, fork))
        return Member(history, frozenset() if way == "drill" else family[parent].replaced | {parent})
    fork = Fork(lineage.RESTORE, id + 100, former.cluster_id, 0, 0)
    cluster_id = f"cluster {id}" if way == "restore" else former.cluster_id
    return Member(History(cluster_id, id, lineage.extended(former.lineage, fork)), frozenset())

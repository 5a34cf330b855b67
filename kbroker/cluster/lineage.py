"""The lineage of a cluster: which histories it follows, and which of them it replaces. Pure.

A history is one Raft log with the records that were written under it. `kbroker recover` and a restore each begin a new
one, and add a `Fork` to the lineage in the cluster's state. The rules are in tests/sim/spec/lineage.py.
The structs are stored and sent as MessagePack arrays: a new field goes to the end with a default.
"""

from __future__ import annotations

from enum import Enum
from typing import Annotated, NamedTuple

import msgspec

from kbroker.model import cluster_id_key
from kbroker.seams import Random

# The kinds of a fork. Any other is a later version's, and replaces nothing.
RECOVERY = 1
RESTORE = 2
DRILL = 3  # a recovery of a copy, beside the living cluster
# Forks that a lineage keeps, so that it fits a handshake. A history from before them counts as a rival.
FORKS_MAX = 32

_Id = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]


class Fork(msgspec.Struct, frozen=True, array_like=True):
    """The beginning of a history, and the history that it follows."""

    kind: Annotated[int, msgspec.Meta(ge=0, le=127)]
    id: _Id  # random, and never 0. A recovery gives the new Raft log this id too
    cluster_id: str  # of the history that it follows
    log_id: _Id  # of that history; 0 for a restore, whose point names no log
    time_ms: Annotated[int, msgspec.Meta(ge=-1, le=1 << 62)]  # -1: unknown


Lineage = tuple[Fork, ...]  # the oldest first


def new_id(random: Random) -> int:
    """Return an id for a fork."""
    return random.getrandbits(62) or 1


def extended(lineage: Lineage, fork: Fork) -> Lineage:
    """Return the lineage of the history that begins with `fork`."""
    return (*lineage, fork)[-FORKS_MAX:]


def id_of(lineage: Lineage) -> int:
    """Return the id of the last fork; 0 without one."""
    return lineage[-1].id if lineage else 0


def is_drill(lineage: Lineage) -> bool:
    """Tell whether a history is a drill, or comes from one."""
    return any(fork.kind == DRILL for fork in lineage)


class History(msgspec.Struct, frozen=True, array_like=True):
    """A broker's history, as it names it to other brokers."""

    cluster_id: str
    log_id: _Id
    lineage: Lineage = ()

    def replaces(self, other: History) -> bool:
        """Tell whether only recoveries lead from `other` to this history (rules L1 and L2)."""
        for fork in reversed(self.lineage):
            if fork.kind != RECOVERY:
                return False
            if (fork.cluster_id, fork.log_id) == (other.cluster_id, other.log_id):
                return True
        return False

    @property
    def cluster_ids(self) -> set[str]:
        """The id of this cluster, and those of the clusters that it was restored from."""
        return set(map(cluster_id_key, (self.cluster_id, *(fork.cluster_id for fork in self.lineage))))


class Relation(Enum):
    """Another broker's history, seen from the own one."""

    SAME = "same"
    EARLIER = "earlier"  # the own history replaces it
    LATER = "later"  # it replaces the own history
    RIVAL = "rival"  # both come from one cluster, and neither replaces the other
    UNRELATED = "unrelated"


def relation(own: History, other: History) -> Relation:
    """Return what `other` is to `own`. Majorities, terms and clocks have no part in it (rule L3)."""
    if (own.cluster_id, own.log_id) == (other.cluster_id, other.log_id):
        return Relation.SAME
    if own.replaces(other):
        return Relation.EARLIER
    if other.replaces(own):
        return Relation.LATER
    return Relation.UNRELATED if own.cluster_ids.isdisjoint(other.cluster_ids) else Relation.RIVAL


class Sighting(NamedTuple):
    """A broker of another history that this broker has met lately."""

    broker: int
    cluster_id: str
    is_replaced: bool  # by this broker's history; else it is a rival

"""Decide how a broker arrives in its cluster: what its directory counts as, and what it reports of its logs. Pure.

`Registration` gathers the facts and carries the steps out. `tests/node/arrivals.txt` has the outcome of every combination.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from kbroker.cluster import features
from kbroker.storage.identity import UNKNOWN_EPOCH


class Former(NamedTuple):
    """The registration that the cluster has under the broker's id."""

    epoch: int
    same_directory: bool
    before_recovery: bool  # the broker has not started since `kbroker recover`


class Facts(NamedTuple):
    """The facts that a broker has once it has caught up with the cluster's log."""

    clean_epoch: int  # the broker epoch of the directory's last clean stop; UNKNOWN_EPOCH without one
    former: Former | None
    cluster_has_brokers: bool
    log_removed: bool  # the directory of a member came without the cluster's log
    log_went_back: bool  # the cluster's log was damaged, or older than a peer remembers
    feature_level: int
    follows_other_history: bool = (
        False  # its partitions have followed a fork that the cluster's lineage lacks
    )
    has_default_id: bool = False  # it has a seed and no node.id


class Kind(Enum):
    """The directory, as the cluster is to see it."""

    NEW = "new"
    REMOVED = "removed"  # its broker was unregistered, and its replicas are elsewhere
    OLDER_COPY = "older copy"  # it may lack records that the cluster has seen in it, and gets a new id
    CRASHED = "crashed"
    CLEAN = "clean"
    DISPLACING = "displacing"  # its node.id may have been forgotten, and it is refused
    OTHER_HISTORY = (
        "other history"  # its records may have the offsets and epochs of the cluster's, and is refused
    )


class Report(Enum):
    """The logs that a broker tells the cluster about before it is unfenced."""

    GIVE_UP_DAMAGED = "gives damaged logs up"  # the cluster cannot take reports yet
    DAMAGED = "reports damaged logs"
    ALL = "reports all logs"  # they may lack their last records (rule 25a)
    SURVIVORS = "reports all logs for the comparison after a recovery"


class Arrival(NamedTuple):
    """The outcome for one start."""

    kind: Kind
    registers_clean: bool  # False: the registration itself takes the broker out of its in-sync sets
    stopped_cleanly: bool
    after_recovery: bool

    def report(self, *, feature_level: int, restored: bool) -> Report:
        """Return the step after the registration, which may have raised the level, and after a restore from a bucket."""
        if feature_level < features.REPAIR:
            return Report.GIVE_UP_DAMAGED
        if self.after_recovery:
            return Report.SURVIVORS
        return Report.DAMAGED if self.stopped_cleanly or restored else Report.ALL


def decide(facts: Facts) -> Arrival:
    """Return how a broker arrives."""
    stopped_cleanly = facts.clean_epoch != UNKNOWN_EPOCH
    return Arrival(
        _kind(facts, stopped_cleanly=stopped_cleanly),
        # From the level REPAIR on, the report tells of a crash.
        registers_clean=stopped_cleanly or facts.feature_level >= features.REPAIR,
        stopped_cleanly=stopped_cleanly,
        after_recovery=facts.former is not None and facts.former.before_recovery,
    )


def _kind(facts: Facts, *, stopped_cleanly: bool) -> Kind:
    former = facts.former
    # Rule L8. With its own log the directory is of this history, and a version before 0.10.0 has dropped the lineage.
    if facts.follows_other_history and (facts.log_removed or facts.log_went_back):
        return Kind.OTHER_HISTORY
    if former is None:
        return Kind.REMOVED if stopped_cleanly and facts.cluster_has_brokers else Kind.NEW
    if not former.same_directory:
        return Kind.DISPLACING if facts.has_default_id else Kind.NEW
    if former.before_recovery:  # its last registration may have been among the lost entries
        is_copy = stopped_cleanly and facts.clean_epoch < former.epoch
    else:
        ran_on = stopped_cleanly and facts.clean_epoch != former.epoch
        is_copy = ran_on or facts.log_removed or facts.log_went_back
    if is_copy:
        return Kind.OLDER_COPY
    return Kind.CLEAN if stopped_cleanly else Kind.CRASHED

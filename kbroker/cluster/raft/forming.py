"""Decides whether a broker founds a cluster, joins one, waits or must not start. This module does no I/O.

A cluster is founded when all founders (the initial voters) have responded and no reachable broker has a Raft journal.
One founder writes the first snapshot, and the others copy it. The first election waits until all founders have the
snapshot, so a founder that crashes can simply repeat these steps. Any other broker without a journal can only join
through a leader.

`statuses` has the Raft status of this broker and of each connected broker that has responded. Until this broker has a
journal, `voters` are the configured founders, or empty if the broker is only configured to join.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.cluster.raft.messages import RaftStatus
from kbroker.cluster.voters import Voters
from kbroker.model import cluster_id_key, same_cluster_id

RaftStatuses = Mapping[int, RaftStatus]

_RECOVER = (
    "stop all brokers and recover the cluster from the most recent data directory "
    "(`kbroker recover --data-dir DIR`), as docs/lost-majority.md describes"
)


class Source(NamedTuple):
    """The broker that provides the first snapshot of this broker's Raft journal. The founder is its own source."""

    broker: int
    # Whether this broker must catch up before it votes. It may have voted and acknowledged entries on a lost disk.
    learning: bool


def source(node_id: int, founders: Voters, statuses: RaftStatuses) -> Source | None:
    """Return the broker from which `node_id` gets its first snapshot, or None if it must still wait."""
    for id, each in statuses.items():
        if each.leads and each.origin:
            return Source(id, learning=True)
    if not _all_responded(node_id, founders, statuses) or any(each.elected for each in statuses.values()):
        return None
    if len({cluster_id_key(named) for id in founders if (named := statuses[id].cluster_id)}) > 1:
        return None
    if any(each.origin for each in statuses.values()):
        holders = [id for id in founders if _voters_of(statuses[id]).ids == founders.ids]
        return Source(holders[0], learning=False) if holders else None
    alone = [id for id in founders if statuses[id].ran_alone]
    empty = all(each.may_form and not each.ran_alone for each in statuses.values())
    if alone == [node_id] or (empty and node_id == min(founders)):
        return Source(node_id, learning=False)
    return None


def refusal(node_id: int, voters: Voters, statuses: RaftStatuses, folder: str) -> str | None:
    """Return a message that says why this broker cannot be part of the cluster and how to fix that, or None."""
    own = statuses[node_id]
    others = {id: each for id, each in statuses.items() if id != node_id}
    # Do not refuse a broker that already has a Raft journal. If its log differs from a peer's log, the connection
    # between them is rejected, and `cluster.lineage` decides which of the two brokers stops.
    if own.origin:
        return None
    if own.ran_alone:
        return _refusal_of_single(node_id, voters, others, folder)
    for id, each in others.items():
        is_foreign = (
            own.cluster_id and each.cluster_id and not same_cluster_id(own.cluster_id, each.cluster_id)
        )
        if is_foreign and (each.leads or id in voters):
            return (
                f"this broker belongs to cluster {own.cluster_id}, but broker {id} belongs to cluster "
                f"{each.cluster_id}. Correct --seed, or use the same kbroker.cluster.id (or none) on all "
                "brokers and start the misconfigured broker on an empty data directory"
            )
    return None


def has_no_log(node_id: int, founders: Voters, statuses: RaftStatuses) -> bool:
    """Return whether this broker is a founder, all founders have responded, and no broker has a metadata log."""
    return _all_responded(node_id, founders, statuses) and not any(
        each.origin or each.ran_alone for each in statuses.values()
    )


def _all_responded(node_id: int, founders: Voters, statuses: RaftStatuses) -> bool:
    return node_id in founders and all(id in statuses for id in founders)


def _refusal_of_single(node_id: int, founders: Voters, others: RaftStatuses, folder: str) -> str | None:
    holds = f"{folder} contains the data of a standalone broker"
    if node_id not in founders:
        return (
            f"{holds}, and broker {node_id} is not a voter. Use an empty data directory to join a cluster, "
            "or start the broker with kbroker.cluster.open=true and without --seed, so that others can join "
            "it"
        )
    if alone := [id for id, each in others.items() if each.ran_alone and id in founders]:
        return (
            f"{holds}, and so does the directory of {brokers(alone)}. They cannot be merged. Keep one, and "
            "start the other voters on empty data directories"
        )
    if holders := [id for id, each in others.items() if each.origin]:
        return (
            f"{holds}, and a cluster exists on {brokers(holders)}. If you ran `kbroker recover` on this "
            "data directory, keep it, and remove the `cluster` folder on the other brokers. If this data "
            "directory is only a restored copy, remove that folder on this broker. Use an empty data directory "
            "to join that cluster in any other case"
        )
    return None


def present_voters(voters: Voters, node_id: int, statuses: RaftStatuses) -> Voters:
    """Return the voters in this broker's journal, or else those in a peer's journal, or else the configured `voters`."""
    holders = (each for each in (statuses[node_id], *statuses.values()) if each.origin)
    return next(map(_voters_of, holders), voters)


def _voters_of(status: RaftStatus) -> Voters:
    return Voters(status.voters or (status.origin.voters if status.origin else ()))


def obstacle(voters: Voters, statuses: RaftStatuses) -> str:
    """Return a message that explains why the cluster has no leader yet. Pass `present_voters()` as `voters`."""
    responded = {id: statuses[id] for id in voters if id in statuses}
    holders = [id for id, each in statuses.items() if each.origin]
    if not voters:
        return (
            "joining a cluster requires a running member. Check that --seed points to the inter-broker "
            "listener of a running broker"
        )
    if not holders and (kept := [id for id, each in statuses.items() if not each.may_form]):
        return (
            f"a new cluster cannot be formed while {brokers(kept)} can reach an earlier cluster or may have "
            f"its data. Start a broker that has that cluster's metadata log, or {_RECOVER}"
        )
    if not any(each.elected for each in statuses.values()):
        return (
            f"all {len(voters)} voters must be running to form a new cluster, or the leader must be "
            "reachable to join an existing one"
        )
    lost = [id for id, each in responded.items() if each.learning or not each.origin]
    if not voters.is_majority(voters.without(*lost)):
        return (
            f"{brokers(lost)} lost the cluster's log, and the remaining voters are not a majority. "
            f"Reattach the original disks, or {_RECOVER}. The log is on {brokers(holders)}"
        )
    abstaining = f", not counting {brokers(lost)} with a new or restored disk" if lost else ""
    return f"an election needs {voters.majority} of {len(voters)} voters{abstaining}"


def brokers(ids: Iterable[int]) -> str:
    """Return "broker 1" or "brokers 1, 2"."""
    names = [str(id) for id in sorted(ids)]
    return f"broker{'s' if len(names) > 1 else ''} {', '.join(names)}"

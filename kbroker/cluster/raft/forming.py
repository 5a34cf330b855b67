"""Decide whether a broker forms a cluster, joins one, waits or is refused. Pure: the voters' standings come in.

A cluster is formed when all voters have answered and none has a Raft journal. Its founder writes the first snapshot,
and the others copy it. The first election waits until all have it, so that a crash at any step leaves a state from
which the same rules go on. After the first election, a broker without a journal can only join a leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.cluster.raft.messages import Standing
from kbroker.cluster.voters import Voters


class Source(NamedTuple):
    """The broker whose snapshot begins this broker's journal; this broker itself if it is the founder."""

    broker: int
    learning: bool  # this voter may have voted and acknowledged on a disk that is gone


def source(node_id: int, voters: Voters, standings: Mapping[int, Standing]) -> Source | None:
    """Return where a broker without a journal gets one, or None while it must wait.

    `standings` are those of the voters that have answered, and of this broker.
    """
    if len({each.cluster_id for each in standings.values() if each.cluster_id}) > 1:
        standings = {id: each for id, each in standings.items() if each.leads}
    for id, each in standings.items():
        if each.leads and each.origin:
            return Source(id, learning=node_id in voters)
    if sorted(standings) != list(voters) or any(each.elected for each in standings.values()):
        return None
    holders = [id for id in voters if standings[id].origin]
    alone = [id for id in voters if standings[id].ran_alone]
    if holders:
        return Source(holders[0], learning=False)
    empty = not alone and all(each.may_form for each in standings.values())
    if alone == [node_id] or (empty and node_id == min(voters)):
        return Source(node_id, learning=False)
    return None


def refusal(node_id: int, voters: Voters, standings: Mapping[int, Standing], folder: str) -> str | None:
    """Return why this broker cannot be part of the cluster, with the cure; None if it can."""
    own = standings[node_id]
    others = {id: each for id, each in standings.items() if id != node_id}
    if own.ran_alone and (why := _refusal_of_single(node_id, voters, others, folder)):
        return why
    foreign = [id for id, each in others.items() if own.origin and each.origin not in (None, own.origin)]
    if voters.is_majority(foreign) or any(others[id].leads for id in foreign):
        return (
            f"{folder} holds another log than that of {brokers(foreign)}, as after `kbroker recover`: "
            "remove that folder, and this broker joins them"
        )
    if not own.may_form and has_no_log(voters, standings):
        return (
            f"the data directory holds partitions, and neither {folder} nor another voter has a log that knows their "
            "topics: put that folder back, or start this broker once alone so that it adopts them"
        )
    if own.cluster_id and not own.origin and not own.ran_alone:
        for id, each in others.items():
            if each.cluster_id not in (None, own.cluster_id):
                return (
                    f"this broker belongs to cluster {own.cluster_id}, broker {id} to cluster {each.cluster_id}: give "
                    "all the same kbroker.cluster.id or none, and start the wrong one on an empty data directory"
                )
    return None


def has_no_log(voters: Voters, standings: Mapping[int, Standing]) -> bool:
    """Tell whether all voters have answered, and none has a log."""
    return sorted(standings) == list(voters) and not any(
        each.origin or each.ran_alone for each in standings.values()
    )


def _refusal_of_single(
    node_id: int, voters: Voters, others: Mapping[int, Standing], folder: str
) -> str | None:
    holds = f"{folder} holds the data of a broker that ran alone or was recovered"
    if node_id not in voters:
        return f"{holds}, and broker {node_id} is no voter: let it vote in a new cluster, or use an empty data directory"
    if alone := [id for id, each in others.items() if each.ran_alone]:
        return (
            f"{holds}, and so does the directory of {brokers(alone)}; they cannot be merged: "
            "keep one, and start the other voters on empty data directories"
        )
    if holders := [id for id, each in others.items() if each.origin]:
        return (
            f"{holds}, and a cluster exists on {brokers(holders)}: after `kbroker recover`, remove the folder "
            "`cluster` on the other brokers; otherwise use an empty data directory to join them"
        )
    return None


def obstacle(voters: Voters, standings: Mapping[int, Standing]) -> str:
    """Return what a cluster without a leader waits for."""
    answered = {id: standings[id] for id in voters if id in standings}
    if len({each.origin for each in answered.values() if each.origin}) > 1:
        return "the voters hold different logs, as after `kbroker recover`: remove the folder `cluster` of the older"
    if not any(each.elected for each in standings.values()):
        return f"a new cluster needs all {len(voters)} voters, and joining a cluster needs its leader"
    lost = [id for id, each in answered.items() if each.learning or not each.origin]
    if not voters.is_majority(voters.without(*lost)):
        return (
            f"{brokers(lost)} lost the cluster's log, and the others are no majority: bring the disks back, "
            "or stop all brokers and run `kbroker recover` on the most recent data directory"
        )
    abstaining = f", not counting {brokers(lost)} with a new or restored disk" if lost else ""
    return f"an election needs {voters.majority} of {len(voters)} voters{abstaining}"


def brokers(ids: Iterable[int]) -> str:
    """Return "broker 1" or "brokers 1, 2"."""
    names = [str(id) for id in sorted(ids)]
    return f"broker{'s' if len(names) > 1 else ''} {', '.join(names)}"

"""A broker that has founded a cluster alone, and is then called by its id from another cluster.

That happens when an open broker loses its disk, and starts before the other members. `judge` is pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.cluster.lineage import RECOVERY, History, Lineage, is_drill
from kbroker.model import same_cluster_id
from kbroker.storage.directory import LogDirectory

# An empty file beside the journal: the next start puts that journal aside, and begins as an empty broker.
GAVE_WAY_FILE = "gave.way"
KEPT_JOURNAL = f"{RAFT_JOURNAL}.gave-way"


class Founder(NamedTuple):
    """The cluster of a broker that has founded it alone, and that no other broker has joined."""

    cluster_id: str
    lineage: Lineage
    has_stored: (
        bool | None
    )  # partitions, or anything in the cluster's state; None: it has not read its whole log yet
    ended_logs: Mapping[int, int]  # by id, the last entry of each log that it has ended to run alone


class Verdict(Enum):
    """The answer to the call."""

    STAYS = "stays"
    GIVES_WAY = "gives way"
    STOPS = "stops"


def judge(own: Founder, history: History, applied_index: int | None) -> Verdict:
    """Decide on a call from a broker that has applied so much of this history. It calls again every second."""
    # A removed broker knows nothing new. One with later entries shows that this directory is an old copy.
    if applied_index is not None and applied_index <= own.ended_logs.get(history.log_id, -1):
        return Verdict.STAYS
    caller = history.lineage
    may_be_source = own.lineage and own.lineage[-1] not in caller
    if own.has_stored is None or may_be_source or is_drill(caller):
        return Verdict.STAYS
    if not own.has_stored:
        return Verdict.GIVES_WAY
    later = [fork for fork in caller if fork not in own.lineage]
    is_source = any(
        fork.kind != RECOVERY and same_cluster_id(fork.cluster_id, own.cluster_id) for fork in later
    )
    return Verdict.STAYS if is_source else Verdict.STOPS  # rule L2


def why_stopped(own: Founder, folder: str, *, node_id: int, caller: int, cluster_id: str) -> str:
    """Say why a founder with data does not serve, and what to do."""
    calls = f"broker {caller} of cluster {cluster_id} expects its broker {node_id} at this address"
    keep = f"If this broker has the data to keep, do not delete anything. Stop broker {caller}, and restart this broker"
    if same_cluster_id(cluster_id, own.cluster_id):
        return (
            f"{folder} contains a log that this broker created on its own, but {calls}. {keep}. Otherwise, "
            "if clients have written to this broker in the meantime, start it on an empty data directory. "
            "If no client has, remove that folder so that this broker joins the others"
        )
    return (
        f"this broker created cluster {own.cluster_id} on its own and has stored data in it, but {calls}. "
        f"{keep}. Otherwise start it on an empty data directory so that it joins that cluster. To read the "
        "stored data, start a broker with this directory on another port (--port)"
    )


def give_way(directory: LogDirectory, folder: str) -> None:
    """Note durably that the next start is to forget the cluster that this broker has founded. OSError."""
    directory.disk.open(f"{folder}/{GAVE_WAY_FILE}", create=True).close()
    directory.disk.sync_dir(folder)


def forget_cluster(directory: LogDirectory, folder: str, *, has_partitions: bool, cluster_id: str) -> None:
    """Carry out `give_way`, if the last run has noted it. `cluster_id` is the configured one, or empty."""
    disk = directory.disk
    if not disk.exists(f"{folder}/{GAVE_WAY_FILE}"):
        return
    # An earlier version, or a start without options for a cluster, may have used the directory since.
    if not has_partitions and disk.exists(f"{folder}/{RAFT_JOURNAL}"):
        directory.join(cluster_id)
        disk.rename(f"{folder}/{RAFT_JOURNAL}", f"{folder}/{KEPT_JOURNAL}")
        disk.sync_dir(folder)
    disk.remove(f"{folder}/{GAVE_WAY_FILE}")
    disk.sync_dir(folder)

"""Handles a broker that has founded a one-broker cluster, and is then contacted by another cluster that knows its id.

This happens when a cluster's first broker loses its disk, and then restarts before the other brokers do. `judge` makes the
decision without I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.cluster.lineage import RECOVERY, History, Lineage, is_drill
from kbroker.errors import StartError, StartOption
from kbroker.model import same_cluster_id
from kbroker.storage.directory import LogDirectory

# An empty marker file next to the Raft journal. It makes the next startup rename the journal and begin without a cluster.
GAVE_WAY_FILE = "gave.way"
KEPT_JOURNAL = f"{RAFT_JOURNAL}.gave-way"


class Founder(NamedTuple):
    """The state of a cluster that this broker founded on its own, and that no other broker has joined."""

    cluster_id: str
    lineage: Lineage
    # Whether the cluster has partitions, topics, configs, quotas, SCRAM users or ACLs. None until the broker has applied
    # its whole metadata log.
    has_stored: bool | None
    # The last index of each Raft log that this broker closed in order to run standalone, by log id.
    ended_logs: Mapping[int, int]


class Verdict(Enum):
    """The reaction of a broker that founded its own cluster when another cluster claims it as a member."""

    STAYS = "stays"
    GIVES_WAY = "gives way"
    STOPS = "stops"


def judge(own: Founder, history: History, applied_index: int | None) -> Verdict:
    """Decide how to react to a broker of another cluster, which has applied `history` up to `applied_index`.

    STAYS keeps this broker's own cluster, GIVES_WAY discards it, and STOPS ends the broker with an error. The other broker
    reconnects every second, so STAYS can also postpone the decision.
    """
    # This broker may have closed the other broker's Raft log in order to run standalone. If the other broker has no entries
    # beyond the end of that log, it was removed from the cluster and is ignored. Later entries would show that this
    # directory is an old copy.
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
    # A restore or a recovery drill does not replace the cluster that it was made from, so that cluster keeps running (rule
    # L2).
    return Verdict.STAYS if is_source else Verdict.STOPS


def stop_error(own: Founder, folder: str, *, node_id: int, caller: int, cluster_id: str) -> StartError:
    """Return the error for a broker that has stored data in its own cluster, but is claimed by another one."""
    calls = f"broker {caller} of cluster {cluster_id} expects its broker {node_id} at this address"
    keep = f"If this broker has the data to keep, do not delete anything. Stop broker {caller}, and restart this broker"
    if same_cluster_id(cluster_id, own.cluster_id):
        return StartError(
            f"{folder} contains a log that this broker created on its own, but {calls}. {keep}. Otherwise, "
            "if clients have written to this broker in the meantime, start it on an empty data directory. "
            "If no client has, remove that folder so that this broker joins the others"
        )
    return StartError(
        f"this broker created cluster {own.cluster_id} on its own and has stored data in it, but {calls}. "
        f"{keep}. Otherwise start it on an empty data directory so that it joins that cluster. To read the "
        "stored data, start a broker with this directory on another port",
        StartOption.PORT,
    )


def give_way(directory: LogDirectory, folder: str) -> None:
    """Durably record that the next startup must discard the cluster that this broker founded. May raise OSError."""
    directory.disk.open(f"{folder}/{GAVE_WAY_FILE}", create=True).close()
    directory.disk.sync_dir(folder)


def forget_cluster(directory: LogDirectory, folder: str, *, has_partitions: bool, cluster_id: str) -> None:
    """Discard the cluster that this broker founded, if the previous run called `give_way`.

    `cluster_id` is the configured cluster id, or an empty string.
    """
    disk = directory.disk
    if not disk.exists(f"{folder}/{GAVE_WAY_FILE}"):
        return
    # Keep the cluster if there are partitions, because an older version or a standalone broker may have used the directory
    # since the marker was written.
    if not has_partitions and disk.exists(f"{folder}/{RAFT_JOURNAL}"):
        directory.join(cluster_id)
        disk.rename(f"{folder}/{RAFT_JOURNAL}", f"{folder}/{KEPT_JOURNAL}")
        disk.sync_dir(folder)
    disk.remove(f"{folder}/{GAVE_WAY_FILE}")
    disk.sync_dir(folder)

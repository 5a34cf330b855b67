"""Reads the cluster state from a data directory for `kbroker start --check`, while a broker may be using the directory."""

from __future__ import annotations

from kbroker.cluster import local
from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.node.startup import CLUSTER_FOLDER
from kbroker.observe import logs
from kbroker.seams import Disk

logger = logs.get_logger("node")


def read(settings: Settings, disk: Disk, warning: str) -> ClusterState | None:
    """Return the state in the metadata log, without changing a file or taking a lock.

    Return None if there is no metadata log. If the log is unreadable, log `warning` and return None.
    """
    folder = f"{settings.log_dir}/{CLUSTER_FOLDER}"
    try:
        if disk.exists(f"{folder}/{RAFT_JOURNAL}"):
            from kbroker.cluster.raft.recovery import read_state

            return read_state(disk, folder)
        return local.read_state(disk, folder)[0]
    except (OSError, StartError) as error:  # a running broker may be replacing the files
        if not isinstance(error, FileNotFoundError) or disk.exists(folder):
            logger.warning(warning, folder=folder, why=str(error))
        return None

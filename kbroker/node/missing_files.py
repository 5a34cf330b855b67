"""Refuses to start a broker that runs alone if its log directory has lost the metadata log or the journal.

A member of a cluster gets both back from the other brokers, so it is never refused here. A broker that runs alone would
continue without the records or the metadata, and report success. `startup` imports this module only if a file is missing.

The checks run before startup changes the directory. A refusal therefore repeats until the files are back, or until the
operator gives them up as the error describes.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.seams import Disk
from kbroker.storage.identity import MARKER_FILE, has_partition_folders


def refuse_without_journal(settings: Settings, disk: Disk, folder: str, missing: Sequence[str]) -> None:
    """Raise StartError for the `missing` journal files, unless other brokers may have their records.

    `folder` is the folder of the metadata log, which must exist unless the broker is standalone.
    """
    if settings.cluster is not None and _may_have_peers(disk, folder, settings.node_id):
        return
    touch = shlex.join(["touch", *(f"{settings.log_dir}/{name}" for name in missing)])
    raise StartError(
        f"the broker did not shut down cleanly, and {settings.log_dir} is missing {' and '.join(missing)}. "
        "The journal may have the only copy of records that were acknowledged in the last minute before the "
        "broker stopped. Put the journal's files back. If they are permanently lost, run "
        f"`{touch}` to start without those records, whose offsets may then be reused"
    )


def _may_have_peers(disk: Disk, folder: str, node_id: int) -> bool:
    if not disk.exists(f"{folder}/{RAFT_JOURNAL}"):
        return False  # the metadata log was written by a standalone broker
    from kbroker.cluster.raft.recovery import has_other_brokers

    try:
        return has_other_brokers(disk, folder, node_id)
    except StartError:
        return True  # a broker with a damaged Raft journal starts only if another broker has the log


def refuse_without_metadata_log(settings: Settings, disk: Disk, folder: str, kafka_log_end: bytes) -> None:
    """Raise StartError because a standalone broker's directory has the marker file, but no metadata log in `folder`.

    Remove the marker file instead if a restore begins, or if Apache Kafka has used the directory since. In that case
    the end of its metadata log, `kafka_log_end`, differs from the one in the marker file.
    """
    path = settings.log_dir
    marker = f"{path}/{MARKER_FILE}"
    is_restore = settings.kbroker_restore_url and not has_partition_folders(disk, path)
    if is_restore or kafka_log_end not in (b"", disk.read(marker)):
        disk.remove(marker)
        disk.sync_dir(path)
        return
    raise StartError(
        f"kbroker has used {path} before, but the metadata log in {folder} is missing. It has the topics, "
        "their configs, the users, the ACLs and the location of tiered records. Put the folder back. If this "
        "broker is a member of a cluster, start it with its usual --seed or kbroker.cluster.voters. If the "
        "folder is permanently lost, restore a backup into an empty data directory (docs/restore.md). To "
        "continue with only the records in this directory, or to take it over from Apache Kafka again, run "
        f"`{shlex.join(['rm', marker])}`"
    )

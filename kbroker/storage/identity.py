"""Reads and writes a log directory's `meta.properties` and its clean shutdown marker, in Kafka's formats."""

from __future__ import annotations

import re
from typing import NamedTuple
from uuid import UUID

from kbroker.errors import StartError, StartOption
from kbroker.model import new_uuid, same_cluster_id, uuid_of, uuid_text
from kbroker.seams import Disk, Random
from kbroker.storage.files.text_files import read_properties, replace_file, write_properties

LOCK_FILE = ".lock"
STOP_LOCK_FILE = ".stop.lock"
META_FILE = "meta.properties"
CLEAN_FILE = ".kafka_cleanshutdown"
# Shows that kbroker has served from the directory, so that it is not taken for Apache Kafka's or for a new one if the
# metadata log is lost. The name has no leading dot, so that `rm -r DIR/*` removes it together with the data.
MARKER_FILE = "kbroker.marker"
UNKNOWN_EPOCH = -1

# The version in meta.properties while the directory has a journal. Apache Kafka and kbroker releases without a journal
# refuse to start with this version. That is intended, because they would lose the records that are only in the journal.
JOURNAL_META_VERSION = "2"
_JOURNAL_ID = "kbroker.journal.id"
HISTORY_ID = "kbroker.history.id"


class Identity(NamedTuple):
    """The identity of a log directory: its cluster, its broker and its own id."""

    cluster_id: str  # empty until the broker has formed or joined its cluster
    node_id: int
    # The directory's unique id. A directory that was wiped gets a new one.
    directory_id: UUID
    journal_id: int = 0  # the id of the journal that startup must replay, or 0 if there is none

    # The id of the latest cluster recovery or restore that was applied to the partitions, or 0.
    history_id: int = 0


def claim(
    disk: Disk,
    path: str,
    *,
    node_id: int,
    cluster_id: str | None,
    random: Random,
    fsync: bool,
    alone: bool = True,
) -> Identity:
    """Return the directory's identity, and create one if it has none.

    Raises StartError if the directory belongs to another node or cluster. If `cluster_id` is None, any stored cluster
    id is accepted, and a new directory gets a random one if its broker runs `alone`.
    """
    meta = f"{path}/{META_FILE}"

    def new_cluster_id() -> str:
        return cluster_id or (uuid_text(new_uuid(random)) if alone else "")

    if not disk.exists(meta):
        identity = Identity(new_cluster_id(), node_id, new_uuid(random))
        write_identity(disk, path, identity, fsync=fsync)
        return identity
    try:
        values = read_properties(disk, meta)
        if not values.get("version", "1").isdigit():
            raise ValueError("its version is not a number")
        journal_id = int(values.get(_JOURNAL_ID, "0"))
        if not 0 <= journal_id < 1 << 64:
            raise ValueError(f"its {_JOURNAL_ID} is out of range")
        history_id = int(values.get(HISTORY_ID, "0"))
    except ValueError as error:
        raise StartError(
            f"{meta} cannot be read ({error}). Restore it, or start with an empty data directory"
        ) from error
    if values.get("version", "1") not in ("0", "1", JOURNAL_META_VERSION):
        raise StartError(
            f"{meta} has format version {values['version']}, but only 1 and 2 are supported. "
            "Start the kbroker release that wrote it. If the file is damaged, restore it, "
            "or start with an empty data directory"
        )
    found_node = values.get("node.id", values.get("broker.id", str(node_id)))
    if found_node != str(node_id) and not _is_unused(disk, path, values):
        raise StartError(
            f"{path} belongs to node {found_node}, but this is node {node_id}. Set node.id={found_node}, or "
            "use another data directory",
            StartOption.DATA_DIR,
        )
    found_cluster = values.get("cluster.id")
    if found_cluster and cluster_id and not same_cluster_id(found_cluster, cluster_id):
        raise StartError(
            f"{path} belongs to cluster {found_cluster}, not {cluster_id}. Set "
            f"kbroker.cluster.id={found_cluster} (CLUSTER_ID in the image), or use another data directory",
            StartOption.DATA_DIR,
        )
    try:
        directory_id = uuid_of(values["directory.id"])
    except (KeyError, ValueError):
        directory_id = None
    identity = Identity(
        found_cluster or new_cluster_id(),
        node_id,
        directory_id or new_uuid(random),
        journal_id,
        history_id,
    )
    if directory_id is None or not found_cluster:
        write_identity(disk, path, identity, fsync=fsync)
    return identity


def _is_unused(disk: Disk, path: str, values: dict[str, str]) -> bool:
    """Return whether a directory has no cluster id and no partitions, so that its node.id may still be changed."""
    return not values.get("cluster.id") and not has_partition_folders(disk, path)


def has_partition_folders(disk: Disk, path: str) -> bool:
    """Return whether the log directory `path` has an entry that is named like a partition's folder."""
    return any(re.search(r"-\d+$", name) for name in disk.list(path))


def write_identity(disk: Disk, path: str, identity: Identity, *, fsync: bool) -> None:
    """Replace the identity of the directory `path`."""
    values = {
        "version": JOURNAL_META_VERSION if identity.journal_id else "1",
        "cluster.id": identity.cluster_id,
        "node.id": str(identity.node_id),
        "directory.id": uuid_text(identity.directory_id),
        _JOURNAL_ID: str(identity.journal_id or ""),
        HISTORY_ID: str(identity.history_id or ""),
    }
    known = {name: value for name, value in values.items() if value}
    write_properties(disk, f"{path}/{META_FILE}", known, fsync=fsync)


class CleanStop(NamedTuple):
    """The content of the clean shutdown marker."""

    # The broker epoch at shutdown. An outdated epoch reveals that the directory was replaced with an older copy.
    broker_epoch: int
    synced_before_ns: int  # files last changed before this time are durable; 0 if unknown


def mark_clean(disk: Disk, path: str, broker_epoch: int, *, fsync: bool) -> None:
    """Write the clean shutdown marker.

    With `fsync`, the marker also states that all files of the directory are durable, so the caller must have synced
    them.
    """
    synced = b',"syncedBeforeNs":%d' % disk.changed_ns(path) if fsync else b""
    content = b'{"version":0,"brokerEpoch":%d%s}' % (broker_epoch, synced)
    replace_file(disk, f"{path}/{CLEAN_FILE}", content, fsync=fsync)


def read_clean_stop(disk: Disk, path: str) -> CleanStop | None:
    """Return the content of the clean shutdown marker, or None if there is no marker."""
    mark = f"{path}/{CLEAN_FILE}"
    if not disk.exists(mark):
        return None
    numbers = dict(re.findall(rb'"(\w+)"\s*:\s*(\d{1,19})', disk.read(mark)))
    synced_before_ns = int(numbers.get(b"syncedBeforeNs", 0))
    # A marker cannot be older than the time that it contains, unless it was copied on a machine whose clock is behind.
    # The files' change times are then unreliable, so discard the time.
    if disk.changed_ns(mark) < synced_before_ns:
        synced_before_ns = 0
    return CleanStop(int(numbers.get(b"brokerEpoch", UNKNOWN_EPOCH)), synced_before_ns)

"""Prevents a broker from starting without an authorizer while the cluster has ACLs, which it would ignore.

There are two exceptions. `kbroker.adopt.without.acls` allows it explicitly. And a backup may be restored without an
authorizer, for example to inspect it. The restore brings back the ACLs, and such a cluster must survive its restarts.

The cluster state does not say whether its brokers have an authorizer. So a broker of a restored cluster creates a marker
file in its data directory once it runs with an authorizer, and the exception for restores ends with that file. A new
directory has no marker either, so the exception also does not cover a broker that joins later without --restore.
"""

from __future__ import annotations

from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.storage.directory import LogDirectory

ENFORCED_FILE = ".acls-enforced"


def check_enforced(settings: Settings, state: ClusterState, directory: LogDirectory) -> None:
    """Raise StartError if the broker would ignore the ACLs in `state`. Call this before the broker registers."""
    if not state.acls or settings.authorizer_class_name or settings.kbroker_adopt_without_acls:
        return
    if _is_part_of_restore(settings, state, directory) and not directory.disk.exists(_marker_path(directory)):
        return
    raise StartError(
        "the cluster has ACLs, but this broker has no authorizer, so every client would have full access. Set "
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer, or set "
        "kbroker.adopt.without.acls=true to allow access for all clients"
    )


def mark_enforced(settings: Settings, state: ClusterState, directory: LogDirectory) -> None:
    """Create the marker file if the cluster was restored and the broker has an authorizer."""
    path = _marker_path(directory)
    if state.restored is not None and settings.authorizer_class_name and not directory.disk.exists(path):
        directory.disk.open(path, create=True).close()
        directory.disk.sync_dir(directory.path)


def _is_part_of_restore(settings: Settings, state: ClusterState, directory: LogDirectory) -> bool:
    if state.restored is None:
        return False
    # A standalone broker registers only after its restore, so `brokers` is empty if it crashed in between.
    if settings.kbroker_restore_url or state.is_restoring or not state.brokers:
        return True
    own = state.brokers.get(settings.node_id)
    return own is not None and own.directory == directory.identity.directory_id


def _marker_path(directory: LogDirectory) -> str:
    return f"{directory.path}/{ENFORCED_FILE}"

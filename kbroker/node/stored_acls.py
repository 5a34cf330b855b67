"""Prevents a broker from starting without an authorizer while the cluster has ACLs, which it would ignore.

The ACLs of a backup that the broker is about to restore count too. `kbroker.adopt.without.acls` turns the check off.
"""

from __future__ import annotations

from collections.abc import Collection

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.node import stored_state
from kbroker.seams import Disk


def check_enforced(settings: Settings, acls: Collection[object], *, owner: str = "the cluster") -> None:
    """Raise StartError if the broker would ignore `acls`. `owner` says in the message where the ACLs are stored."""
    if acls and _refuses_acls(settings):
        raise StartError(
            f"{owner} has ACLs, but this broker has no authorizer, so every client would have full access. Set "
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer, or set "
            "kbroker.adopt.without.acls=true to allow access for all clients"
        )


def check_stored(settings: Settings, disk: Disk) -> None:
    """Run `check_enforced` on the metadata log in the data directory, if it is readable."""
    if not _refuses_acls(settings):
        return
    if (state := stored_state.read(settings, disk, "stored ACLs not checked")) is not None:
        check_enforced(settings, state.acls)


def _refuses_acls(settings: Settings) -> bool:
    return not (settings.authorizer_class_name or settings.kbroker_adopt_without_acls)

"""`Changes`: the check that every request passes before it changes a cluster or a schema registry.

A command does not declare whether it changes something, because that depends on its options, and a new command would
forget to. `Changes` classifies each request instead. It refuses changes for read-only settings, and remembers the
strongest effect that it has let through, so that the command line can show which cluster was changed.

Invariant: a request counts as a change unless it is known to read, so a new API is refused until it is listed here.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from kbroker.client.errors import ReadOnly
from kbroker.client.options import READ_ONLY


class Effect(IntEnum):
    """The extent to which a request changes a cluster, ordered from least to most."""

    READ = 0
    TRAFFIC = 1  # normal producer and consumer activity: records, memberships, commits, auto-created topics
    ADMIN = 2


_READING = (
    "ApiVersions",
    "Describe",
    "Fetch",
    "FindCoordinator",
    "List",
    "OffsetFetch",
    "OffsetForLeader",
    "ReadTrash",
)
_TRAFFIC = ("Produce", "JoinGroup", "SyncGroup", "Heartbeat", "LeaveGroup")


class Changes:
    """Tracks the effect of a client's requests.

    If `read_only_by` is not empty, changes are forbidden. Its value says what forbids them, such as "profile prod".
    """

    def __init__(self, read_only_by: str = "") -> None:
        self.read_only_by = read_only_by
        self.strongest = Effect.READ

    def admit(self, effect: Effect) -> None:
        """Record the effect of a request that is about to be sent. Raises ReadOnly for a forbidden change."""
        if effect is not Effect.READ:
            self.require_writable()
            self.strongest = max(self.strongest, effect)

    def require_writable(self, consequence: str = "nothing was changed") -> None:
        """Raise ReadOnly if changes are forbidden."""
        if self.read_only_by:
            raise ReadOnly(
                f"{self.read_only_by} is read-only, so {consequence}. Use another profile, or remove "
                f"{READ_ONLY} from its file"
            )


def effect_of(request: Any) -> Effect:
    """Return the effect of a request of Kafka's protocol."""
    api = type(request).__name__.removesuffix("Request")
    if api.startswith(_READING) or api.endswith("Describe") or getattr(request, "validate_only", False):
        return Effect.READ
    if api == "Metadata":
        return Effect.TRAFFIC if request.allow_auto_topic_creation and request.topics else Effect.READ
    # A RestoreRecords request without a partition or a leader epoch only checks permissions.
    if api == "RestoreRecords" and request.partition < 0 and not request.leader_epoch_min:
        return Effect.READ
    if api == "ResetRunningGroup":
        from kbroker.protocol.messages.own import ResetAction

        return Effect.ADMIN if request.action == ResetAction.START else Effect.READ
    if api == "OffsetCommit":  # a commit without a member id is an offset reset
        return Effect.TRAFFIC if request.member_id else Effect.ADMIN
    if api == "InitProducerId":  # with a transactional id, the request fences that id's current producer
        return Effect.ADMIN if request.transactional_id else Effect.TRAFFIC
    return Effect.TRAFFIC if api in _TRAFFIC else Effect.ADMIN

"""`Changes`: the one gate that every request passes before it changes a cluster or a schema registry.

A command does not declare whether it changes something, because that depends on its options, and a new command would
forget to. The gate judges each request instead. It refuses changes for read-only settings, and remembers the
strongest effect that it has let through, so that the command line can name the cluster of a result.

Invariant: a request counts as a change unless it is known to read, so a new API is refused until it is listed here.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from kbroker.client.errors import ReadOnly
from kbroker.client.options import READ_ONLY


class Effect(IntEnum):
    """The effect of a request, the weakest first."""

    READ = 0
    TRAFFIC = 1  # as producers and consumers cause it: records, memberships, commits, automatic topics
    ADMIN = 2


_READING = ("ApiVersions", "Describe", "Fetch", "FindCoordinator", "List", "OffsetFetch", "OffsetForLeader")
_TRAFFIC = ("Produce", "JoinGroup", "SyncGroup", "Heartbeat", "LeaveGroup")


class Changes:
    """The changes that one client has asked for. `read_only_by` names what forbids them, such as "profile prod"."""

    def __init__(self, read_only_by: str = "") -> None:
        self.read_only_by = read_only_by
        self.strongest = Effect.READ

    def admit(self, effect: Effect) -> None:
        """Note a request that is about to be sent. Raises ReadOnly."""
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
    if api == "RestoreRecords" and request.partition < 0 and not request.leader_epoch_min:  # checks rights
        return Effect.READ
    if api == "OffsetCommit":  # without a member it is a reset
        return Effect.TRAFFIC if request.member_id else Effect.ADMIN
    if api == "InitProducerId":  # with a transactional id it fences that producer
        return Effect.ADMIN if request.transactional_id else Effect.TRAFFIC
    return Effect.TRAFFIC if api in _TRAFFIC else Effect.ADMIN

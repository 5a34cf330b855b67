"""`ClassicWithholding`: keeps partitions from the members of a classic group while their offsets are reset.

The group's leader computes the assignments, so the coordinator removes the partitions from them before it distributes
them. That rebalance only *announces* the loss: a cooperative member revokes a partition after it has seen an assignment
without it. A second rebalance confirms it, because a member finishes revoking, and commits, before it joins again. A
member that missed its SyncGroup response still lists the partition as its own in that join, so the loss is announced again.

A subscription of version 0 lists no partitions, and its member should revoke all of them before it joins. But kafka-python
keeps its positions until it applies the next assignment, and drops one that arrives between two polls. It then joins again
without having sent a heartbeat. So such a member confirms the loss only after a heartbeat in a later generation.

The withholding is not stored. A coordinator of any version must still hand the partitions out after a failover, so the
group's record gets a placeholder member. Its session expires as soon as it is loaded, which starts a rebalance.
"""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.errors import ProtocolError
from kbroker.groups.events import MemberRecord
from kbroker.model import PartitionKey
from kbroker.protocol.messages import consumer_protocol as m

PLACEHOLDER = MemberRecord(
    member_id="withheld-partitions",
    instance_id=None,
    client_id="",
    client_host="",
    rebalance_timeout_ms=1,
    session_timeout_ms=1,
    subscription=m.write(m.ConsumerProtocolSubscription(user_data=None), 0),
    assignment=b"",
)


def assigned(assignment: bytes) -> list[PartitionKey]:
    """Return the partitions of an assignment. Raises ProtocolError if it cannot be decoded."""
    topics = m.read(m.ConsumerProtocolAssignment, assignment).assigned_partitions if assignment else []
    return [(each.topic, at) for each in topics for at in each.partitions]


class ClassicWithholding:
    """The partitions that no member of one classic group may get."""

    placeholder = PLACEHOLDER

    def __init__(
        self, partitions: frozenset[PartitionKey], timeout_ms: int, generation: int, member_ids: Iterable[str]
    ) -> None:
        """`generation` and `member_ids` describe the group before the withholding."""
        self.timeout_ms = timeout_ms  # the longest that a rebalance waits for a member
        # Whether all members of a generation have received an assignment without the partitions.
        self._is_announced = False
        # Whether the leader has sent an assignment that could not be decoded, and so may have contained the partitions.
        self.has_failed = False
        self._partitions = partitions
        self._generation = generation
        # The original members that have sent no heartbeat in a generation without the partitions.
        self._silent = set(member_ids)

    def note_heartbeat(self, member_id: str, generation: int) -> None:
        """Record a member's heartbeat in the current generation."""
        if generation > self._generation:
            self._silent.discard(member_id)

    def note_announcement(self) -> None:
        """Record that every member has been sent an assignment without the partitions."""
        self._is_announced = True

    def is_confirmed_by(self, subscriptions: Iterable[tuple[str, bytes]]) -> bool:
        """Return whether a new generation's member ids and subscriptions show that the partitions are revoked.

        A member that may still own one has missed its assignment, so the loss must be announced again.
        """
        self._is_announced = self._is_announced and not any(
            self.is_owned_in(subscription) or (member_id in self._silent and m.version_of(subscription) == 0)
            for member_id, subscription in subscriptions
        )
        return self._is_announced

    def is_owned_in(self, subscription: bytes) -> bool:
        """Return whether a joining member still owns a withheld partition. Only a cooperative member can."""
        try:
            owned = m.read(m.ConsumerProtocolSubscription, subscription, up_to=1).owned_partitions
        except ProtocolError:  # the leader cannot learn of owned partitions from it either
            return False
        return any((each.topic, at) in self._partitions for each in owned for at in each.partitions)

    def without(self, assignment: bytes) -> bytes:
        """Return a member's assignment without the withheld partitions. The assignor's user data is kept."""
        try:
            if self._partitions.isdisjoint(assigned(assignment)):
                return assignment
        except ProtocolError:
            self.has_failed = True
            return assignment
        read = m.read(m.ConsumerProtocolAssignment, assignment)
        topics = [
            m.TopicPartition(topic=each.topic, partitions=kept)
            for each in read.assigned_partitions
            if (kept := [at for at in each.partitions if (each.topic, at) not in self._partitions])
        ]
        reduced = m.ConsumerProtocolAssignment(assigned_partitions=topics, user_data=read.user_data)
        return m.write(reduced, m.version_of(assignment))

"""`Refusals`: the reasons for which a group has removed members, until each has asked again. Pure.

The broker derives records from a subscription: the matches of a pattern, an assignment, a list of partitions. Whether
they fit a batch shows later than the member's request, and topics may be created or grow at any time.
"""

from __future__ import annotations

from kbroker.errors import ErrorCode, KafkaError

# Reasons that one group keeps. A member whose reason was dropped joins again, and is refused again.
REFUSALS_MAX = 1000

RAISE_LIMIT = "raise max.message.bytes of __consumer_offsets"


class Refusals:
    """The messages by member id, the oldest first."""

    __slots__ = ("_reasons",)

    def __init__(self) -> None:
        self._reasons: dict[str, str] = {}

    def add(self, member_id: str, reason: str) -> None:
        """Keep the reason for the next request of a member that was removed."""
        if len(self._reasons) >= REFUSALS_MAX:
            del self._reasons[next(iter(self._reasons))]
        self._reasons[member_id] = reason

    def check(self, member_id: str) -> None:
        """Raise INVALID_REQUEST with the reason, once, if the member was refused."""
        if member_id in self._reasons:
            raise KafkaError(ErrorCode.INVALID_REQUEST, self._reasons.pop(member_id))

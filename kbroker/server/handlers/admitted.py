"""The wait of a request whose records the disk has no room for yet."""

from __future__ import annotations

from functools import partial

from kbroker.cooperative import Resume, Steps, with_timeout
from kbroker.errors import ErrorCode, KafkaError
from kbroker.replication.partition import Partition
from kbroker.seams import Clock
from kbroker.storage.pacing.fair_queue import Ticket

# Time between two looks at the partition. A disk that hangs grants nothing, and its clients must learn of the next leader.
LOOK_SECONDS = 0.25


def until_granted(ticket: Ticket, partition: Partition, clock: Clock, deadline: float) -> Steps[bool]:
    """Wait until the ticket is granted, or the partition is not led here. Return False if the time is over first."""

    def granted(resume: Resume) -> None:
        ticket.when_granted(partial(resume, None, None))

    while not ticket.is_granted and partition.is_leader:
        now = clock.monotonic()
        if now >= deadline:
            return False
        yield with_timeout(clock, min(LOOK_SECONDS, deadline - now), granted)
    return True


def disk_is_behind(partition: Partition) -> KafkaError:
    """Return the error for a batch that has waited in vain. It was not appended."""
    why = f"the broker's disk cannot keep up with writes to {partition.tp}. Send the batch again"
    return KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)

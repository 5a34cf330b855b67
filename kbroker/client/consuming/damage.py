"""Finds out whether a Fetch has failed with KAFKA_STORAGE_ERROR because the broker withholds damaged batches.

Only the leader can tell damage from a temporary error, and knows where the damage ends. Apache Kafka and older kbroker
versions cannot be asked, but they send a batch with a wrong CRC, which `batches.py` then detects.
"""

from __future__ import annotations

from kbroker.client.connection import Connection
from kbroker.client.consuming.batches import Damaged
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import DescribeDamageRequest


class Withheld(Damaged):
    """The leader does not send the batches at `offsets`, and no other in-sync replica is intact."""

    def __init__(self, offsets: range, *, is_tiered: bool) -> None:
        first, last = offsets[0], offsets[-1]
        which = f"offset {first}" if first == last else f"offsets {first} to {last}"
        super().__init__(f"{which} cannot be read, because the broker's log is damaged", offsets)
        self.is_tiered = is_tiered  # if so, the bucket may have an intact copy


async def damage_at(leader: Connection, tp: PartitionKey, offset: int) -> Withheld | None:
    """Return the damage from `offset` to the next readable offset, or None if the Fetch should be retried."""
    if not leader.offers(DescribeDamageRequest):
        return None
    found = await leader.ask(DescribeDamageRequest(topic=tp[0], partition=tp[1], offset=offset))
    if found.next_offset <= offset:
        return None
    return Withheld(range(offset, found.next_offset), is_tiered=found.is_tiered)

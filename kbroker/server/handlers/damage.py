"""DescribeDamage: tells a client whether its Fetch has failed at damaged batches, and where they end.

A Fetch response has only KAFKA_STORAGE_ERROR, which may also be temporary. A client that searched for the next readable
offset by fetching could therefore skip intact records.
"""

from __future__ import annotations

from contextlib import suppress

from kbroker.cooperative import Steps, in_thread
from kbroker.errors import KafkaError, LogDamaged, NotLoaded
from kbroker.net.regions import read_threads
from kbroker.protocol.messages.own import DescribeDamageRequest, DescribeDamageResponse
from kbroker.replication.partition import Partition
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.services import Services
from kbroker.storage.segments.read_check import offset_after_damage
from kbroker.storage.segments.scan import NotCached

# The work of checking one batch, in the items of `cooperative`.
BATCH_ITEMS = 100


def handle_describe_damage(
    services: Services, call: Call, request: DescribeDamageRequest
) -> Steps[DescribeDamageResponse]:
    """DescribeDamage: v0.

    Reports no damage if the read succeeds or fails for another reason, if the client may not read the topic, or if another
    in-sync replica may be intact. That replica takes over, so the client only has to retry.
    """
    response, offset = DescribeDamageResponse(), request.offset
    if not call.allows(Resource.TOPIC, request.topic):
        return response
    # Any other failure ends the search, so that the response covers only offsets that are known to be damaged.
    with suppress(KafkaError, NotLoaded, OSError):
        wait = False
        while True:
            partition = services.partitions.lookup.hosted(request.topic, request.partition)
            partition.check_epoch(-1)
            if _may_have_intact_replica(services, partition):
                return DescribeDamageResponse()
            if offset < partition.log.start:
                break
            try:
                after = _offset_after(partition, offset, wait=wait)
            except NotCached as missing:
                yield in_thread(read_threads(services.directory.threads), missing.with_traceback(None).load)
                wait = True
                continue
            if after <= offset:
                break
            response.next_offset, response.is_tiered = after, partition.tier is not None
            offset, wait = after, False
            yield BATCH_ITEMS
    return response


def _offset_after(partition: Partition, offset: int, *, wait: bool) -> int:
    """Return the next offset to try if the batch at `offset` is damaged, or else `offset`."""
    try:
        partition.read(offset, 1, at_least_one=True, wait=wait)
    except LogDamaged:
        return offset_after_damage(partition.log, offset, wait=wait)
    return offset


def _may_have_intact_replica(services: Services, partition: Partition) -> bool:
    topic = services.cluster.state.topics.get(partition.tp.topic)
    if topic is None or topic.id != partition.topic_id:
        return False
    view = topic.partitions[partition.tp.partition]
    intact = view.isr if view.condition is None else view.condition.whole(view.isr)
    return any(each != services.node_id for each in intact)

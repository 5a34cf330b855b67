"""A member of the share group "workers", which reads the topic "jobs"."""

from __future__ import annotations

from tests.released.wire import LIMIT_S
from tests.support.waiting import eventually

FIND_COORDINATOR, HEARTBEAT, DESCRIBE, FETCH, ACKNOWLEDGE, OFFSETS = 10, 76, 77, 78, 79, 90
GROUP_RESOURCE = 32
ACCEPT, RELEASE, REJECT = 1, 2, 3
IN_2100_MS = 4_102_444_800_000
FEW = ("--set", "share.coordinator.state.topic.num.partitions=2")


def join(wire, member_id):
    """Return the id of the assigned topic."""

    def assigned():
        fields = {"group_id": "workers", "member_id": member_id, "subscribed_topic_names": ["jobs"]}
        assignment = wire.ask(HEARTBEAT, 1, **fields).assignment
        return assignment and assignment.topic_partitions

    return eventually(assigned)[0].topic_id


def fetch(wire, member_id, topic_id):
    topics = [{"topic_id": topic_id, "partitions": [{}]}]
    limits = {"max_wait": LIMIT_S * 500, "min_bytes": 1, "max_records": 100}
    response = wire.ask(FETCH, 2, group_id="workers", member_id=member_id, topics=topics, **limits)
    acquired = response.responses[0].partitions[0].acquired_records
    return [(each.first_offset, each.last_offset, each.delivery_count) for each in acquired]

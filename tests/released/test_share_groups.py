"""A share group that version 0.5.0 stored: its broker was killed while records were accepted, released and locked.

python -m tests.released.test_share_groups    writes the archive, with the installed version
"""

from __future__ import annotations

import signal

from tests.released import archives
from tests.released.served import Served
from tests.released.wire import LIMIT_S, batch_of
from tests.released.written import Writer
from tests.support.waiting import eventually

NAME = "5/share-groups/killed"
FIND_COORDINATOR, HEARTBEAT, DESCRIBE, FETCH, ACKNOWLEDGE, OFFSETS = 10, 76, 77, 78, 79, 90
GROUP_RESOURCE = 32
ACCEPT, RELEASE, REJECT = 1, 2, 3
IN_2100_MS = 4_102_444_800_000
FEW = ("--set", "share.coordinator.state.topic.num.partitions=2")


def members_of(wire):
    members = eventually(lambda: wire.ask(DESCRIBE, 1, group_ids=["workers"]).groups[0].members)
    return {each.member_id: each.member_epoch for each in members}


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
    answer = wire.ask(FETCH, 2, group_id="workers", member_id=member_id, topics=topics, **limits)
    acquired = answer.responses[0].partitions[0].acquired_records
    return [(each.first_offset, each.last_offset, each.delivery_count) for each in acquired]


def test_a_share_group_of_a_release_gets_the_records_that_it_had_not_processed(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data) as broker, broker.wire() as wire:
        assert expected["members"] == members_of(wire)
        [group] = wire.ask(OFFSETS, 1, groups=[{"group_id": "workers", "topics": None}]).groups
        assert [(1, 3)] == [(each.start_offset, each.lag) for each in group.topics[0].partitions]
        assert [(1, 1, 2), (4, 5, 1)] == fetch(wire, "a", join(wire, "a"))


def write(folder):
    with Served(folder / "data", *FEW, stopped_by=signal.SIGKILL) as broker:
        wire = broker.wire()  # open until the end, or the locked records would be released
        writer = Writer(wire)
        writer.create("jobs", 1, {"retention.ms": "-1", "message.timestamp.after.max.ms": str(IN_2100_MS)})
        writer.produce("jobs", 0, batch_of(*[(None, b"job", [])] * 6, timestamp=IN_2100_MS))
        writer.configure(GROUP_RESOURCE, "workers", {"share.auto.offset.reset": "earliest"})
        wire.ask(FIND_COORDINATOR, 2, key="workers")
        topic_id = join(wire, "a")
        fetch(wire, "a", topic_id)
        batch = {"first_offset": 0, "last_offset": 3, "acknowledge_types": [ACCEPT, RELEASE, REJECT, ACCEPT]}
        topics = [{"topic_id": topic_id, "partitions": [{"acknowledgement_batches": [batch]}]}]
        wire.ask(ACKNOWLEDGE, 2, group_id="workers", member_id="a", share_session_epoch=1, topics=topics)
        return {"members": members_of(wire)}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

"""A share group that version 0.5.0 stored: its broker was killed while records were accepted, released and locked.

python -m tests.released.test_share_groups    writes the archive, with the installed version
"""

from __future__ import annotations

import signal

from tests.released import archives
from tests.released.served import Served
from tests.released.share import (
    ACCEPT,
    ACKNOWLEDGE,
    DESCRIBE,
    FEW,
    FIND_COORDINATOR,
    GROUP_RESOURCE,
    IN_2100_MS,
    OFFSETS,
    REJECT,
    RELEASE,
    fetch,
    join,
)
from tests.released.wire import batch_of
from tests.released.written import Writer
from tests.support.waiting import eventually

NAME = "5/share-groups/killed"


def members_of(wire):
    members = eventually(lambda: wire.ask(DESCRIBE, 1, group_ids=["workers"]).groups[0].members)
    return {each.member_id: each.member_epoch for each in members}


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

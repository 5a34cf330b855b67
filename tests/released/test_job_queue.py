"""A job queue that version 0.10.0 stored: its broker was killed while a record was in its pause.

The group lists an added partition that it has never fetched, and knows the name of a topic that does not exist.

python -m tests.released.test_job_queue    writes the archive, with the installed version
"""

from __future__ import annotations

import signal

from tests.released import archives, share
from tests.released.served import Served
from tests.released.wire import batch_of
from tests.released.written import Writer
from tests.support.waiting import eventually

NAME = "10/job-queue/killed"
CREATE_PARTITIONS = 37
PAUSES = {"kbroker.share.retry.backoff.ms": "3600000", "kbroker.share.retry.backoff.max.ms": "3600000"}
KEPT = {"retention.ms": "-1", "message.timestamp.after.max.ms": str(share.IN_2100_MS)}


def join(wire, partitions):
    """Join until the member has so many partitions."""
    fields = {"group_id": "workers", "member_id": "a", "subscribed_topic_names": ["jobs", "later"]}

    def count():
        assignment = wire.ask(share.HEARTBEAT, 1, **fields).assignment
        return assignment and sum(len(each.partitions) for each in assignment.topic_partitions)

    eventually(count, equals=partitions)


def offsets_of(wire):
    """Return the topics of the group's start offsets, by name."""
    [group] = wire.ask(share.OFFSETS, 1, groups=[{"group_id": "workers", "topics": None}]).groups
    return {topic.topic_name: topic for topic in group.topics}


def produce(wire, topic, partition, count):
    Writer(wire).produce(
        topic, partition, batch_of(*[(None, b"job", [])] * count, timestamp=share.IN_2100_MS)
    )


def test_a_job_queue_of_a_release_keeps_its_pauses_and_skips_no_job(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data) as broker, broker.wire() as wire:
        Writer(wire).create("later", 1, KEPT)
        produce(wire, "later", 0, 4)
        join(wire, 3)

        topics = offsets_of(wire)
        assert expected["lags"] | {"later": [4]} == {
            name: [each.lag for each in topic.partitions] for name, topic in topics.items()
        }
        assert [(1, 1, 1)] == share.fetch(wire, "a", topics["jobs"].topic_id)


def write(folder):
    with Served(folder / "data", *share.FEW, stopped_by=signal.SIGKILL) as broker:
        wire = broker.wire()  # open until the end, or the locked record would be released
        Writer(wire).create("jobs", 1, KEPT)
        produce(wire, "jobs", 0, 2)
        Writer(wire).configure(
            share.GROUP_RESOURCE, "workers", PAUSES | {"share.auto.offset.reset": "earliest"}
        )
        wire.ask(share.FIND_COORDINATOR, 2, key="workers")
        join(wire, 1)
        topic_id = offsets_of(wire)["jobs"].topic_id
        share.fetch(wire, "a", topic_id)
        batch = {"first_offset": 0, "last_offset": 0, "acknowledge_types": [share.RELEASE]}
        topics = [{"topic_id": topic_id, "partitions": [{"acknowledgement_batches": [batch]}]}]
        wire.ask(
            share.ACKNOWLEDGE, 2, group_id="workers", member_id="a", share_session_epoch=1, topics=topics
        )
        Writer(wire).configure(
            share.GROUP_RESOURCE, "workers", PAUSES | {"share.auto.offset.reset": "latest"}
        )
        wire.ask(CREATE_PARTITIONS, 3, topics=[{"name": "jobs", "count": 2, "assignments": None}])
        produce(wire, "jobs", 1, 3)
        join(wire, 2)
        wire.ask(share.HEARTBEAT, 1, group_id="workers", member_id="a", member_epoch=-1)
        return {"lags": {"jobs": [2, 3]}}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

"""A share group that version 0.9.0 stored: its broker was killed while two records waited for their dead letters.

python -m tests.released.test_dead_letters    writes the archive, with the installed version
"""

from __future__ import annotations

import json
import signal
import subprocess

from tests.released import archives, share
from tests.released.served import COMMAND, Served
from tests.released.wire import LIMIT_S, batch_of
from tests.released.written import Writer

NAME = "9/dead-letters/killed"
CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "errors.deadletterqueue.topic.name": "dlq.jobs",
    "errors.deadletterqueue.copy.record.enable": "true",
}


def test_the_dead_letters_that_waited_in_a_release_are_written(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data) as broker, broker.wire() as wire:
        assert [(3, 3, 1)] == share.fetch(wire, "a", share.join(wire, "a"))
        Writer(wire).create("dlq.jobs", 1, {"errors.deadletterqueue.group.enable": "true"})
        command = [*COMMAND, "consume", "dlq.jobs", "-n", "2", "-o", "json", "-b", broker.address]
        letters = subprocess.run(command, capture_output=True, check=True, timeout=LIMIT_S).stdout

    assert expected["letters"] == [json.loads(line)["value"] for line in letters.splitlines()]


def write(folder):
    with Served(folder / "data", *share.FEW, stopped_by=signal.SIGKILL) as broker:
        wire = broker.wire()  # open until the end, or the locked record would be released
        writer, then = Writer(wire), share.IN_2100_MS
        writer.create("jobs", 1, {"retention.ms": "-1", "message.timestamp.after.max.ms": str(then)})
        writer.produce("jobs", 0, batch_of(*[(None, b"job %d" % at, []) for at in range(4)], timestamp=then))
        writer.configure(share.GROUP_RESOURCE, "workers", CONFIGS)
        wire.ask(share.FIND_COORDINATOR, 2, key="workers")
        topic_id = share.join(wire, "a")
        share.fetch(wire, "a", topic_id)
        types = [share.REJECT, share.ACCEPT, share.REJECT]
        batch = {"first_offset": 0, "last_offset": 2, "acknowledge_types": types}
        topics = [{"topic_id": topic_id, "partitions": [{"acknowledgement_batches": [batch]}]}]
        wire.ask(
            share.ACKNOWLEDGE, 2, group_id="workers", member_id="a", share_session_epoch=1, topics=topics
        )
        return {"letters": ["job 0", "job 2"]}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

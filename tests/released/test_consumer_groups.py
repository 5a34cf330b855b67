"""A group of the consumer protocol that version 0.5.0 stored: its broker was killed in the middle of a rebalance.

python -m tests.released.test_consumer_groups    writes the archive, with the installed version
"""

from __future__ import annotations

import signal
import time

from tests.released import archives
from tests.released.served import Served
from tests.released.wire import LIMIT_S
from tests.released.written import Writer

NAME = "5/consumer-groups/killed"
FIND_COORDINATOR, HEARTBEAT, DESCRIBE = 10, 68, 69
LOADING = 14
AT_ONCE = ("--set", "group.consumer.assignment.interval.ms=0")
JOIN = {"rebalance_timeout": 60_000, "topic_partitions": []}


def beat(wire, member_id, epoch, **fields):
    fields = {"rebalance_timeout": -1, "subscribed_topic_names": None, "topic_partitions": None} | fields
    response = wire.ask(HEARTBEAT, 1, group_id="billing", member_id=member_id, member_epoch=epoch, **fields)
    assert 0 == response.error_code
    return response


def numbers(assignment):
    return [at for each in assignment.topic_partitions for at in each.partitions]


def members_of(wire):
    deadline = time.monotonic() + LIMIT_S
    while (group := wire.ask(DESCRIBE, 1, group_ids=["billing"]).groups[0]).error_code == LOADING:
        assert time.monotonic() < deadline
    return {
        each.member_id: [
            each.instance_id,
            each.member_epoch,
            numbers(each.assignment),
            numbers(each.target_assignment),
        ]
        for each in group.members
    }


def test_a_consumer_group_of_a_release_finishes_its_rebalance(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data, *AT_ONCE) as broker, broker.wire() as wire:
        assert expected["members"] == members_of(wire)
        assert beat(wire, "b", 3).assignment is None
        assert 3 == beat(wire, "a", 2, topic_partitions=[]).member_epoch
        assert [2, 3] == numbers(beat(wire, "b", 3).assignment)


def write(folder):
    with Served(folder / "data", *AT_ONCE, stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        Writer(wire).create("orders", 4, {})
        wire.ask(FIND_COORDINATOR, 2, key="billing")
        members_of(wire)
        beat(wire, "a", 0, instance_id="first", subscribed_topic_names=["orders"], **JOIN)
        beat(wire, "b", 0, subscribed_topic_regex="ord.*", **JOIN)
        beat(wire, "a", 2)
        return {"members": members_of(wire)}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

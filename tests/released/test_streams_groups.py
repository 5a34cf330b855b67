"""A streams group that version 0.9.0 stored: its broker was killed in the middle of a rebalance.

python -m tests.released.test_streams_groups    writes the archive, with the installed version
"""

from __future__ import annotations

import signal
import time

from tests.released import archives
from tests.released.served import Served
from tests.released.wire import LIMIT_S
from tests.released.written import Writer

NAME = "9/streams-groups/killed"
FIND_COORDINATOR, HEARTBEAT, DESCRIBE = 10, 88, 89
LOADING = 14
OPTIONS = (
    *("--set", "group.streams.assignment.interval.ms=0"),
    *("--set", "group.streams.initial.rebalance.delay.ms=0"),
    *("--set", "group.streams.num.standby.replicas=1"),
)
COUNTING = {
    "subtopology_id": "0",
    "source_topics": ["orders"],
    "state_changelog_topics": [{"name": "counts"}],
}
NO_TASKS = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}
JOIN = {"rebalance_timeout": 60_000, "topology": {"subtopologies": [COUNTING]}, **NO_TASKS}


def beat(wire, member_id, epoch, **fields):
    fields = {"rebalance_timeout": -1, **dict.fromkeys(NO_TASKS)} | fields
    response = wire.ask(HEARTBEAT, 0, group_id="counting", member_id=member_id, member_epoch=epoch, **fields)
    assert 0 == response.error_code, response
    return response


def numbers(tasks):
    return [
        [at for each in role for at in each.partitions] for role in (tasks.active_tasks, tasks.standby_tasks)
    ]


def members_of(wire):
    deadline = time.monotonic() + LIMIT_S
    while (group := wire.ask(DESCRIBE, 0, group_ids=["counting"]).groups[0]).error_code == LOADING:
        assert time.monotonic() < deadline
    return {
        each.member_id: [
            each.instance_id,
            each.member_epoch,
            each.user_endpoint and each.user_endpoint.host,
            numbers(each.assignment),
            numbers(each.target_assignment),
        ]
        for each in group.members
    }


def test_a_streams_group_of_a_release_finishes_its_rebalance(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        assert expected["members"] == members_of(wire)
        assert beat(wire, "b", 3).active_tasks is None
        assert 3 == beat(wire, "a", 2, **NO_TASKS).member_epoch
        assert [[2, 3], [0, 1]] == numbers(beat(wire, "b", 3))


def write(folder):
    with Served(folder / "data", *OPTIONS, stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        for name in ("orders", "counts"):
            Writer(wire).create(name, 4, {})
        wire.ask(FIND_COORDINATOR, 2, key="counting")
        members_of(wire)
        beat(
            wire, "a", 0, instance_id="first", process_id="p", user_endpoint={"host": "a", "port": 80}, **JOIN
        )
        beat(wire, "b", 0, process_id="q", **JOIN)
        beat(wire, "a", 2)
        return {"members": members_of(wire)}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

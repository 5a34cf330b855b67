"""Killed single brokers of version 0.26.0 with the data of feature level 20: offline losses, marks and a trash.

`write` makes both archives with the same steps. `entries` has the metadata in log entries, and `snapshot` in a snapshot.
The files of purged entries were put back after the kill, as if the broker had died before it removed them. So only the
metadata says that they were purged.

The trash's keep time is 1,000 years, so nothing expires. Its entries count as less than 1 MB, which a broker keeps at
any disk usage while 100 MB and a fifth of the inodes are free.

python -m tests.released.test_level_20    writes the archives, with the installed version
"""

from __future__ import annotations

import shutil
import signal
import struct
from functools import partial

import pytest

from tests.released import archives
from tests.released.checks import WRITTEN_MS, produce
from tests.released.commands import Commands
from tests.released.contents import (
    DESCRIBE_CONFIGS,
    EARLIEST,
    LATEST,
    METADATA,
    batches,
    configs,
    groups,
    offset_at,
    records_of,
)
from tests.released.served import Served
from tests.released.written import LARGE, STAYS, THROTTLED, TOPIC, Writer
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NAME = "16/level-20"
FORMS = ("entries", "snapshot")
OPTIONS = (
    f"--set=kbroker.trash.keep.ms={1000 * 365 * 86_400_000}",
    "--set=offsets.retention.minutes=2147483647",
    "--set=offsets.topic.num.partitions=1",
    "--set=log.retention.ms=-1",
    "--set=log.retention.check.interval.ms=100",
    "--set=log.initial.task.delay.ms=0",
)
VALUES = ["first", "second", "third"]
STORED = list(enumerate(VALUES))
NO_LEADER = -1
FOLLOWS_CLUSTER = b"\x01\x64\x01\x01"  # one tagged field, number 100, whose one byte is true


def values(wire, topic):
    """Return the offset and value of each record in partition 0."""
    tp = topic, 0
    start, end = offset_at(wire, tp, EARLIEST)[0], offset_at(wire, tp, LATEST)[0]
    return [(each[0], each[4]) for each in records_of(list(batches(wire, tp, start, end)), start)]


def leaders(wire, topic):
    [found] = wire.ask(METADATA, 12, topics=[{"name": topic}]).topics
    return [each.leader_id for each in found.partitions]


def committed(wire):
    return {
        name: {partition: row[0] for partition, row in group["offsets"].items()}
        for name, group in groups(wire).items()
        if group["offsets"]
    }


def follows_cluster(wire, topic):
    """Ask with kbroker's tagged field of DescribeConfigs v4, which kio does not know."""
    header = struct.pack(">hhihb", DESCRIBE_CONFIGS, 4, 0, -1, 0)
    resource = bytes([TOPIC, len(topic) + 1]) + topic.encode() + b"\x00\x00"
    return wire.exchange(header + b"\x02" + resource + b"\x00\x00" + FOLLOWS_CLUSTER).endswith(
        FOLLOWS_CLUSTER + b"\x00"
    )


def expire(wire, topic, end):
    eventually(lambda: end == offset_at(wire, (topic, 0), EARLIEST)[0])


@pytest.fixture(scope="module", params=FORMS)
def released(request, tmp_path_factory):
    """The command line and a connection of one broker, on which each test changes other topics and groups."""
    data, _ = archives.unpack(f"{NAME}/{request.param}", tmp_path_factory.mktemp("level-20"))
    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        yield Commands(broker.address), wire


def test_a_lost_partition_is_offline_until_its_loss_is_accepted(released):
    run, wire = released
    assert [[NO_LEADER], [0], [0]] == [leaders(wire, each) for each in ("lost", "accepted", "returned")]
    assert STORED == values(wire, "returned")

    run("cluster accept-loss lost")

    assert [0] == leaders(wire, "lost")
    assert [] == values(wire, "lost")


def test_only_the_topics_that_followed_the_cluster_still_do(released):
    _, wire = released

    assert [True, False, False] == [follows_cluster(wire, each) for each in ("marked", "pinned", "returned")]


def test_the_trash_restores_topics_records_and_groups_except_the_purged_ones(released):
    run, wire = released
    assert {} == committed(wire)
    listed = {(each["kind"], each["topic"]) for each in run.json("trash list -o json")}
    # The trash keeps this record only if it has read the topic's earlier retention.
    produce(wire, "shortened:0", "late", timestamp=WRITTEN_MS)
    expire(wire, "shortened", 4)
    Writer(wire).configure(TOPIC, "shortened", STAYS)

    run("trash restore moved recent cut shortened cut-again --yes")
    run("trash restore --group billing")
    run("trash restore purged --allow-partial --yes", status=1)

    assert {
        *(("topic", each) for each in ("moved", "recent")),
        *(("records", each) for each in ("cut", "shortened", "cut-again")),
        ("group", "billing"),
    } == listed
    assert [STORED] * 3 == [values(wire, each) for each in ("moved", "recent", "cut-restored")]
    assert [*STORED, (3, "late")] == values(wire, "shortened-restored")
    assert STORED[1:] == values(wire, "cut-again-restored")
    assert {"readers": {"moved:0": 2, "recent:0": 2}, "billing": {"marked:0": 1}} == committed(wire)
    assert [0, 0] == leaders(wire, "moved")
    assert {"file.delete.delay.ms": "0"} == configs(wire, ["moved"])[f"{TOPIC}:moved"]
    assert [True, False] == [follows_cluster(wire, each) for each in ("moved", "recent")]


@pytest.mark.parametrize(
    ("removed", "error"),
    [
        ("cluster", r"kbroker\.marker"),
        ("log-start-offset-checkpoint", "log-start-offset-checkpoint is missing"),
    ],
)
def test_startup_notices_the_removal_of_files_that_the_release_relied_on(tmp_path, removed, error):
    data, _ = archives.unpack(f"{NAME}/entries", tmp_path)
    (data / removed).rename(tmp_path / removed)

    with pytest.raises(AssertionError, match=error), Served(data, *OPTIONS):
        pass


def write(form, folder):
    data, aside = folder / "data", folder / "aside"
    lose_partitions(data, aside)
    with Served(data, *OPTIONS, stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        run, writer = Commands(broker.address), Writer(wire)
        run("cluster accept-loss accepted")
        fill_trash(run, wire, data)
        shutil.copytree(data / "trash", folder / "trash")
        run("trash purge purged cut-purged --yes")
        run("trash purge --group purged --yes")
        while form == "snapshot" and not list(data.glob("cluster/snapshot.*")):
            writer.configure(TOPIC, "marked", dict.fromkeys(THROTTLED, LARGE))
        writer.configure(TOPIC, "marked", dict.fromkeys(THROTTLED, ""))
    assert (form == "snapshot") == any(data.glob("cluster/snapshot.*"))
    assert any(data.glob("recent-0.*-trash")), "the folder has not stayed outside the trash"
    shutil.rmtree(data / "trash")
    (folder / "trash").rename(data / "trash")
    for reserve in data.glob("**/*.reserve*"):  # random bytes, which would only enlarge the archive
        reserve.unlink()


def fill(wire, topic):
    for value in VALUES:
        produce(wire, f"{topic}:0", value, timestamp=WRITTEN_MS)


def lose_partitions(data, aside):
    """Let a broker start without three partitions, and put the folder of `returned` back."""
    topics = ("lost", "accepted", "returned")
    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        for topic in topics:
            Writer(wire).create(topic, 1, {})
            fill(wire, topic)
    aside.mkdir()
    for topic in topics:
        (data / f"{topic}-0").rename(aside / topic)
    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        assert [[NO_LEADER]] * 3 == [leaders(wire, each) for each in topics]
    (aside / "returned").rename(data / "returned-0")


def fill_trash(run, wire, data):
    """Delete topics, records and groups. Only the folder of `recent` is not moved into the trash's folder."""
    at_once = "--config file.delete.delay.ms=0"
    run("topic create marked pinned")
    run("topic alter pinned --replication-factor 1")
    run(f"topic create moved purged --partitions 2 {at_once}")  # the second partitions stay empty
    run("topic create recent --replication-factor 1 --config file.delete.delay.ms=3600000")
    run(f"topic create cut cut-purged cut-again shortened {at_once} --config internal.segment.bytes=100")
    for topic in "marked", "moved", "purged", "recent", "cut", "cut-purged", "cut-again", "shortened":
        fill(wire, topic)
    for group, topic, offset in (
        ("readers", "moved:0", 2),
        ("readers", "recent", 2),
        ("billing", "marked", 1),
        ("purged", "marked", 3),
    ):
        run(f"group reset-offsets {group} --topic {topic} --to {offset} --execute")
    run("group delete billing purged --yes")
    run("topic delete moved purged recent --yes")
    run("topic delete-records cut-again --before 1 --purge --yes")
    for topic in "cut", "cut-purged", "cut-again":
        run(f"topic delete-records {topic} --before 2 --yes")
    Writer(wire).configure(TOPIC, "shortened", {"retention.ms": "1000"})
    expire(wire, "shortened", 3)
    eventually(lambda: 2 == len(list(data.glob("trash/*.replica"))))
    eventually(lambda: 2 + 2 + 1 + 3 == len(list(data.glob("trash/records/*.log"))))
    eventually(lambda: "[1000," in (data / "trash/retentions.json").read_text())


if __name__ == "__main__":
    for each in FORMS:
        archives.keep_folder(archives.FOLDER / f"{NAME}/{each}.tar.xz", partial(write, each), ["data"])

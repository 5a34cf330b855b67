"""`kbroker backup list` and `verify`, and `doctor --bucket`, on a folder."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.folder import FolderBucket
from kbroker.bucket.store import IS_OFFLINE, ObjectOffline
from kbroker.cluster import commands as c
from kbroker.model import uuid_text
from kbroker.testing import Broker
from tests.faults.clusters import contents
from tests.support.points import HandMade, batch_at


@pytest.fixture
def backup(tmp_path):
    return HandMade(tmp_path / "backup", partitions=2)


def test_list_shows_whole_partial_and_damaged_points(cli, backup):
    backup.point(backup.entry(batch_at(0)))
    backup.point(flaw="broker 1 \x1b[31mwas away")
    backup.flip(backup.point(), at=20)

    assert [
        ["1", "2027-01-15T08:00:00.000Z", "whole", "1", "2", str(len(batch_at(0))), "-"],
        ["2", "2027-01-15T08:01:00.000Z", "partial", "1", "2", "0", "broker 1 \\x1b[31mwas away"],
        ["3", "-", "damaged", "-", "-", "-", "points/000000000003.point is damaged: its checksum is wrong"],
    ] == cli("backup", "list", backup.url).rows
    assert ["whole", "partial", "damaged"] == [
        each["state"] for each in cli("backup", "list", backup.url, "-o", "json").json
    ]


def test_list_finds_the_points_that_have_a_topic_and_tells_it_from_its_successor(cli, backup):
    backup.point()
    entry = backup.entry(batch_at(0), topic_id=backup.create("orders", 2))
    for flaw in ("", "", "broker 1 was away"):
        backup.point(entry, backup.entry(batch_at(0, 9)), flaw=flaw)
    backup.create("orders", 3)
    backup.point()
    backup.scene.apply(c.DeleteTopics([UUID(int=3)]))
    backup.point()

    deleted, size = uuid_text(UUID(int=2)), str(len(batch_at(0)))
    assert [
        ["2", deleted, size, "-"],
        ["3", deleted, size, "yes"],
        ["4", deleted, size, "-"],
        ["5", uuid_text(UUID(int=3)), "0", "yes"],
    ] == [[row[0], *row[7:]] for row in cli("backup", "list", backup.url, "--topic", "orders").rows]


def test_the_parent_of_a_prefix_and_too_early_a_time_lead_to_the_right_ones(cli, backup):
    backup.point()

    assert f"such as {backup.url}" in cli("backup", "list", f"file://{backup.folder.parent}", code=1).err
    refused = cli("backup", "verify", backup.url, "--at", "2020-01-01", code=1)
    assert "the oldest is from 2027-01-15T08:00:00.000Z" in refused.err


def test_verify_reads_the_point_of_a_listed_time_and_writes_nothing(cli, backup):
    backup.point(backup.entry(batch_at(0, 2), batch_at(2)), backup.entry(batch_at(0), partition=1))
    backup.point(backup.entry(batch_at(0, 7)))
    before, listed = contents(backup.folder), cli("backup", "list", backup.url).rows

    assert (
        "point 2 of 2027-01-15T08:01:00.000Z is whole and matches" in cli("backup", "verify", backup.url).out
    )
    found = cli("backup", "verify", backup.url, "--at", listed[0][1], "-o", "json").json
    assert (1, True, 4) == (found["point"], found["ok"], found["records"])
    assert before == contents(backup.folder)


def test_verify_names_every_faulty_object_with_its_partition_and_offsets(cli, backup):
    entries = backup.entry(batch_at(0), batch_at(1)), backup.entry(batch_at(0), partition=1)
    index, _ = layout.encode_index(layout.data_name(1, 0, "index"), entries[0].extents[:1])
    backup.point(replace(entries[0], indexes=(index,), extents=entries[0].extents[1:]), entries[1])
    missing, damaged = entries[0].extents[1].name, entries[1].extents[0].name
    backup.bucket.delete([missing])
    backup.flip(damaged)

    done = cli("backup", "verify", backup.url, code=1)

    assert [
        ["t-0", f"{backup.url}/{index.name} is missing", "t-0:0-0"],
        ["t-0", f"{backup.url}/{missing} is missing", "t-0:1-1"],
        ["t-1", f"{damaged} is damaged: its checksum is wrong", "t-1:0-0"],
    ] == sorted(done.rows)
    assert "point 1 of 2027-01-15T08:00:00.000Z cannot be restored" in done.err


@pytest.mark.parametrize("subcommand", ["list", "verify"])
def test_a_wrong_url_is_named(cli, backup, subcommand):
    assert "has no restore point" in cli("backup", subcommand, backup.url, code=1).err
    assert "specify a directory as file:///FOLDER" in cli("backup", subcommand, backup.folder, code=2).err


@pytest.mark.parametrize("flag", ["--restore", "--at"])
def test_an_empty_flag_of_a_restore_starts_no_broker(process, tmp_path, flag):
    _, err = process("start", "--port", "0", "--data-dir", tmp_path / "data", flag, "").communicate()

    assert f"{flag} is empty" in err.decode()


def test_doctor_probes_a_bucket_and_leaves_no_object(cli, backup):
    done = cli("doctor", "--bucket", backup.url)

    assert {"ok"} == {row[0] for row in done.rows}
    assert ["ok", "bucket suits", "the backup and tiering"] == done.rows[-1]
    assert [] == list(backup.bucket.list())
    row, verdict = cli("doctor", "--bucket", f"{backup.url}/not/mounted", code=1).rows
    assert ["failed", "bucket create", "mount or create it, or correct the URL"] == [*row[:2], row[3]]
    assert ["failed", "bucket suits"] == verdict[:2]


def take_offline(monkeypatch, names):
    def get(bucket, name, *part):
        if name in names:
            raise ObjectOffline(f"{name} {IS_OFFLINE}: bring it back")
        return online(bucket, name, *part)

    online = FolderBucket.get
    monkeypatch.setattr(FolderBucket, "get", get)


def test_verify_names_each_offline_object_and_calls_none_lost(cli, backup, monkeypatch):
    entries = backup.entry(batch_at(0), batch_at(1)), backup.entry(batch_at(0), partition=1)
    index, _ = layout.encode_index(layout.data_name(1, 0, "index"), entries[0].extents[:1])
    backup.point(replace(entries[0], indexes=(index,), extents=entries[0].extents[1:]), entries[1])
    names = [index.name, entries[0].extents[1].name, entries[1].extents[0].name]
    take_offline(monkeypatch, names)

    done = cli("backup", "verify", backup.url, code=1)

    assert dict(zip(names, ["t-0:0-0", "t-0:1-1", "t-1:0-0"], strict=True)) == {
        row[1].split()[0]: row[2] for row in done.rows
    }
    assert ("3 offline objects" in done.err, "--allow-partial" in done.err) == (True, False)


@pytest.mark.slow
def test_backup_now_says_that_it_reads_no_tiered_bytes_and_verify_names_the_offline_ones(
    cli, tmp_path, monkeypatch
):
    url = f"file://{tmp_path}/bucket"
    with Broker({"kbroker.bucket.url": url}) as broker:
        at = "-b", broker.bootstrap_servers
        assert "tiered" not in cli("backup", "now", *at).err
        for topic in "ab":
            cli("topic", "create", topic, "-c", "remote.storage.enable=true", "-c", "segment.ms=1", *at)
            for _ in range(2):
                cli("produce", topic, *at, stdin=b"record\n")

        assert "their contents were not read" in cli("backup", "now", *at).err

    for kind in "chunk", "manifest":
        names = {f"data/{each.name}" for each in tmp_path.glob(f"bucket/data/*.{kind}")}
        with monkeypatch.context() as patch:
            take_offline(patch, names)
            rows = cli("backup", "verify", url, code=1).rows
        assert (2, names) == (len(names), {row[1].split()[0] for row in rows})

"""`kbroker backup verify`, `backup list` and `recover` on the files of a real broker with a tiered topic."""

import shutil
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.folder import FolderBucket
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import archives, points
from kbroker.cli import main
from kbroker.cluster import snapshot
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.testing import Broker
from tests.faults.clusters import contents
from tests.sim.tiered import TIERED, numbered

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """A folder with the bucket of 20 records, of which 18 are sealed, and a copy of the disk after the first 10."""
    root = tmp_path_factory.mktemp("tiered")
    for first in 0, 10:
        with Broker(data_dir=root / "data", kbroker_bucket_url=f"file://{root}/gone") as broker:
            if not first:
                broker.create_topic("t", 1, TIERED | {"local.retention.bytes": "700"})
            producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "batch.num.messages": 1})
            for value in numbered(first + 10, first):
                producer.produce("t", value)
            assert 0 == producer.flush(60)
            for _ in range(2):
                assert (
                    0 == CliRunner().invoke(main, ["backup", "now", "-b", broker.bootstrap_servers]).exit_code
                )
        if not first:
            shutil.copytree(root / "data", root / "copy")
    (root / "gone").rename(root / "bucket")
    return root


@pytest.fixture
def backup(written, tmp_path):
    folder = shutil.copytree(written / "bucket", tmp_path / "bucket")
    bucket = open_bucket(parse_bucket_url(f"file://{folder}"))
    point = points.read_chosen(bucket, None, allow_partial=False)[1]
    state = points.state_of(point)
    [archive] = archives.archives_of(point, state).values()
    block = next(archives.store_of(bucket, state, open_bucket).blocks_of(archive))
    return SimpleNamespace(
        url=bucket.url, folder=folder, point=point, state=state, archive=archive, block=block
    )


def test_verify_counts_a_record_once_that_is_both_tiered_and_local_and_list_shows_the_tiered_bytes(
    cli, backup
):
    found = cli("backup", "verify", backup.url, "-o", "json").json

    assert 0 < backup.point.entries[0].start < backup.archive.end
    assert (20, backup.archive.size, []) == (found["records"], found["tiered_bytes"], found["borrowed_from"])
    assert str(backup.archive.size) == cli("backup", "list", backup.url).rows[-1][-1]


def test_verify_names_the_offsets_of_a_damaged_block_and_of_a_lost_manifest(cli, backup):
    chunk, manifest = backup.folder / backup.block.name, backup.folder / backup.archive.manifest.name

    chunk.write_bytes(b"?" + chunk.read_bytes()[1:])
    assert [
        ["t-0", f"{backup.block.name} is damaged: its checksum is wrong", f"t-0:0-{backup.block.end - 1}"]
    ] == cli("backup", "verify", backup.url, code=1).rows
    chunk.unlink()
    assert [f"file://{chunk} is missing"] == [
        row[1] for row in cli("backup", "verify", backup.url, code=1).rows
    ]
    manifest.unlink()
    assert ["t-0", f"file://{manifest} is missing", "t-0:0-17"] in cli(
        "backup", "verify", backup.url, code=1
    ).rows


def test_verify_fails_unless_the_named_prefix_is_complete_by_itself(cli, backup, written):
    state = snapshot.encode(replace(backup.state, former_urls=(f"file://{written}/bucket",)))
    name, chunk = layout.point_name(backup.point.summary.number), backup.folder / backup.block.name
    (backup.folder / name).write_bytes(layout.encode_point(replace(backup.point, state=state)))
    assert "" == cli("backup", "verify", backup.url).err

    chunk.write_bytes(b"?" + chunk.read_bytes()[1:])
    assert f"{backup.block.name} is damaged" in cli("backup", "verify", backup.url, code=1).out

    chunk.unlink()
    borrowing = cli("backup", "verify", backup.url, "-o", "json", code=1)
    assert f"still read from file://{written}/bucket. Do not delete anything" in borrowing.err
    assert (False, [f"file://{written}/bucket"]) == (borrowing.json["ok"], borrowing.json["borrowed_from"])


def test_no_command_takes_an_older_point_for_a_newest_one_that_is_listed_but_missing(
    cli, backup, broker, monkeypatch
):
    name, get = layout.point_name(backup.point.summary.number), FolderBucket.get
    monkeypatch.setattr(
        FolderBucket, "get", lambda bucket, asked, *part: get(bucket, asked + "?" * (asked == name), *part)
    )

    for words in ["verify"], ["restore", "--topic", "t"]:
        assert f"{name} is listed, but missing. Pass --at" in cli("backup", *words, backup.url, code=1).err


def test_recover_needs_the_bucket_or_force(cli, backup, written, tmp_path):
    copy = shutil.copytree(written / "copy", tmp_path / "copy")
    words, before = ("recover", "--data-dir", str(copy), "--yes"), contents(copy / "cluster")

    assert "with --bucket. If you use --force" in cli(*words, code=1).err
    assert "t: 1 partition" in cli(*words, "--dry-run", "--bucket", backup.url).out
    assert before == contents(copy / "cluster")
    assert "The bucket cannot be used" in cli(*words, "--force").out


def test_a_recovered_copy_outlasts_the_old_prefix_once_backup_now_has_succeeded(
    cli, backup, written, tmp_path
):
    copy = shutil.copytree(written / "copy", tmp_path / "copy")

    out = cli("recover", "--data-dir", str(copy), "--yes", "--bucket", backup.url).out

    assert "a new, empty prefix" in out
    restore = out.partition("t-0: offsets 18-19\n")[2].splitlines()[0].split()[1:]

    with Broker(data_dir=copy, kbroker_bucket_url=f"{backup.url}-2") as broker:
        cli("backup", "now", "-b", broker.bootstrap_servers)
        cli(*restore, "-b", broker.bootstrap_servers)
        shutil.rmtree(backup.folder)
        assert numbered(20) == [each.value for each in broker.records("t-restored")]
        assert numbered(18) == [each.value for each in broker.records("t")]


def test_a_single_broker_without_tiered_topics_is_not_recovered(cli, tmp_path):
    with Broker(data_dir=tmp_path):
        pass

    assert "can start without recovery" in cli("recover", "--data-dir", str(tmp_path), "--yes", code=1).err

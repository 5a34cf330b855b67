"""The advice in docs/bucket-faults.md brings the records back, on a real broker whose bucket is a directory."""

import re
import shlex
import shutil

import pytest

from tests.support.inside import Broker
from tests.support.mirrors import run, values
from tests.support.tiered_broker import TIERED, await_offloaded, tiering_options
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def bucket(tmp_path):
    return tmp_path / "bucket"


@pytest.fixture
def broker(bucket, tmp_path):
    with Broker(tiering_options(bucket), data_dir=tmp_path / "data") as running:
        yield running


@pytest.mark.parametrize(
    "is_tiered, mistake",
    [(False, "retention.ms=7"), (True, "remote.storage.enable=false remote.log.delete.on.disable=true")],
    ids=["retention", "tiering disabled"],
)
def test_a_restore_points_to_the_restore_points_before_a_wrong_config(
    cli, broker, bucket, is_tiered, mistake
):
    restore = "backup", "restore", f"file://{bucket}", "--topic", "t"
    broker.produce(broker.create_topic("t", 1, TIERED if is_tiered else {}), "a", "b")
    if is_tiered:
        await_offloaded(broker)
    before = cli("backup", "now", "-o", "json").json["time"]
    assert re.search(r"(?s)may be in an earlier one.*--at TIME", cli(*restore, code=1).err)
    cli("config", "set", "topic", "t", *mistake.split(), "--yes")
    eventually(lambda: cli("topic", "describe", "t", "-o", "json").json["partitions"][0]["earliest"] == 2)
    cli("backup", "now")

    refusal, empty = cli(*restore, code=1), cli(*restore, "--as", "empty")
    earlier = cli(*restore, "--at", before, "--as", "earlier")

    for said in refusal.err, empty.err:
        [listing] = re.findall(r"has no records of t, .*\n.*`kbroker (.*)`.\n.*--at TIME", said)
        assert before in [row[1] for row in cli(*shlex.split(listing)).rows]
    assert refusal.err.index("--at TIME") < refusal.err.index("--as t-restored")
    assert "has records" not in refusal.err
    assert "has no records" not in earlier.err
    assert ([], ["a", "b"]) == (values(broker, "empty"), values(broker, "earlier"))


def test_a_refused_restore_from_an_older_prefix_copies_new_records_through_the_current_one(
    cli, broker, tmp_path
):
    older = f"file://{tmp_path}/older"
    with Broker(kbroker_bucket_url=older) as former:
        former.produce(former.create_topic("t", 1), "old")
        run(former, "backup", "now")
    broker.produce(broker.create_topic("t", 1), "new")

    refusal = cli("backup", "restore", older, "--topic", "t", code=1).err
    for command in re.findall(r"(?m)^ +kbroker (.*)$", refusal)[1:]:
        cli(*shlex.split(command))

    assert (["old"], ["new"]) == (values(broker, "t"), values(broker, "t-new"))
    assert re.search(r"Only if both commands succeed.*\n +kbroker topic delete", refusal)


def test_backup_now_reports_a_rolled_back_store_until_its_objects_are_back(cli, broker, bucket, tmp_path):
    broker.create_topic("t", 1, TIERED)
    for value in "old", "new":
        broker.produce("t", value)
        await_offloaded(broker)
        run(broker, "backup", "now")
        broker.stop()
        shutil.copytree(bucket, tmp_path / value)
        shutil.rmtree(bucket)
        shutil.copytree(tmp_path / "old", bucket)
        broker.start()

    assert "put its objects back" in run(broker, "backup", "now", code=1).stderr

    broker.stop()
    shutil.copytree(tmp_path / "new", bucket, dirs_exist_ok=True)
    broker.start()
    run(broker, "backup", "now")
    assert 2 == cli("backup", "verify", f"file://{bucket}", "-o", "json").json["records"]
    assert ["old", "new"] == values(broker)

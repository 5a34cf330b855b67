"""A backup that version 0.9.0 wrote to a folder, and the killed broker that wrote it at feature level 12.

python -m tests.released.test_bucket    writes the archive, with the installed version
"""

from __future__ import annotations

import signal
import subprocess
import time

import pytest

from tests.released import archives
from tests.released.contents import contents
from tests.released.served import COMMAND, Served
from tests.released.wire import LIMIT_S
from tests.released.written import Writer

pytestmark = pytest.mark.slow

NAME = "9/bucket/killed"
RESTORED = ("topics", "configs", "quotas", "groups", "offsets", "records")


def read(data, *options):
    with Served(data, *options) as broker, broker.wire() as wire:
        found = contents(wire)
    topics = {name: each for name, each in found["topics"].items() if not name.startswith("__")}
    return {kind: found[kind] for kind in RESTORED} | {"topics": topics}


def test_the_broker_that_wrote_a_backup_opens_without_its_bucket(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    assert expected == read(data)


def test_the_backup_of_a_release_is_restored_whole(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)

    restored = read(tmp_path / "new", "--restore", (tmp_path / "bucket").as_uri())

    del expected["configs"]["4:0"]["max.connections.per.ip"]  # a restore keeps no config of a single broker
    assert expected == restored


@pytest.mark.parametrize(
    "topics",
    [
        ["plain", "compacted"],
        pytest.param(["rolled", "arrival", "stored-zstd", "empty"], marks=pytest.mark.long),
    ],
)
def test_single_topics_of_that_backup_are_restored_into_a_running_broker(tmp_path, topics):
    _, expected = archives.unpack(NAME, tmp_path)

    with Served(tmp_path / "new") as broker, broker.wire() as wire:
        for topic in topics:
            words = ["backup", "restore", (tmp_path / "bucket").as_uri(), "--topic", topic, "--offsets"]
            subprocess.run([*COMMAND, *words, "-b", broker.address], check=True, timeout=LIMIT_S)
        found = contents(wire)

    for kind in ("offsets", "records"):
        assert {at: each for at, each in expected[kind].items() if at.partition(":")[0] in topics} == {
            at: each for at, each in found[kind].items() if not at.startswith("__")
        }
    assert [expected["configs"][f"2:{each}"] for each in topics] == [
        found["configs"][f"2:{each}"] for each in topics
    ]
    if "plain" in topics:
        assert expected["groups"]["committed"] == found["groups"]["committed"]


def write(folder):
    data, bucket = folder / "data", folder / "bucket"
    with Served(data) as broker, broker.wire() as wire:
        writer = Writer(wire)
        writer.settings()
        writer.records()
        writer.groups()
    expected = read(data)
    bucket.mkdir()
    verify, deadline = [*COMMAND, "backup", "verify", bucket.as_uri()], time.monotonic() + LIMIT_S
    with Served(data, "--set", f"kbroker.bucket.url={bucket.as_uri()}", stopped_by=signal.SIGKILL):
        while subprocess.run(verify, capture_output=True, timeout=LIMIT_S).returncode:
            assert time.monotonic() < deadline, "no restore point"
    for reserve in data.glob("disk.reserve*"):  # random bytes, which each start makes anew
        reserve.unlink()
    return expected


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data", "bucket"])

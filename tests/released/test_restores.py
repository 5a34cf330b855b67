"""A backup of version 0.11.0 that has lost an object, and a killed broker that has restored from it at feature level 15.

The broker has all that is sound of `orders`. Its restore of that topic as `half` has stopped at the lost object.

python -m tests.released.test_restores    writes the archive, with the installed version
"""

from __future__ import annotations

import json
import signal
import subprocess
import time

import pytest

from tests.released import archives
from tests.released.served import COMMAND, Served
from tests.released.wire import LIMIT_S

NAME = "11/restores/killed"
LONG_AGO_MS = 1_000_000_000_000


def kbroker(*words, code=0, lines=()):
    text = "".join(f"{each}\n" for each in lines)
    done = subprocess.run([*COMMAND, *words], input=text, capture_output=True, text=True, timeout=LIMIT_S)
    assert code in (done.returncode, None), done.stderr
    return done.stdout


def offsets(broker, topic):
    lines = kbroker("consume", topic, "-b", broker.address, "-e", "-o", "json").splitlines()
    return [json.loads(each)["offset"] for each in lines]


def restore_half(broker, url, *words, code=0):
    command = ["backup", "restore", url, "--topic", "orders", "--as", "half", "-b", broker.address]
    return kbroker(*command, *words, code=code)


@pytest.mark.slow
def test_a_restored_log_keeps_its_gap_and_its_retention_and_an_unfinished_restore_goes_on(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data, "--set", "log.retention.check.interval.ms=10") as broker:
        result = json.loads(
            restore_half(broker, (tmp_path / "bucket").as_uri(), "--allow-partial", "-o", "json")
        )

        assert expected["missing"] == [[each["first"], each["last"]] for each in result["missing"]]
        assert [expected["offsets"]] * 2 == [offsets(broker, each) for each in ("orders", "half")]


def write(folder):
    bucket, lost = folder / "bucket", b"lost" * 1000
    bucket.mkdir()
    url, deadline = bucket.as_uri(), time.monotonic() + LIMIT_S
    options = [f"kbroker.bucket.url={url}", "kbroker.bucket.interval.ms=200", "log.retention.ms=-1"]
    with Served(folder / "original", *(word for each in options for word in ("--set", each))) as broker:
        for count, value in enumerate(("first", lost.decode(), "last"), 1):
            line = json.dumps({"value": value, "timestamp": LONG_AGO_MS})
            kbroker("produce", "orders", "-b", broker.address, "--input", "json", lines=[line])
            while f" {count} records" not in kbroker("backup", "verify", url, code=None):
                assert time.monotonic() < deadline, "no restore point"
    for path in (bucket / "data").iterdir():
        if lost in path.read_bytes():
            path.unlink()
    with Served(folder / "data", "--restore", url, "--allow-partial", stopped_by=signal.SIGKILL) as broker:
        restore_half(broker, url, code=1)
    for reserve in folder.glob("data/disk.reserve*"):  # random bytes, which each start makes anew
        reserve.unlink()
    return {"offsets": [0, 2], "missing": [[1, 1]]}


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data", "bucket"])

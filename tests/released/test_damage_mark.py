"""A killed broker of version 0.25.0 that had found a wrong CRC at offset 1 of `orders`, and had created `check-crcs`.

python -m tests.released.test_damage_mark    writes the archive, with the installed version
"""

from __future__ import annotations

import signal

import pytest
from confluent_kafka import Producer

from tests.released import archives
from tests.released.contents import FETCH, FETCH_BYTES, batches
from tests.released.served import Served
from tests.released.written import Writer
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NAME = "15/damage-mark/killed"


def test_the_damaged_batch_that_a_release_found_is_not_sent(tmp_path):
    data, damaged = archives.unpack(NAME, tmp_path)
    asked = {"partition": 0, "fetch_offset": damaged, "partition_max_bytes": FETCH_BYTES}

    with Served(data) as broker, broker.wire() as wire:
        topics = [{"topic": "orders", "partitions": [asked]}]
        response = wire.ask(FETCH, 11, max_bytes=FETCH_BYTES, session_epoch=-1, topics=topics)
        around = [*batches(wire, ("orders", 0), 0, 1), *batches(wire, ("orders", 0), 2, 3)]

    [part] = response.responses[0].partitions
    assert (0, 3, b"") == (part.error_code, part.high_watermark, part.records)
    assert [0, 2] == [each.base_offset for each in around]


def write(folder):
    data = folder / "data"
    with Served(data) as broker:
        with broker.wire() as wire:
            Writer(wire).create("orders", 1, {"retention.ms": "-1"})
        producer = Producer({"bootstrap.servers": broker.address})
        for value in b"amount=100", b"amount=200", b"amount=300":
            producer.produce("orders", value)
            assert 0 == producer.flush(60)
    [segment] = data.glob("orders-0/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"amount=200", b"amount=600"))
    with Served(data, "--set=kbroker.scrub.interval.ms=1000", stopped_by=signal.SIGKILL):
        eventually((data / "orders-0/check-crcs").exists)
    for reserve in data.glob("disk.reserve*"):  # random bytes, which would only enlarge the archive
        reserve.unlink()
    return 1


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

"""Records that version 0.5.0 had synced only in its journal when the power went.

python -m tests.released.test_journal    writes the archive, with the installed version
"""

from __future__ import annotations

import os
import signal

from confluent_kafka import Consumer, Producer, TopicPartition

from tests.released import archives
from tests.released.served import Served
from tests.released.written import Writer

NAME = "5/journal/power-cut"
PARTITIONS = 3
LIMIT_S = 60


def test_records_in_the_journal_of_a_release_are_read_and_a_clean_stop_leaves_kafkas_format(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data) as broker:
        consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "readers"})
        consumer.assign([TopicPartition("orders", number, 0) for number in range(PARTITIONS)])
        values = [consumer.poll(LIMIT_S).value().decode() for _ in expected]
        consumer.close()

    assert sorted(expected) == sorted(values)
    assert "version=1" in (data / "meta.properties").read_text()
    assert [] == list(data.glob("flush-journal*"))


def write(folder):
    data, values = folder / "data", []
    with Served(data, stopped_by=signal.SIGKILL) as broker:
        with broker.wire() as wire:
            Writer(wire).create("orders", PARTITIONS, {"retention.ms": "-1"})
        producer = Producer({"bootstrap.servers": broker.address})
        for round in range(30):
            if round == 25:  # the journal has been in use for a while
                sizes = {path: path.stat().st_size for path in data.glob("orders-*/*.log")}
            for number in range(PARTITIONS):
                values.append(f"{round}-{number}")
                producer.produce("orders", values[-1].encode(), partition=number)
            assert 0 == producer.flush(LIMIT_S)
    for path, size in sizes.items():  # what a power cut does to segments that were not synced
        os.truncate(path, size)
    return values


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])

"""Files of Apache Kafka: an archive of its log directories, and records of its metadata log."""

from __future__ import annotations

from pathlib import Path

from kbroker.protocol.records import build_batch, record

SNAPSHOT, FIRST, SECOND = f"{1:020}-{1:010}.checkpoint", f"{0:020}.log", f"{2:020}.log"


def text(value):
    return bytes([len(value) + 1]) + value.encode()


def only_hr_reads(topic, acl_id, version=0):
    resource = b"\x02" + text(topic) + b"\x03"
    return bytes([1, 18, version, *[acl_id] * 16]) + resource + text("User:hr") + text("*") + b"\x03\x03\x00"


def batch(offset, value):
    return build_batch([record(value)], base_offset=offset)


ARCHIVE = Path(__file__).parents[2] / "storage" / "data" / "kafka-4.3-log-directories.tar.gz"
IDEMPOTENT = "idem.potent_x-1"

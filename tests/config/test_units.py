"""Durations and sizes with units become the plain numbers of their configs, and back."""

import pytest

from kbroker.config.units import with_amount, without_units


@pytest.mark.parametrize(
    ("name", "text", "number"),
    [
        ("retention.ms", "7d", 604_800_000),
        ("retention.ms", " 7 Days ", 604_800_000),
        ("retention.ms", "1h30m", 5_400_000),
        ("retention.ms", "10 min 5 s", 605_000),
        ("retention.ms", "1.5h", 5_400_000),
        ("retention.ms", "0s", 0),
        ("log.retention.hours", "2w", 336),
        ("offsets.retention.minutes", "1d", 1_440),
        ("retention.bytes", "10GiB", 10 << 30),
        ("retention.bytes", "10GB", 10 << 30),
        ("retention.bytes", "512Mi", 512 << 20),
        ("segment.bytes", "64M", 64 << 20),
        ("max.message.bytes", "1.5 KiB", 1_536),
        ("log.cleaner.dedupe.buffer.size", "128m", 128 << 20),
        ("kbroker.move.bytes.per.second", "50MiB/s", 50 << 20),
        ("leader.replication.throttled.rate", "1k", 1_024),
    ],
)
def test_a_value_with_a_unit_becomes_a_plain_number(name, text, number):
    assert {name: str(number)} == without_units({name: text})


@pytest.mark.parametrize(
    ("name", "text"),
    [
        *(
            ("retention.ms", text)
            for text in ("604800", "-1", "", "d", "-7d", "7d5", "0.5ms", "6M", "10MB", "1,5h", "1.000s", "٧d")
        ),
        *(("retention.bytes", text) for text in ("7d", "1G1M", "1.000MB", "1,000MB", "1MiB/s", "1e3")),
        ("log.retention.hours", "90m"),
        ("group.max.size", "1k"),
        ("ssl.key.password", "7d"),
    ],
)
def test_any_other_value_is_left_for_the_broker_to_judge(name, text):
    assert {name: text} == without_units({name: text})


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("retention.ms", "604800000", "604800000 (7 d)"),
        ("retention.ms", "604800", "604800 (10 min 5 s)"),
        ("retention.ms", "1500", "1500 (1.5 s)"),
        ("retention.ms", "7", "7 (7 ms)"),
        ("log.retention.hours", "168", "168 (7 d)"),
        ("segment.bytes", "1073741824", "1073741824 (1.0 GiB)"),
        ("producer_byte_rate", 2048, "2048 (2.0 KiB/s)"),
        ("retention.ms", "-1", "-1"),
        ("flush.ms", "9223372036854775807", "9223372036854775807"),
        ("num.partitions", "1000", "1000"),
    ],
)
def test_a_duration_or_size_is_shown_beside_its_number(name, value, shown):
    assert shown == with_amount(name, value)

"""Where to begin, as people write it."""

from __future__ import annotations

import contextlib
import time

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.client.admin.position_text import parse, text_of
from kbroker.client.admin.positions import BEGINNING, END, Position

NOW = 1_700_000_000_000


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("beginning", BEGINNING),
        ("earliest", BEGINNING),
        (" END ", END),
        ("latest", END),
        ("0", Position(offset=0)),
        ("42", Position(offset=42)),
        ("-10", Position(last=10)),
        ("@1700000000000", Position(time_ms=1_700_000_000_000)),
        ("@1700000000", Position(time_ms=1_700_000_000_000)),
        ("@1700000000.25", Position(time_ms=1_700_000_000_250)),
        ("@1700000000123456", Position(time_ms=1_700_000_000_123)),
        ("@1700000000123456789", Position(time_ms=1_700_000_000_123)),
        ("@5000", Position(time_ms=5_000)),
        ("@99999999", Position(time_ms=99_999_999)),
        ("now", END),
        ("90s", Position(time_ms=NOW - 90_000)),
        ("15m", Position(time_ms=NOW - 900_000)),
        ("2h", Position(time_ms=NOW - 7_200_000)),
        ("1d", Position(time_ms=NOW - 86_400_000)),
        ("99999999d", Position(time_ms=0)),
        ("5 minutes", Position(time_ms=NOW - 300_000)),
        ("1h30m", Position(time_ms=NOW - 5_400_000)),
        ("-15m", Position(time_ms=NOW - 900_000)),
        ("2 days ago", Position(time_ms=NOW - 172_800_000)),
        ("1w", Position(time_ms=NOW - 604_800_000)),
        ("1.5h", Position(time_ms=NOW - 5_400_000)),
        ("PT1H", Position(time_ms=NOW - 3_600_000)),
        ("P1DT1H30M", Position(time_ms=NOW - 91_800_000)),
        ("2023-11-14T22:13:20Z", Position(time_ms=1_700_000_000_000)),
        ("2023-11-14T23:13:20.500+01:00", Position(time_ms=1_700_000_000_500)),
        ("2023-11-14 22:13:20 UTC", Position(time_ms=1_700_000_000_000)),
        ("2023-11-14 23:13:20 +0100", Position(time_ms=1_700_000_000_000)),
        ("2023/11/14T22:13:20z", Position(time_ms=1_700_000_000_000)),
        ("1969-01-01T00:00:00Z", Position(time_ms=0)),
    ],
)
def test_each_form_of_a_position_is_parsed(text, expected):
    assert expected == parse(text, NOW)


@pytest.fixture
def in_berlin(monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("today", "2023-11-14T00:00:00+01:00"),
        ("yesterday", "2023-11-13T00:00:00+01:00"),
        ("9:05", "2023-11-14T09:05:00+01:00"),
        ("yesterday 9:05", "2023-11-13T09:05:00+01:00"),
        ("today at 10:30", "2023-11-14T10:30:00+01:00"),
        ("2023-07-01 10:00", "2023-07-01T10:00:00+02:00"),
    ],
)
def test_a_time_without_a_zone_is_local_time(in_berlin, text, expected):
    assert parse(expected, NOW) == parse(text, NOW)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "-",
        "@",
        "tomorrow",
        "5 parsecs",
        "P1M",
        "PT",
        "yesterday 25:00",
        "1.5",
        "0x10",
        "--3",
        "\xb2",
        "@\u0663",
        "24.12.2026",
        "0001-01-01",
        "1" * 20,
    ],
)
def test_an_invalid_position_is_refused(text):
    with pytest.raises(ValueError, match=r"is not a valid position\. Expected beginning, end, an OFFSET"):
        parse(text, NOW)


@seed(1)
@given(st.text("0123456789-:@.TZ msdago+", max_size=24) | st.text(max_size=12))
def test_any_text_is_a_valid_position_or_refused(text):
    with contextlib.suppress(ValueError):
        where = parse(text, NOW)
        assert 1 == sum(each is not None for each in where)
        assert -2 <= (where.time_ms or 0) < 1 << 63


@seed(1)
@given(st.integers(10**8, 10**11 - 1))
def test_a_time_is_the_same_in_whatever_unit_a_clock_counts(seconds):
    assert {Position(time_ms=seconds * 1000)} == {
        parse(f"@{seconds}{digits}", NOW) for digits in ("", "000", "000000", "000000000", ".0")
    }


@pytest.mark.parametrize("text", ["beginning", "end", "0", "8", "-0", "-2", "15m", "@5", "@1700000000.007"])
def test_the_text_of_a_position_means_the_same_position_later(text):
    assert parse(text, NOW) == parse(text_of(parse(text, NOW)), NOW + 60_000)

"""Walks over records find the same ends and the same newest time as reading every field does."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.errors import KafkaError
from kbroker.protocol.compression import GZIP
from kbroker.protocol.records import build_batch, record
from kbroker.protocol.walking import check_lengths, walk_records
from tests.support.batches import NOW, three, view_of, with_records
from tests.support.long import more_examples

# one byte of time, two, three, five; before the base timestamp, and around the bounds between the widths
TIMES = [0, 1, 5, 63, 64, 65, 127, 128, 200, 8191, 8192, 100_000, 2**33, -1, -64, -65, -9000]
SIZES = [0, 1, 10, 50, 51, 52, 53, 54, 55, 200, 1000, 8170, 8190, 9000]


def body(times: list[int], sizes: list[int]) -> memoryview:
    """Records at these times after NOW (the first one's is the base timestamp), with values of these sizes."""
    records = [record(b"x" * size, timestamp=NOW + time) for time, size in zip(times, sizes, strict=True)]
    return memoryview(build_batch([record(timestamp=NOW), *records]))[61 + 7 :]


def runs(values: list[int]) -> st.SearchStrategy[list[int]]:
    """Values in runs, as they are in real batches."""
    return st.lists(st.tuples(st.sampled_from(values), st.integers(1, 30)), min_size=1, max_size=5).map(
        lambda chosen: [value for value, number in chosen for _ in range(number)]
    )


@pytest.mark.slow
@more_examples(9)
@given(
    runs(TIMES), runs(SIZES), st.sampled_from([-NOW - 1, -10_000, -1, 0, 5, 63, 64, 150, 8192, 99_999, None])
)
def test_the_newest_time_is_found_wherever_the_walk_begins(times, sizes, start):
    count = min(len(times), len(sizes))
    times, sizes = times[:count], sizes[:count]
    data = body(times, sizes)
    if start is None:  # a header that says the truth
        start = max(times) - 1

    assert (len(data), max(start, *times)) == walk_records(data, 0, count, start)


@pytest.mark.parametrize("spread_ms", [0, 5, 63, 64, 200, 20_000, 10_000_000])
@pytest.mark.parametrize("sizes", [[100], [1000], [100, 101, 140], [20, 9000]])
def test_many_records_with_rising_times_are_walked_to_the_end(spread_ms, sizes):
    count = 300_000 // max(sizes)
    times = [number * spread_ms // (count - 1) for number in range(count)]
    data = body(times, [sizes[number % len(sizes)] for number in range(count)])

    assert (len(data), spread_ms) == walk_records(data, 0, count, spread_ms - 1)
    assert (len(data), spread_ms) == walk_records(data, 0, count, -NOW)


@more_examples(5)
@given(st.data(), runs(TIMES), st.sampled_from([0, 50, 200]))
def test_records_that_are_cut_off_are_noticed(data, times, size):
    whole = body(times, [size] * len(times))
    cut = whole[: data.draw(st.integers(0, len(whole) - 1))]

    try:
        end, _ = walk_records(cut, 0, len(times), max(times) - 1)
    except (IndexError, KafkaError):
        return

    assert end > len(cut)


def test_a_time_that_reaches_into_the_next_record_is_refused():
    record_of_six = b"\x0c\x00" + b"\xff" * 5

    with pytest.raises(KafkaError, match="truncated within its timestamp"):
        walk_records(memoryview(record_of_six + b"\x0c" + bytes(6)), 0, 2, 0)


def test_a_batch_that_compaction_emptied_can_be_walked():
    check_lengths(view_of(build_batch([], codec=GZIP, last_offset_delta=3)), 1000)


@pytest.mark.parametrize(
    "records, reason",
    [
        (three()[61:70], "ends before"),
        (three()[61:-1], "1 bytes beyond"),
        (three()[61:] + b"xy", "2 unexpected bytes after"),
    ],
)
def test_stored_records_must_fill_their_batch(records, reason):
    with pytest.raises(KafkaError, match=reason):
        check_lengths(view_of(with_records(three(), records)), 1000)

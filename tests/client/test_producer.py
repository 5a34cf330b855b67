"""Where a key goes, and how a batch that is too large is cut."""

from __future__ import annotations

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.client.producer import body_of, halves, murmur2
from kbroker.protocol.records import Record, RecordBatch, decode_records


@pytest.mark.parametrize(
    ("key", "signed"),
    [
        (b"21", -973932308),
        (b"foobar", -790332482),
        (b"a-little-bit-long-string", -985981536),
        (b"a-little-bit-longer-string", -1486304829),
        (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971),
        (b"abc", 479470107),
    ],
)
def test_the_hash_is_javas(key, signed):
    assert signed & 0xFFFFFFFF == murmur2(key)


DATA = st.none() | st.binary(max_size=5)
RECORDS = st.tuples(st.just(-1), st.integers(0, 1 << 45), DATA, DATA, st.just((("h", b"1"),)))


@seed(1)
@given(st.lists(RECORDS, min_size=2, max_size=9))
def test_a_body_that_is_cut_in_two_holds_the_same_records(fields):
    records = [Record(*each) for each in fields]
    lines = list(range(1, len(records) + 1))

    parts = halves(body_of(records, lines))

    assert lines == [line for part in parts for line in part.lines]
    read = [list(decode_records(RecordBatch(memoryview(part.sealed())))) for part in parts]
    assert [record[1:] for record in records] == [record[1:] for some in read for record in some]
    assert all(
        max(record.timestamp for record in some) == part.times[1]
        for part, some in zip(parts, read, strict=True)
    )

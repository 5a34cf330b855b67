"""Where a key goes, and how bodies are split and joined."""

from __future__ import annotations

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kbroker.client.producing.bodies import RECORDS_MAX, body_of, halves, join_first
from kbroker.client.producing.partitioners import CRC32, MURMUR2, Evidence, evidence_in, murmur2, partition_of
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


KEYS = [b"key-%d" % number for number in range(400)]


def hashed(partitioner, partitions):
    return [(key, partition_of(key, partitions, partitioner)) for key in KEYS]


@pytest.mark.parametrize("partitions", [2, 3, 6, 100])
@pytest.mark.parametrize("stored", [CRC32, MURMUR2])
def test_keys_follow_the_hash_that_placed_them(partitions, stored):
    unjudged = [(None, 1), (b"", 1), (b"x" * 2000, 1)]

    found = evidence_in(hashed(stored, partitions) * 2 + unjudged, partitions)

    assert (stored, False, 400) == (found.partitioner, found.is_doubtful, found.keys)


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (3, 4), (3, 6), (5, 12)])
def test_keys_that_fit_crc32_by_chance_after_partitions_were_added_do_not_decide(before, after):
    found = evidence_in(hashed(MURMUR2, before), after)

    assert (MURMUR2, True, True) == (found.partitioner, found.is_doubtful, found.only_crc32 >= 16)


@pytest.mark.parametrize(
    ("evidence", "partitioner", "is_doubtful"),
    [
        (Evidence(), MURMUR2, False),
        (Evidence(40, only_crc32=15), MURMUR2, True),
        (Evidence(40, only_crc32=16), CRC32, False),
        (Evidence(40, only_crc32=20, only_murmur2=2), CRC32, False),
        (Evidence(40, only_crc32=20, only_murmur2=3), MURMUR2, True),
        (Evidence(is_late=True), MURMUR2, True),
        (Evidence(40, only_murmur2=20, is_late=True), MURMUR2, False),
    ],
)
def test_only_strong_evidence_leads_to_crc32(evidence, partitioner, is_doubtful):
    assert (partitioner, is_doubtful) == (evidence.partitioner, evidence.is_doubtful)
    assert is_doubtful == evidence.may_miss_keys


@pytest.mark.parametrize(("unfit", "may_miss_keys"), [(4, False), (5, True)])
def test_a_few_keys_that_fit_no_hash_are_tolerated(unfit, may_miss_keys):
    assert may_miss_keys == Evidence(40, only_murmur2=30, unfit=unfit).may_miss_keys


@pytest.mark.parametrize("stored", [CRC32, MURMUR2])
@pytest.mark.parametrize(("before", "after"), [(1, 2), (3, 6), (99, 100), (500, 1000)])
def test_no_hash_is_trusted_after_partitions_were_added(stored, before, after):
    assert evidence_in(hashed(stored, before), after).fits_no_hash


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


@seed(1)
@given(st.lists(st.lists(RECORDS, min_size=1, max_size=3), min_size=1, max_size=3))
def test_joined_bodies_equal_the_body_of_all_their_records(groups):
    records, bodies = [], []
    for group in groups:
        lines = list(range(len(records), len(records) + len(group)))
        records += [Record(*each) for each in group]
        bodies.append(body_of(records[lines[0] :], lines))

    assert (body_of(records, list(range(len(records)))), len(bodies)) == join_first(bodies, 1 << 20)


def test_a_body_joins_only_if_it_fits_with_its_longer_deltas():
    records = [Record(-1, 1000 * (line // 100), None, bytes(line % 80)) for line in range(8400)]
    bodies = [body_of(records[:100], range(100)), body_of(records[100:], range(100, 8400))]
    complete = body_of(records, list(range(8400)))

    assert (complete, 2) == join_first(bodies, len(complete.encoded))
    assert (bodies[0], 1) == join_first(bodies, len(complete.encoded) - 1)
    assert (bodies[0], 1) == join_first(bodies, 0)


def test_joining_ends_at_the_most_records_of_a_batch():
    body = body_of([Record(-1, 0, None, None)] * 1000, range(1000))

    assert RECORDS_MAX == join_first([body] * 60, 1 << 20)[0].records

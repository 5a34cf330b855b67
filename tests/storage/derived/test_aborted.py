"""The index of aborted transactions and its file."""

from __future__ import annotations

import struct

import pytest

from kbroker.storage.derived.aborted import ENTRY_SIZE, AbortedIndex, AbortedTxn

ENTRIES = [AbortedTxn(1, 0, 3, 1), AbortedTxn(2, 1, 5, 4), AbortedTxn(1, 4, 8, 9), AbortedTxn(3, 10, 12, 13)]


def index_of(*entries: AbortedTxn) -> AbortedIndex:
    index = AbortedIndex()
    for entry in entries:
        index.add(entry)
    return index


def test_a_txnindex_entry_has_kafkas_format():
    """Version, producer, first offset, marker, last stable offset."""
    assert struct.pack(">hqqqq", 0, 7, 1, 5, 4) == index_of(AbortedTxn(7, 1, 5, 4)).encode()


@pytest.mark.parametrize("count", range(len(ENTRIES) + 1))
def test_a_written_txnindex_is_read_back(count):
    index = index_of(*ENTRIES[:count])

    assert index == AbortedIndex.decode(index.encode())
    assert ENTRIES[:count] == list(AbortedIndex.decode(index.encode()))


@pytest.mark.parametrize(
    "entry",
    [
        AbortedTxn(-1, 13, 14, 15),
        AbortedTxn(1, -1, 14, 15),
        AbortedTxn(1, 14, 14, 15),
        AbortedTxn(1, 11, 12, 13),
    ],
    ids=["producer", "first offset", "marker before its records", "marker before the last one"],
)
def test_an_impossible_txnindex_entry_is_damage(entry):
    with pytest.raises(ValueError, match="cannot be"):
        AbortedIndex.decode(index_of(*ENTRIES, entry).encode())


def test_a_torn_file_and_one_of_another_version_are_damage():
    raw = index_of(*ENTRIES).encode()

    for damaged in (raw[:-1], raw[: ENTRY_SIZE + 1], raw[:-ENTRY_SIZE] + b"\0\1" + raw[2 - ENTRY_SIZE :]):
        with pytest.raises(ValueError, match=r"an entry"):
            AbortedIndex.decode(damaged)


@pytest.mark.parametrize(
    ("start", "end", "found"),
    [
        (0, 1, [0]),
        (0, 2, [0, 1]),
        (3, 4, [0, 1]),
        (4, 5, [1, 2]),
        (6, 9, [2]),
        (9, 10, []),
        (0, 99, [0, 1, 2, 3]),
    ],
)
def test_an_offset_range_finds_the_aborted_transactions_that_overlap_it(start, end, found):
    assert [ENTRIES[at] for at in found] == index_of(*ENTRIES).within(start, end)


@pytest.mark.parametrize(
    "parts", [([0, 1], [2, 3]), ([0, 2], [1, 3]), ([2, 3], [0, 1, 2]), ([], [0, 1, 2, 3])]
)
def test_indexes_are_merged_in_the_order_of_the_markers(parts):
    first, second = (index_of(*(ENTRIES[at] for at in part)) for part in parts)

    first.merge(second)

    assert ENTRIES == list(first)

"""The index of aborted transactions and its file."""

from __future__ import annotations

import random
import struct
from array import array

import pytest

from kbroker.storage.derived.aborted import ENTRY_SIZE, AbortedBatches, AbortedIndex, AbortedTxn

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
    with pytest.raises(ValueError, match="invalid transaction offsets"):
        AbortedIndex.decode(index_of(*ENTRIES, entry).encode())


def test_a_torn_file_and_one_of_another_version_are_damage():
    raw = index_of(*ENTRIES).encode()

    for damaged in (raw[:-1], raw[: ENTRY_SIZE + 1], raw[:-ENTRY_SIZE] + b"\0\1" + raw[2 - ENTRY_SIZE :]):
        with pytest.raises(ValueError, match=r"the entry size|an entry has a version"):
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


class CountedReads(array):
    """A column of the index that counts the entries that are read singly."""

    reads = 0

    def __getitem__(self, at):
        self.reads += isinstance(at, int)
        return super().__getitem__(at)


def behind_a_long_transaction(count: int) -> AbortedIndex:
    """Producer 0 begins at offset 0, and aborts after `count` transactions of producer 1 with a record each."""
    short = (AbortedTxn(1, 2 * number + 1, 2 * number + 2, 0) for number in range(count))
    return index_of(*short, AbortedTxn(0, 0, 2 * count + 1, 2 * count + 2))


def test_a_reader_passes_aborts_behind_a_long_transaction_in_linear_time():
    count = 20_000
    index = behind_a_long_transaction(count)
    index._firsts = firsts = CountedReads("q", index._firsts)

    for fetch in range(1, 2 * count, 1000):
        batches = AbortedBatches(index.within)
        assert all(batches.has(1, offset, offset) for offset in range(fetch, fetch + 1000, 2))

    assert firsts.reads < 10 * count


@pytest.mark.parametrize("seed", range(3))
def test_aborted_transactions_are_found_as_by_a_look_at_each_also_after_removals(seed):
    chance, firsts, entries, batches = random.Random(seed), {}, [], []
    for offset in range(6000):
        producer = 0 if offset % 1900 == 0 else chance.randrange(1, 5)
        if producer in firsts and (not producer or chance.random() < 0.8):
            first = firsts.pop(producer)
            if not producer or chance.random() < 0.8:
                entries.append(AbortedTxn(producer, first, offset, min(firsts.values(), default=offset + 1)))
        else:
            firsts.setdefault(producer, offset)
            batches.append((producer, offset))
    index = index_of(*entries)

    for remove in (int, lambda: index.delete_before(100), lambda: index.remove(range(900))):
        remove()
        entries, reader = list(index), AbortedBatches(index.within)
        for producer, offset in batches[::40]:
            around = [each for each in entries if each.first <= offset <= each.marker]
            assert around == index.within(offset, offset + 1)
            assert any(each.producer_id == producer for each in around) == reader.has(
                producer, offset, offset
            )

"""The loop that reads whole batches, and the rule for a batch's offsets and leader epoch."""

from __future__ import annotations

import pytest

from kbroker.storage.segments import scan
from tests.support.storage import batch

BATCHES = [bytes(batch(b"x" * size).view) for size in (1, 700, 20, 20, 300)]
DATA = b"".join(BATCHES)
POSITIONS = [sum(map(len, BATCHES[:number])) for number in range(len(BATCHES))]


def reader(data, sizes=None):
    def read(at, size):
        if sizes is not None:
            sizes.append(size)
        return memoryview(data)[at : at + size]

    return read


@pytest.mark.parametrize("chunk", [scan.HEADER_SIZE, 100, 256, 4096])
def test_batches_come_whole_wherever_the_reads_end(chunk):
    sizes = []

    checked = list(scan.check_by(reader(DATA, sizes), 0, len(DATA), chunk, len(DATA)))

    assert POSITIONS == [each[0] for each in checked]
    assert max(sizes) <= chunk
    assert BATCHES == [bytes(each.view) for each in scan.batches(reader(DATA), len(DATA), chunk)]


def test_a_check_that_has_read_enough_ends_with_the_batches_whose_headers_it_has():
    assert POSITIONS[:2] == [each[0] for each in scan.check_by(reader(DATA), 0, len(DATA), 200, 1)]


@pytest.mark.parametrize("missing", [1, len(BATCHES[-1]) - 5, len(BATCHES[-1])])
def test_a_file_that_has_become_shorter_is_damaged_at_the_batch_that_lacks_bytes(missing):
    read = reader(DATA[:-missing])

    for batches in (scan.check_by(read, 0, len(DATA), 256, len(DATA)), scan.batches(read, len(DATA), 256)):
        with pytest.raises(scan.Damaged) as raised:
            list(batches)
        assert (POSITIONS[-1], "the file is shorter than expected") == raised.value.args

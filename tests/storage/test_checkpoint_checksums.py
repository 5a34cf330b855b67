"""The checksum of an offset checkpoint."""

from contextlib import suppress

from kbroker.model import TopicPartition
from kbroker.storage.files.text_files import encode_offsets, read_checked_offsets, replace_file
from tests.support.memory_disk import MemoryDisk

OFFSETS = {TopicPartition("orders", 0): 1000, TopicPartition("orders", 11): 7}
CONTENT = encode_offsets(OFFSETS, checksum=True)


def read(content):
    disk = MemoryDisk()
    replace_file(disk, "/checkpoint", content, fsync=False)
    return read_checked_offsets(disk, "/checkpoint")


def test_no_flipped_bit_and_no_shortening_changes_an_offset():
    number = int.from_bytes(CONTENT)
    flipped = [(number ^ 1 << bit).to_bytes(len(CONTENT)) for bit in range(8 * len(CONTENT))]

    assert (OFFSETS, True) == read(CONTENT)
    for content in flipped + [CONTENT[:size] for size in range(1, len(CONTENT))]:
        with suppress(ValueError):
            assert OFFSETS == {tp: offset for tp, offset in read(content)[0].items() if offset}


def test_a_file_that_an_earlier_release_has_written_back_counts_as_one_without_a_checksum():
    written_back = CONTENT.replace(b" 00\n", b" 0\n").replace(b"11 7", b"11 9")

    assert (OFFSETS | {TopicPartition("orders", 11): 9}, False) == read(written_back)

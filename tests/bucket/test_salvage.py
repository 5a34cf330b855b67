"""A damaged object gives the batches that are certain, and the offsets of all others."""

from msgspec.structs import replace

from kbroker.bucket.restore import reads
from kbroker.bucket.restore.salvage import salvage
from kbroker.protocol.records import decode_records, split_batches
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import HandMade, batch_at

BATCHES = [batch_at(offset, 2) for offset in range(10, 20, 2)]


def salvaged(backup, entry):
    """Return the offsets of the records, which must be those that their values name, and the lost offsets."""
    [read] = reads.plan(backup.bucket, [(entry, 0)]).reads
    _, [view], faults = salvage(backup.bucket, read)
    records = [record for batch in split_batches(view) for record in decode_records(batch)]
    assert [each.offset for each in records] == [int(each.value) for each in records]
    return [each.offset for each in records], [at for each in faults for at in range(*each.loss[2:])]


def test_no_flipped_bit_moves_a_record_and_each_offset_is_either_kept_or_named():
    backup, whole = HandMade(bucket=MemoryBucket()), b"".join(BATCHES)
    entry = backup.entry(whole, start=10)
    for at in range(len(whole)):
        for bit in (0, 1, 7):
            backup.bucket.put(
                entry.extents[0].name, whole[:at] + bytes([whole[at] ^ 1 << bit]) + whole[at + 1 :]
            )

            kept, lost = salvaged(backup, entry)

            assert [*range(10, 20)] == sorted(kept + lost)
            assert 2 == len(lost) or 8 <= at % len(BATCHES[0]) < 12, (
                "only a wrong length costs further batches"
            )


def test_a_shortened_object_gives_its_whole_batches():
    backup = HandMade(bucket=MemoryBucket())
    entry = backup.entry(b"".join(BATCHES), start=10)
    backup.bucket.put(entry.extents[0].name, b"".join(BATCHES[:3])[:-1])

    assert ([10, 11, 12, 13], [*range(14, 20)]) == salvaged(backup, entry)


def test_a_damaged_extent_with_gaps_gives_nothing_since_no_offset_in_it_is_certain():
    backup = HandMade(bucket=MemoryBucket())
    entry = backup.entry(BATCHES[0] + BATCHES[2], start=10)
    backup.flip(entry.extents[0].name)

    assert ([], [*range(11, 16)]) == salvaged(backup, replace(entry, start=11))


def test_the_other_partitions_of_a_damaged_pack_are_whole():
    backup = HandMade(bucket=MemoryBucket())
    extents = backup.stored(*BATCHES[:3])
    entries = [
        replace(backup.entry(partition=at, end=each.end), extents=(each,)) for at, each in enumerate(extents)
    ]
    backup.flip(extents[0].name, at=len(BATCHES[0]) + 70)

    fetched = salvage(backup.bucket, *reads.plan(backup.bucket, [(entry, 0) for entry in entries]).reads)

    assert [BATCHES[0], b"", BATCHES[2]] == fetched.views
    assert [(1, 12, 14)] == [each.loss[1:] for each in fetched.faults]

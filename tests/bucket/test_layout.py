"""The names and formats of a bucket's objects: they never change, and damage is always noticed."""

from uuid import UUID

import pytest

from kbroker.bucket import layout
from kbroker.bucket.layout import Extent, PartitionEntry, Point, Summary
from kbroker.bucket.store import ObjectDamaged

EXTENTS = (
    Extent("data/000000000006-00000000000000aa.chunk", 0, 900, 0xFFFFFFFF, 0, 10, False),
    Extent("data/000000000007-00000000000000bb.pack", 50, 70, 1, 10, 11, True),
)
INDEX, INDEX_BYTES = layout.encode_index(layout.data_name(7, 0xCC, "index"), EXTENTS[:1])
ROW = PartitionEntry(UUID(int=1), 2, 3, 11, 4, (INDEX,), EXTENTS[1:], leader_epoch=5)
POINT = Point(
    Summary(7, b"token", "cluster", 1_700_000_000_000, "", 1, 3, 0, 970, 3, "0.8.0"), b"state", [ROW]
)
NAME = "points/000000000007.point"
# As 0.8.0 writes them.
RELEASED_POINT = bytes.fromhex(
    "4b4250540001000000283908fd219b07c405746f6b656ea7636c7573746572cf0000018bcfe56800a0010300cd03ca03a530"
    "2e382e3000000058675cbe5c78019b7484b5b824b12475e2ac23020ca8809189999b65e2b49b1a29892589fa060860ae8b60"
    "8358c9c97a997929a91556e736ecd5d9c1c07596b965e2f49bea84b42525e9152426671bb93172711f5e70881500943d24a7"
)
RELEASED_INDEX = bytes.fromhex(
    "4b42495800010000002ccc8ef34a78019b38fda6464a6249a2be010298e922d8205662a25e7246695e36c359e69673ff8180"
    "81eb1000d8de12f9"
)


def test_the_objects_of_the_first_release_are_read():
    point = layout.decode_point(NAME, RELEASED_POINT)

    assert (POINT.summary, b"state") == (point.summary, point.state)
    assert list(EXTENTS) == list(layout.extents_of(point.entries[0], lambda name: RELEASED_INDEX))


def test_a_point_is_read_back_and_its_summary_from_its_first_bytes():
    data = layout.encode_point(Point(POINT.summary, POINT.state, [ROW] * 1000))

    assert [ROW] * 1000 == layout.decode_point(NAME, data).entries
    assert POINT.summary == layout.decode_summary(NAME, data[:100])


def test_every_flipped_bit_and_every_other_length_of_a_point_is_damage():
    data = RELEASED_POINT
    flipped = (
        data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]
        for at in range(len(data))
        for bit in range(8)
    )

    for damaged in (*flipped, *(data[:size] for size in range(len(data))), data + b"\0"):
        with pytest.raises(ObjectDamaged, match=NAME):
            layout.decode_point(NAME, damaged)


def test_a_point_under_another_number_is_refused():
    with pytest.raises(ObjectDamaged, match="contains restore point 7"):
        layout.decode_summary(layout.point_name(8), RELEASED_POINT)


def test_a_point_that_names_an_object_outside_its_prefix_is_refused():
    entry = PartitionEntry(UUID(int=1), 0, extents=(Extent("../../etc/passwd", 0, 1, 0, 0, 1, True),))

    with pytest.raises(ObjectDamaged):
        layout.decode_point(NAME, layout.encode_point(Point(POINT.summary, b"", [entry])))


def test_extents_below_the_start_of_an_entry_are_left_out():
    entry = PartitionEntry(UUID(int=1), 0, 10, 11, 4, (INDEX,), EXTENTS[1:])

    assert [EXTENTS[1]] == list(layout.extents_of(entry, lambda name: INDEX_BYTES))


@pytest.mark.parametrize(
    "name", ["points/7.point", f"{NAME}\n", f"other/{NAME}", f"{EXTENTS[0].name}.tmp", f"a/{EXTENTS[0].name}"]
)
def test_other_names_have_no_number(name):
    assert (None, None) == (layout.point_number(name), layout.data_number(name))

"""The rules for a batch's offsets, side by side."""

import struct

import pytest

from kbroker.storage.segments import offset_rules as rules
from kbroker.storage.segments.index import OffsetIndex
from kbroker.storage.segments.scan import Damaged

END = 30


def passes(check, *arguments, **known):
    try:
        check(*arguments, **known)
    except Damaged:
        return False
    return True


# A batch of three offsets follows one that ends at offset 9. The index says that it ends at offset 12.
@pytest.mark.parametrize(
    "gaps, base, next_base, scanned, blames_previous, sent, resumed",
    [
        (False, 10, 13, True, False, True, True),  # intact
        (False, 10, 20, True, False, True, True),  # the next batch is too high
        (False, 10, 5, True, False, True, True),  # the next batch is too low
        (False, 10, None, True, False, True, True),  # the next header is invalid
        (False, 11, 13, False, False, False, False),  # too high
        (False, 9, 13, False, False, False, False),  # too low
        (False, 11, None, False, False, False, False),
        (False, 11, 14, False, False, True, False),  # the previous batch is too low
        (False, 9, 12, False, False, True, False),  # the previous batch is too high
        (True, 10, 13, True, False, True, True),  # intact
        (True, 15, 20, True, False, True, False),  # between two gaps
        (True, 11, 13, True, False, False, False),  # overlaps the next batch, which a scan has yet to see
        (True, 9, 13, False, True, False, False),  # overlaps the previous batch
        (True, 27, None, True, False, True, False),  # ends with the segment
        (True, 28, None, False, False, False, False),  # ends beyond the segment
    ],
)
def test_each_reader_judges_a_base_offset_by_the_neighbors_that_it_knows(
    gaps, base, next_base, scanned, blames_previous, sent, resumed
):
    last, known = base + 2, {"expected": 10, "end": END}

    assert (scanned, blames_previous, sent, resumed) == (
        passes(rules.check_place, 0, base, last, 0, gaps=gaps, **known),
        rules.blames_previous(base, 10, gaps=gaps),
        rules.fits_neighbors(base, last, next_base=next_base, gaps=gaps, **known),
        passes(rules.check_resumed_place, 0, base, last, indexed_last=12, **known),
    )


@pytest.mark.parametrize("expected, end, is_intact", [(4, 13, True), (11, 13, False), (4, 12, False)])
def test_the_batch_after_a_damaged_range_lies_between_that_ranges_start_and_the_end(expected, end, is_intact):
    assert is_intact == passes(
        rules.check_resumed_place, 0, 10, 12, expected=expected, indexed_last=12, end=end
    )


@pytest.mark.parametrize(
    "position, offset, end, resumption",
    [
        (0, 100, 130, (500, 112)),
        (499, 111, 130, (500, 112)),
        (500, 112, 130, (900, 120)),
        (500, 112, 118, (900, 118)),
        (900, 120, 130, (None, 130)),
    ],
)
def test_reading_resumes_at_the_next_index_entry_or_at_the_end(position, offset, end, resumption):
    index = OffsetIndex.parse(struct.pack(">4i", 12, 500, 20, 900))

    assert resumption == rules.resume_after_position(index, position, base=100, end=end)
    assert resumption == rules.resume_after_offset(index, offset, base=100, end=end)


@pytest.mark.parametrize(
    "known",
    [
        {},
        {"expected": 10, "gaps": False, "end": 13},
        {"expected": 7, "gaps": True},
        {"epoch_before": 3, "epoch_noted": 3},
        {"epoch_before": 2},
    ],
)
def test_a_batch_that_fits_what_is_known_of_its_place_passes(known):
    assert None is rules.check_place(500, 10, 12, 3, **known)


@pytest.mark.parametrize(
    "known, why",
    [
        ({"expected": 11}, "a batch has offset 10 where 11 was expected"),
        ({"expected": 9, "gaps": False}, "a batch has offset 10 where 9 was expected"),
        ({"end": 12}, "a batch has offsets 10 to 12, but must end below 12"),
        ({"epoch_before": 4}, "epoch 3 is out of order after epoch 4"),
        ({"epoch_noted": 0}, "offset 10 has leader epoch 3, but leader-epoch-checkpoint says 0"),
    ],
)
def test_a_batch_that_does_not_fit_its_place_is_damage_at_its_position(known, why):
    with pytest.raises(Damaged) as raised:
        rules.check_place(500, 10, 12, 3, **known)

    assert (500, why) == (raised.value.position, raised.value.why)

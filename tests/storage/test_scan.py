"""The rule for a batch's offsets and leader epoch."""

from __future__ import annotations

import pytest

from kbroker.storage import scan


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
    assert None is scan.check_place(500, 10, 12, 3, **known)


@pytest.mark.parametrize(
    "known, why",
    [
        ({"expected": 11}, "a batch has offset 10 where 11 is next"),
        ({"expected": 9, "gaps": False}, "a batch has offset 10 where 9 is next"),
        ({"end": 12}, "a batch has offsets 10 to 12, and must end below 12"),
        ({"epoch_before": 4}, "epoch 3 after epoch 4"),
        ({"epoch_noted": 0}, "offset 10 has leader epoch 3, and leader-epoch-checkpoint says 0"),
    ],
)
def test_a_batch_that_does_not_fit_its_place_is_damage_at_its_position(known, why):
    with pytest.raises(scan.Damaged) as raised:
        scan.check_place(500, 10, 12, 3, **known)

    assert (500, why) == (raised.value.position, raised.value.why)

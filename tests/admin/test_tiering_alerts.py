"""The alerts of tiered storage, and those of its disks, over hours. In promtool, `0+60x9` rises by 60 each minute."""

import pytest

from tests.support.prometheus import RULES, assert_firing, broker_series

pytestmark = pytest.mark.slow

STALLED = (
    "Segments of events cannot be offloaded from kbroker-0, which will reject writes once its disk is full."
)


def waits(id, seconds):
    [name] = broker_series(id, kbroker_tiered_unsealed_seconds="")
    return {name.replace("{", '{topic="events", '): seconds}


def test_a_stall_is_measured_in_the_brokers_backup_intervals(tmp_path):
    series = waits(0, "0+60x12 0") | broker_series(0, kbroker_backup_interval_seconds="60x20")
    series |= waits(1, "0+60x20") | broker_series(1, kbroker_backup_interval_seconds="3600x20")

    assert_firing(RULES, series, "KbrokerTieringStalled", {8: [], 9: [STALLED], 13: []}, tmp_path)


def test_a_broker_without_a_bucket_stalls_too(tmp_path):
    series = waits(0, "0+60x9") | waits(1, "0x9")

    assert_firing(RULES, series, "KbrokerTieringStalled", {9: [STALLED]}, tmp_path)


def test_lasting_read_errors_fire_and_a_single_one_does_not(tmp_path):
    series = broker_series(0, kbroker_tiered_read_errors_total="0+60x20")
    series |= broker_series(1, kbroker_tiered_read_errors_total="0 1x19")
    failing = "kbroker-0 cannot read tiered records, so consumers of those records are blocked."

    assert_firing(RULES, series, "KbrokerTieredReadsFail", {4: [], 11: [failing]}, tmp_path)


def test_lost_objects_fire_until_a_sweep_finds_them(tmp_path):
    series = broker_series(0, kbroker_tiered_lost_objects="0 2x4 0")
    lost = (
        "The bucket is missing 2 of the objects that contain tiered records. "
        "There may be no other copy of these records."
    )

    assert_firing(RULES, series, "KbrokerTieredObjectsLost", {0: [], 2: [lost], 6: []}, tmp_path)


@pytest.mark.parametrize(
    ("alert", "evictable", "firing"),
    [
        ("KbrokerDiskAlmostFull", "0+10x80 " + "820 780 " * 30, []),
        ("KbrokerDiskFillingUp", "0+10x80 " + "820 780 " * 30, []),
        ("KbrokerDiskFillingUp", "0x140", ["kbroker-0"]),
        ("KbrokerDiskFillingUp", "_x140", ["kbroker-0"]),
    ],
    ids=["at rest", "tiered", "stalled", "not tiered"],
)
def test_a_disk_that_fills_up_to_80_percent_is_quiet_if_its_segments_are_tiered(
    alert, evictable, firing, tmp_path
):
    rules = [rule | {"annotations": {"description": "{{ $labels.instance }}"}} for rule in RULES]
    series = broker_series(
        0,
        kbroker_log_dir_capacity_bytes="1000x140",
        kbroker_log_dir_free_bytes="1000-10x80 " + "180 220 " * 30,
        kbroker_tiered_evictable_bytes=evictable,
    )

    assert_firing(rules, series, alert, {30: firing, 80: firing, 139: []}, tmp_path)

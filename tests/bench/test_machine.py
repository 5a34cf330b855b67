"""The memory and the disk that the bench prepares for a round."""

import mmap
import sys

import pytest

from bench import machine


@pytest.mark.skipif(sys.platform != "linux", reason="the bench reads /proc")
@pytest.mark.parametrize(
    "zones, pages",
    [
        ("cpu: 0\n  high:     90\n  high_max: 400\ncpu: 0\n  high:     700\n  high_max: 3000\n", 3000),
        ("cpu: 0\n  high:  378\n", 0),  # before Linux 6.7 the lists stay short
    ],
)
def test_a_cpu_keeps_as_many_free_pages_as_the_largest_zone_allows(tmp_path, zones, pages):
    (tmp_path / "zoneinfo").write_text(zones)

    assert pages * mmap.PAGESIZE == machine.cpu_free_list_bytes(tmp_path / "zoneinfo")


@pytest.mark.parametrize("stalls, recovered", [(0, True), (3, True), (machine.CALM_ATTEMPTS, False)])
def test_the_bench_waits_for_a_probe_without_a_disk_stall(stalls, recovered, tmp_path, monkeypatch):
    probes = [[0.001, 0.2, 0.001]] * stalls + [[0.001]] * recovered
    monkeypatch.setattr(machine, "synced_delays", lambda *_, **__: probes.pop(0))

    assert (recovered, []) == (machine.until_syncs_are_fast(tmp_path), probes)

"""A renewal of constraints.txt keeps what lets `make run` go without a compiler on a Mac."""

from packaging.requirements import Requirement

from tools.dist import CONSTRAINTS


def test_intel_macs_get_the_last_cryptography_that_has_wheels_for_them():
    pins = [
        Requirement(line) for line in CONSTRAINTS.read_text().splitlines() if line.startswith("cryptography")
    ]
    intel_mac = {"sys_platform": "darwin", "platform_machine": "x86_64"}

    assert ["==48.0.1"] == [
        str(pin.specifier) for pin in pins if not pin.marker or pin.marker.evaluate(intel_mac)
    ]

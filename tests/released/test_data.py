"""The second promise: a data directory that a released version wrote opens, whole, in every later one."""

from __future__ import annotations

import pytest

from tests.released import archives, written
from tests.released.checks import (
    assert_holds,
    repeat_last_batches,
    write_more,
)
from tests.released.served import Served

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", archives.names())
def test_data_of_a_release_are_read_whole_and_written_on(name, tmp_path):
    data, expected = archives.unpack(name, tmp_path)

    with Served(data) as broker, broker.wire() as wire:
        assert_holds(expected, wire)
        repeat_last_batches(expected, wire)
        expected = write_more(expected, wire)

    with Served(data) as broker, broker.wire() as wire:
        assert_holds(expected, wire)
        repeat_last_batches(expected, wire)


def test_data_are_kept_for_later_versions(tmp_path):
    """As a release with new formats does it: `against.py --data`."""
    written.write(tmp_path / "data", end="killed")
    archives.keep(tmp_path / "data", tmp_path / "kept.tar.xz")

    data, expected = archives.unpack(str(tmp_path / "kept"), tmp_path / "later")
    assert {"plain", "__consumer_offsets"} <= set(expected["topics"])
    with Served(data) as broker, broker.wire() as wire:
        assert_holds(expected, wire)

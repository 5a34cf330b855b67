"""A log directory in which Apache Kafka kept transactions: its readers of committed records go on as they were."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from kbroker.testing import Broker
from tests.support import raw_groups
from tests.support.kafka_transactions import ARCHIVE, HELD, MIXED, PARTITIONS, aborted_entries, look
from tests.support.raw_client import RawClient, address_of

pytestmark = pytest.mark.slow


@pytest.fixture(params=["stopped", "killed"])
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    return tmp_path / str(request.param)


def next_records(seen, offset):
    """The first records that Kafka showed from an offset on. It sent emptied batches before them; we skip those."""
    return next((shown for *_, shown in seen[offset:] if shown), [])


def check(before, now) -> None:
    """What Kafka's readers saw is seen; what it had left open has ended."""
    assert set(before) == set(now)
    for where, kafkas in before.items():
        ours = now[where]
        stable = kafkas["latest"][1]
        assert ours["latest"][0] == ours["latest"][1] >= kafkas["latest"][0]
        for offset in range(stable):
            _, _, _, one = ours["seen"]["1"][offset]
            assert one in (kafkas["seen"]["1"][offset][3], next_records(kafkas["seen"]["1"], offset)), (
                where,
                offset,
            )
            _, _, _, many = ours["seen"][str(1 << 20)][offset]
            expected = [each for each in next_records(kafkas["seen"][str(1 << 20)], offset) if each in many]
            assert expected == [each for each in many if each < stable], (where, offset)


def test_committed_records_are_those_that_kafka_showed(directory: Path) -> None:
    before = json.loads((directory.parent / "answers.json").read_text())

    for _ in range(2):
        with Broker({"node.id": "1"}, data_dir=directory) as broker:
            check(before, look(broker.bootstrap_servers))


def test_a_commit_that_kafka_had_promised_is_kept_and_what_was_open_is_aborted(directory: Path) -> None:
    with Broker({"node.id": "1"}, data_dir=directory) as broker:
        now = look(broker.bootstrap_servers)
        with RawClient(address_of(broker.bootstrap_servers)) as raw:
            offsets = {}
            for group in ("committed", "held", "left open"):
                raw_groups.find(raw, group)
                offsets[group] = raw_groups.committed(raw, group)

    assert [0] == now[f"{HELD}-0"]["seen"]["1"][0][3]
    assert {"committed": {(MIXED, 0): 2}, "held": {(MIXED, 0): 3}, "left open": {}} == offsets


def test_the_indexes_of_aborted_transactions_stay_kafkas(directory: Path) -> None:
    before = aborted_entries(directory)

    with Broker({"node.id": "1"}, data_dir=directory):
        pass

    after = aborted_entries(directory)
    for partition in range(PARTITIONS[MIXED]):
        was = before[f"{MIXED}-{partition}"]
        assert was == after[f"{MIXED}-{partition}"][: len(was)]

"""Directories that are not taken over: those with records in Kafka's tiered storage, and kbroker's own."""

from __future__ import annotations

import shutil
import tarfile

import pytest

from kbroker.model import uuid_of
from kbroker.storage.identity import MARKER_FILE
from kbroker.testing import StartError
from tests.node.takeover.kafka_files import ARCHIVE, FIRST, IDEMPOTENT, batch, text
from tests.support.inside import Broker

METADATA = "__cluster_metadata-0"
OVERRIDE = {"kbroker.adopt.without.remote.records": "true"}
ENABLED = {"remote.log.storage.system.enable": "true"}


@pytest.fixture
def directory(tmp_path):
    """Kafka's directory without a metadata log. The first segment of `plain-0`, with offsets 0-1120, is gone."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    data = tmp_path / "stopped"
    for path in data.glob(f"plain-0/{0:020}.*"):
        path.unlink()
    shutil.rmtree(data / METADATA, ignore_errors=True)
    return data


def created(directory, topic):
    topic_id = uuid_of((directory / f"{topic}-0/partition.metadata").read_text().split()[-1])
    return b"\x01\x02\x00" + text(topic) + topic_id.bytes + b"\x00"


def tiered(topic, value="true"):
    return b"\x01\x04\x00\x02" + text(topic) + text("remote.storage.enable") + text(value) + b"\x00"


def write_metadata(directory, *values):
    topics = [created(directory, each) for each in ("plain", IDEMPOTENT, "__consumer_offsets")]
    (directory / METADATA).mkdir(exist_ok=True)
    (directory / METADATA / FIRST).write_bytes(
        b"".join(batch(*each) for each in enumerate([*topics, *values]))
    )


def first_offset(directory, options=None):
    with Broker({"node.id": "1", **(options or {})}, data_dir=directory) as broker:
        return broker.call(lambda node: node.partitions.get("plain", 0).log.start)


def test_records_in_kafka_s_tiered_storage_are_left_behind_only_on_request(directory):
    write_metadata(directory, tiered(IDEMPOTENT), tiered("plain"))

    for _ in range(2):
        with pytest.raises(
            StartError, match=r"offsets 0-1120 of plain-0 are only in .* storage\. kbroker"
        ) as raised:
            first_offset(directory)

    assert not (directory / "cluster").exists(), "Kafka does not start beside this folder"
    assert str(raised.value).endswith("kbroker.adopt.without.remote.records=true")
    assert [1121, 1121] == [first_offset(directory, OVERRIDE), first_offset(directory)]


@pytest.mark.parametrize("case", ["another topic", "switched off", "created again", "expired"])
def test_a_log_that_has_no_records_in_tiered_storage_is_taken_over(directory, case):
    later = {"switched off": [tiered("plain", "false")], "created again": [created(directory, "plain")]}
    write_metadata(
        directory, tiered(IDEMPOTENT if case == "another topic" else "plain"), *later.get(case, ())
    )
    if case == "expired":
        (directory / "log-start-offset-checkpoint").write_text("0\n1\nplain 0 1121\n")

    assert 1121 == first_offset(directory, ENABLED)


@pytest.mark.parametrize("evidence", ["option", "topic"])
def test_without_kafka_s_metadata_log_any_topic_may_be_tiered(directory, evidence):
    if evidence == "topic":
        for path in directory.glob("__consumer_offsets-*"):
            path.rename(directory / path.name.replace("consumer_offsets", "remote_log_metadata"))

    with pytest.raises(StartError, match="offsets 0-1120 of plain-0 may be only in"):
        first_offset(directory, ENABLED if evidence == "option" else {})


@pytest.mark.parametrize("options", [{}, dict.fromkeys(ENABLED, "false")], ids=["unset", "false"])
def test_without_a_sign_of_tiered_storage_missing_segments_have_expired(directory, options):
    assert 1121 == first_offset(directory, options)


@pytest.mark.slow
def test_a_directory_is_taken_over_again_only_after_kafka_has_run_on_it(directory, tmp_path):
    options = {"kbroker.bucket.url": f"file://{tmp_path}/bucket"}
    later = []
    write_metadata(directory)
    for _ in range(2):
        first_offset(directory, options)
        assert list(tmp_path.glob("bucket/points/*"))
        shutil.rmtree(directory / "cluster")
        with pytest.raises(StartError, match="kbroker has used"):
            first_offset(directory, options)

        write_metadata(directory, *(later := [*later, tiered(IDEMPOTENT, "false")]))

    assert 1121 == first_offset(directory, options)


def test_removing_kafka_s_metadata_log_does_not_allow_a_second_takeover(directory):
    write_metadata(directory)
    first_offset(directory)
    shutil.rmtree(directory / METADATA)
    shutil.rmtree(directory / "cluster")

    with pytest.raises(StartError, match=f"from Apache Kafka again, run `rm .*/{MARKER_FILE}`"):
        first_offset(directory)

    (directory / MARKER_FILE).unlink()
    assert 1121 == first_offset(directory)

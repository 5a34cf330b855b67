"""A log directory of Apache Kafka is served no more openly than before. tests/compat/test_moving.py has a real Kafka."""

from __future__ import annotations

import json
import shutil
import subprocess
import tarfile

import pytest

from kbroker.errors import ErrorCode
from kbroker.model import uuid_of
from kbroker.node import startup
from kbroker.protocol.records import build_batch, record
from kbroker.testing import StartError
from tests.node.takeover.kafka_files import (
    ARCHIVE,
    FIRST,
    IDEMPOTENT,
    SECOND,
    SNAPSHOT,
    batch,
    only_hr_reads,
    text,
)
from tests.released.served import COMMAND, Served
from tests.support.acls import AUTHORIZER
from tests.support.inside import Broker
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of, fetch_request

pytestmark = pytest.mark.slow

OPEN = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}
CONFIRMED = {"kbroker.adopt.without.acls": "true"}
METADATA = "__cluster_metadata-0"
DENY, ALLOW, BROKER, GROUP = 2, 3, 4, 32
TOPICS = ["plain", IDEMPOTENT]


def everybody(permission, host, acl_id):
    rule = text("User:*") + text(host) + bytes([2, permission, 0])
    return bytes([1, 18, 0, *[acl_id] * 16]) + b"\x02" + text(IDEMPOTENT) + b"\x03" + rule


def metadata_version(level):
    return b"\x01\x0c\x00" + text("metadata.version") + bytes([0, level, 0])


def config(kind, resource, name, value):
    return (
        bytes([1, 4, 0, kind]) + text(resource) + text(name) + (text(value) if value else b"\x00") + b"\x00"
    )


def append(directory, *values):
    with (directory / METADATA / SECOND).open("ab") as segment:
        segment.write(b"".join(batch(*each) for each in enumerate(values, 3)))


def removal(acl_id):
    return bytes([1, 19, 0, *[acl_id] * 16, 0])


FOOTER = build_batch([record(b"\x00\x00\x00", key=b"\x00\x00\x00\x04")], control=True)


@pytest.fixture
def directory(tmp_path):
    """Kafka's directory, where an ACL protects the topic `plain`. Two ACLs of the other topic were deleted."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    data = tmp_path / "stopped"
    topics = [
        b"\x01\x02\x00" + text(path.parent.name[:-2]) + uuid_of(path.read_text().split()[-1]).bytes + b"\x00"
        for path in data.glob("*-[0-9]/partition.metadata")
    ]
    state = [*topics, only_hr_reads(IDEMPOTENT, 2)]
    (data / METADATA / SNAPSHOT).write_bytes(b"".join(batch(*each) for each in enumerate(state)) + FOOTER)
    (data / METADATA / FIRST).write_bytes(batch(0, only_hr_reads(IDEMPOTENT, 1)) + batch(1, removal(2)))
    (data / METADATA / SECOND).write_bytes(batch(2, only_hr_reads("plain", 3)))
    return data


def denied(directory, options):
    """Start a broker, and return the topics that a stranger may not fetch."""
    with (
        Broker({"node.id": "1", "kbroker.audit.log": "off", **options}, data_dir=directory) as broker,
        RawClient(address_of(broker.bootstrap_servers)) as client,
    ):
        codes = [
            client.ask(fetch_request(topic, 0), 12).responses[0].partitions[0].error_code for topic in TOPICS
        ]
    return [
        topic
        for topic, code in zip(TOPICS, codes, strict=True)
        if code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    ]


def rewrite(name, change):
    return lambda folder: (folder / name).write_bytes(change((folder / name).read_bytes()))


def remove_partitions(directory):
    for path in list(directory.glob("*/partition.metadata")):
        shutil.rmtree(path.parent)
    for path in directory.glob("*-checkpoint"):
        path.unlink()


def test_a_client_that_kafka_denied_stays_denied_also_when_kafkas_metadata_is_removed_later(directory):
    assert ["plain"] == denied(directory, OPEN)
    shutil.rmtree(directory / METADATA)
    assert ["plain"] == denied(directory, OPEN)


@pytest.mark.parametrize("kafka", [30, 33])
def test_a_denial_of_a_network_holds_after_the_takeover(directory, kafka):
    append(directory, metadata_version(kafka), everybody(ALLOW, "*", 4), everybody(DENY, "127.0.0.0/8", 5))

    assert TOPICS == denied(directory, OPEN)


def test_a_permission_for_a_network_is_taken_over_only_from_a_kafka_that_matched_it(directory, tmp_path):
    newer = shutil.copytree(directory, tmp_path / "newer")
    append(directory, metadata_version(31), everybody(ALLOW, "127.0.0.0/8", 4))
    append(newer, metadata_version(32), everybody(ALLOW, "127.0.0.0/8", 4))

    with pytest.raises(StartError, match=r"ALLOW User:\* from 127.0.0.0/8 .* would grant access to clients"):
        denied(directory, AUTHORIZER)
    assert ["plain"] == denied(newer, AUTHORIZER) == denied(directory, AUTHORIZER | CONFIRMED)


def test_a_denial_whose_network_only_kafka_may_understand_stops_the_takeover(directory):
    append(directory, metadata_version(33), everybody(DENY, "127.1/8", 4))

    with pytest.raises(StartError, match="would deny nothing"):
        denied(directory, AUTHORIZER)


def test_the_configs_of_groups_are_taken_over_or_named(directory):
    append(
        directory,
        config(GROUP, "invoicing", "share.isolation.level", "read_committed"),
        config(GROUP, "invoicing", "share.later.topic.name", "dlq.invoicing"),
        config(GROUP, "mail", "errors.deadletterqueue.topic.name", "dlq.mail"),
        config(GROUP, "gone", "share.auto.offset.reset", "earliest"),
        config(GROUP, "gone", "share.auto.offset.reset", None),
        config(BROKER, "1", "log.retention.ms", "1"),
    )

    with Served(directory, "--set", "node.id=1", "--set", "kbroker.adopt.without.acls=true") as broker:
        command = [*COMMAND, "export", "-b", broker.address]
        exported = json.loads(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)

    assert [
        {"name": "invoicing", "configs": {"share.isolation.level": "read_committed"}},
        {"name": "mail", "configs": {"errors.deadletterqueue.topic.name": "dlq.mail"}},
    ] == exported["groups"]
    [lost] = [line for line in broker.log.read_text().splitlines() if "group not taken over" in line]
    assert all(name in lost for name in ("invoicing", "share.later.topic.name"))


def test_the_acls_are_found_in_metadata_log_dir(directory, tmp_path):
    (directory / METADATA).rename(tmp_path / METADATA)

    assert ["plain"] == denied(directory, OPEN | {"metadata.log.dir": str(tmp_path)})


def test_the_acls_of_a_kafka_without_topics_are_taken_over_by_a_single_broker_only(directory):
    remove_partitions(directory)
    voters = [f"{node}@127.0.0.1:{port}" for node, port in enumerate(free_ports(3), 1)]
    voter = {"listeners": voters[0].replace("1@", "PLAINTEXT://"), "kbroker.cluster.voters": ",".join(voters)}

    with pytest.raises(StartError, match="once as a standalone broker"):
        denied(directory, OPEN | voter)
    assert ["plain"] == denied(directory, OPEN)


def test_acls_without_an_authorizer_stop_the_start_until_the_operator_confirms(directory):
    with pytest.raises(StartError, match=r"Set authorizer\.class\.name"):
        denied(directory, {})

    assert [] == denied(directory, CONFIRMED)
    assert ["plain"] == denied(directory, OPEN)


@pytest.mark.parametrize(
    "damage, cause",
    [
        (shutil.rmtree, "No such file"),
        (lambda folder: (folder / FIRST).unlink(), "is missing offsets 1 to 1"),
        (lambda folder: (folder / SNAPSHOT).unlink(), "does not contain the topic"),
        (rewrite(SNAPSHOT, lambda data: data.removesuffix(FOOTER)), "is truncated"),
        (rewrite(SECOND, lambda data: data[:-1]), "damaged at byte 0"),
        (rewrite(SECOND, lambda data: data.replace(b"plain", b"plein")), "damaged at byte 0"),
        (rewrite(SECOND, lambda _: batch(2, only_hr_reads("plain", 3, version=1))), "unknown version"),
        (rewrite(SECOND, lambda _: batch(2, only_hr_reads("plain", 3)[:25])), "cannot be read"),
    ],
)
def test_unreadable_acls_open_no_topic(directory, damage, cause):
    damage(directory / METADATA)

    with pytest.raises(StartError, match=cause):
        denied(directory, OPEN)

    assert not (directory / startup.CLUSTER_FOLDER).exists(), "Kafka does not start beside this folder"
    assert TOPICS == denied(directory, AUTHORIZER)


def test_the_operator_may_open_a_directory_whose_acls_are_lost(directory):
    shutil.rmtree(directory / METADATA)

    assert [] == denied(directory, OPEN | CONFIRMED)


def test_a_start_that_was_cut_short_does_not_lift_the_refusal(directory):
    shutil.rmtree(directory / METADATA)
    (directory / startup.CLUSTER_FOLDER).mkdir()

    for _ in range(2):
        with pytest.raises(StartError, match="all topics would be open"):
            denied(directory, OPEN)

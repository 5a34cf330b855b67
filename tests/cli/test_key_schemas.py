"""`produce --key-schema SUBJECT` after the subject has gained a version that the topic's keys do not have."""

import json
import re
import shlex

import pytest

from kbroker.client.producing import newest_keys
from kbroker.client.producing.key_schemas import Mismatch
from kbroker.testing import Broker, SchemaRegistry
from tests.cli.conftest import LIMIT_S
from tests.support.acls import AUTHORIZER
from tests.support.registry import Api

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as running:
        yield running


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker) as running:
        Api(running.url).register("only", '"long"')
        for schema in '"int"', '"long"':
            Api(running.url).register("key", schema)
        yield running


@pytest.fixture
def produce(cli, topic, registry, monkeypatch):
    """Send lines to the compacted `topic`, and return stderr as one line."""
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", LIMIT_S)
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
    cli("topic", "alter", topic, "-c", "cleanup.policy=compact", "--yes")

    def produce(schema, lines, *options, code=0):
        done = cli(
            "produce", topic, "-K", ":", "-Z", "--key-schema", schema, *options, stdin=lines, code=code
        )
        return " ".join(done.err.split())

    return produce


@pytest.mark.parametrize("options", [(), ("-p", 0), ("--partitioner", "murmur2")])
def test_the_latest_version_is_refused_and_the_proposed_id_deletes_the_key(produce, broker, topic, options):
    produce("key@1", b"7:v", *options)

    refused = produce("key", b"7:new", *options, code=1)
    produce(re.search(r"specify their schema id, (\d+),", refused)[1], b"7:", *options)

    value, tombstone = broker.records(topic)
    assert (value.key, value.partition, None) == (tombstone.key, tombstone.partition, tombstone.value)


@pytest.mark.parametrize("is_flag", [True, False])
def test_the_advice_finds_the_partition_of_an_avro_key(cli, topic, registry, monkeypatch, is_flag):
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", LIMIT_S)
    fields = [{"name": "id", "type": "long"}, {"name": "shop", "type": "string"}]
    Api(registry.url).register("pair", json.dumps({"type": "record", "name": "Pair", "fields": fields}))
    options = ["produce", topic, "-K", "|", "-Z", "--key-schema", "pair"]
    if is_flag:
        options += ["--schema-registry", registry.url]
    else:
        monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)
    keys = [json.dumps({"shop": "Ann's café", "id": number}).encode() for number in range(16)]
    cli(*options, "-p", 2, stdin=b"".join(key + b"|v\n" for key in keys))

    refused = " ".join(cli(*options, stdin=keys[7] + b"|", code=1).err.split())

    assert is_flag == ("--schema-registry" in refused)
    assert "2\n" == cli(*shlex.split(refused.split("`")[1])[1:]).out


def test_one_older_key_with_the_latest_version_suffices(produce):
    produce("key@1", b"7:v")
    pinned = re.search(r"To write new keys, specify (\S+)", produce("key", b"7:v", code=1))[1]
    produce(pinned, b"7:v")
    produce("key@1", b"".join(b"%d:v\n" % number for number in range(200)))

    assert "" == produce("key", b"7:")


def test_a_tombstone_with_the_wrong_schema_misleads_no_later_command(produce):
    produce("key@1", b"7:v")
    produce("key@2", b"7:")

    produce("key", b"7:", code=1)


def test_keys_without_a_schema_get_no_proposed_id(produce, broker, topic):
    for key in b"order-7", (7).to_bytes(8), b"\0\7", b"":
        broker.produce(topic, b"v", key=key)

    assert "Encode the keys as the topic's producers do" in produce("only", b"7:", code=1)


def test_an_empty_topic_and_one_that_is_not_compacted_take_any_version(produce, cli, broker, topic):
    assert "" == produce("key", b"7:v")
    other = broker.create_topic(f"{topic}-plain")
    broker.produce(other, b"v", key=b"\0\0\0\1\0\x0e")

    assert "" == cli("produce", other, "-K", ":", "-Z", "--key-schema", "key", stdin=b"7:").err


def test_without_the_right_to_read_configs_only_a_tombstone_is_refused(produce, cli, broker, topic):
    produce("key@1", b"7:v")
    cli("acl", "allow", "ANONYMOUS", "read", "write", "--topic", topic)

    assert "line 2 is a tombstone that could miss its key" in produce("key", b"8:v\n7:\n", "-p", 0, code=1)
    assert "cannot be checked without DESCRIBE_CONFIGS" in produce("key", b"7:v")
    assert [b"v", b"v"] == [each.value for each in broker.records(topic)]


@pytest.mark.parametrize("is_reported", [True, False])
def test_without_the_right_to_read_a_subject_with_several_versions_needs_one(
    produce, cli, topic, monkeypatch, is_reported
):
    if not is_reported:  # as by Kafka before 2.3, so that only the Fetch shows it
        monkeypatch.setattr(newest_keys, "is_denied", lambda *_: False)
    produce("key@1", b"7:v")
    cli("acl", "allow", "ANONYMOUS", "write", "describe-configs", "--topic", topic)

    assert "key has several versions, and the keys of" in produce("key", b"7:v", code=1)
    assert ("", "") == (produce("key@1", b"7:v"), produce("only", b"7:v"))


def test_a_mismatch_in_a_topic_with_an_unknown_cleanup_policy_forbids_only_tombstones():
    mismatch = Mismatch("", is_compacted=False)

    assert (True, False) == (mismatch.forbids(is_tombstone=True), mismatch.forbids(is_tombstone=False))


def test_keys_that_cannot_be_read_in_time_need_a_version(produce, monkeypatch):
    produce("key@1", b"7:v")
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", 0)

    assert "could not be read in time. Specify the version" in produce("key", b"7:v", code=1)

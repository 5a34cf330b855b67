"""The states of restored and mirrored topics: who changes them, what each allows, and what a backup keeps."""

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.config.topic_state import ADOPTED, MIRROR_SOURCE, REPLACED, RESTORE_SOURCE, refusal_of_change
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.configs import AlterConfigsRequest, AlterConfigsResource
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.records import build_batch, record, split_batches
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.inside import Broker
from tests.support.points import batch_at, in_transaction
from tests.support.raw_client import RawClient, address_of, error_codes, fetch_request, produce_request

FOLLOWING, STOPPED, CLOSING, PROMOTED = (
    {MIRROR_SOURCE: f"{state} cluster topic"} for state in ("following", "stopped", "closing", "promoted")
)


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("t", config=FOLLOWING)
        yield running


def run(broker, *words, code=0):
    result = CliRunner().invoke(main, [*words, "-b", broker.bootstrap_servers])
    assert code == result.exit_code, result.output
    return result.output


def ask(broker, request, version):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        return client.ask(request, version)


def advance(broker, mark, **expected):
    return run(broker, "config", "set", "topic", "t", f"{MIRROR_SOURCE}={mark[MIRROR_SOURCE]}", **expected)


def configs(broker, topic="t"):
    return broker.call(lambda node: node.cluster.state.topic_config(topic))


def write(broker, records=None, **fields):
    request = RestoreRecordsRequest(
        topic="t",
        topic_id=broker.call(lambda node: node.cluster.state.topics["t"].id.bytes),
        source=configs(broker)[MIRROR_SOURCE],
        records=records and memoryview(records),
        **fields,
    )
    return ErrorCode(ask(broker, request, 0).error_code)


def offsets(broker, topic="t", isolation="read_uncommitted"):
    return [each.offset for each in broker.records(topic, isolation=isolation)]


FROM_TRASH = "0/trash-" + "1" * 32


@pytest.mark.parametrize(
    ("before", "after", "is_allowed"),
    [
        ({RESTORE_SOURCE: ADOPTED}, FOLLOWING, True),
        (FOLLOWING, STOPPED, True),
        (STOPPED, CLOSING, True),
        (PROMOTED, PROMOTED | {RESTORE_SOURCE: REPLACED}, True),
        ({}, FOLLOWING, False),
        ({}, STOPPED, False),
        (STOPPED, FOLLOWING, False),
        (PROMOTED, CLOSING, False),
        (PROMOTED, {}, False),
        (PROMOTED, PROMOTED | {RESTORE_SOURCE: ADOPTED}, False),
        (FOLLOWING, FOLLOWING | {RESTORE_SOURCE: REPLACED}, False),
        (FOLLOWING, {MIRROR_SOURCE: "stopped cluster other"}, False),
        ({RESTORE_SOURCE: FROM_TRASH}, {RESTORE_SOURCE: FROM_TRASH + "-copied"}, True),
        ({RESTORE_SOURCE: FROM_TRASH}, {}, True),
        ({RESTORE_SOURCE: FROM_TRASH}, {RESTORE_SOURCE: REPLACED}, True),
        ({}, {RESTORE_SOURCE: FROM_TRASH + "-copied"}, False),
        ({RESTORE_SOURCE: FROM_TRASH.replace("1", "2")}, {RESTORE_SOURCE: FROM_TRASH}, False),
    ],
)
def test_the_state_of_a_copy_only_advances(before, after, is_allowed):
    assert is_allowed == (refusal_of_change(before, after) is None)


def test_a_following_topic_is_read_without_emptied_batches_and_no_client_changes_it(broker):
    write(broker, batch_at(0) + batch_at(5), end_offset=6)

    produced = ask(broker, produce_request("t", batch_at(0)), 9)
    refusal = run(broker, "topic", "delete-records", "t", "--before", "end", code=1)
    broker.call(lambda node: node.partitions.hosted("t", 0).retain(1 << 50))

    assert ErrorCode.NOT_ENOUGH_REPLICAS in error_codes(produced)
    assert "POLICY_VIOLATION" in refusal
    fetched = ask(broker, fetch_request("t"), 12).responses[0].partitions[0].records
    assert [0, 5] == [each.base_offset for each in split_batches(memoryview(fetched))]


def test_a_mirror_appends_only_at_the_end_that_it_has_seen(broker):
    write(broker, batch_at(0), end_offset=1)

    assert ErrorCode.OFFSET_OUT_OF_RANGE == write(broker, batch_at(0) + batch_at(1), end_offset=2)
    assert ErrorCode.OFFSET_OUT_OF_RANGE == write(broker, start_offset=9, end_offset=9)
    assert [0] == offsets(broker)


def test_the_start_of_a_copy_moves_into_a_batch_and_beyond_its_end_and_outlasts_a_crash(broker):
    write(broker, batch_at(0, 3), end_offset=3)
    write(broker, start_offset=2, end_offset=3, reached_offset=3)
    assert [2] == offsets(broker)

    write(broker, batch_at(10, 3), start_offset=11, end_offset=13, reached_offset=3)
    broker.kill()
    broker.start()

    assert [11, 12] == offsets(broker)


def test_only_a_closing_topic_ends_its_transactions_and_only_a_following_one_takes_records(broker):
    write(broker, in_transaction(0, 7), end_offset=1)
    assert ErrorCode.INVALID_REQUEST == write(broker, is_last=True)
    advance(broker, CLOSING)
    assert ErrorCode.INVALID_REQUEST == write(broker, batch_at(1), end_offset=2, reached_offset=1)
    assert ErrorCode.NONE == write(broker, is_last=True)
    advance(broker, PROMOTED)
    assert ErrorCode.INVALID_REQUEST == write(broker, is_last=True)

    broker.produce("t", "new")

    assert [2] == offsets(broker, isolation="read_committed")


def test_a_promoted_topic_tells_a_retry_from_the_batch_of_another_producer_with_the_same_low_id(broker):
    def send(value, timestamp):
        records = [record(value, timestamp=timestamp)]
        batch = build_batch(records, producer_id=0, producer_epoch=0, base_sequence=0)
        return ask(broker, produce_request("t", batch), 9).responses[0].partition_responses[0].error_code

    advance(broker, PROMOTED)

    responses = [send(b"first", 1), send(b"first", 1), send(b"other", 2)]

    assert [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER] == responses
    assert [b"first"] == [each.value for each in broker.records("t")]


def test_tools_for_configs_neither_see_nor_remove_the_mark_of_a_promoted_topic(broker):
    advance(broker, PROMOTED)
    replacing = AlterConfigsRequest(resources=[AlterConfigsResource(resource_type=2, resource_name="t")])

    assert ErrorCode.NONE == ask(broker, replacing, 2).responses[0].error_code
    assert "it has been promoted" in advance(broker, STOPPED, code=1)
    assert MIRROR_SOURCE not in run(broker, "topic", "describe", "t", "-o", "json")
    assert PROMOTED == configs(broker)


@pytest.mark.slow
def test_the_owner_of_a_topic_cannot_change_its_state(monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
        "kbroker.audit.log": "off",
    }
    with Broker(config=AUTHORIZER | options) as broker:
        broker.create_topic("t", config={RESTORE_SOURCE: "1/a"})
        run(broker, "acl", "allow", "anne", "all", "--topic", "*", "--sasl-user", "admin")

        for words in (
            ["config", "set", "topic", "t", f"{RESTORE_SOURCE}={REPLACED}"],
            ["config", "set", "topic", "t", "--unset", RESTORE_SOURCE],
            ["topic", "create", "new", "--config", f"{RESTORE_SOURCE}=1/a"],
            ["topic", "create", "new", "--config", f"{MIRROR_SOURCE}=following a b"],
        ):
            assert "needs ALTER on the cluster" in run(broker, *words, "--sasl-user", "anne", code=1)
        run(broker, "config", "set", "topic", "t", "retention.ms=5", "--sasl-user", "anne")


@pytest.mark.slow
def test_a_whole_point_holds_held_and_mirrored_topics_and_both_restores_bring_them_back(tmp_path):
    url = f"file://{tmp_path}/bucket"
    with Broker(config={"kbroker.bucket.url": url}) as broker:
        broker.create_topic("t", config=FOLLOWING | {"retention.ms": "-1"})
        write(broker, batch_at(0, 2), end_offset=2)
        broker.produce(broker.create_topic("held"), "own")
        run(broker, "config", "set", "topic", "held", f"{RESTORE_SOURCE}={REPLACED}")
        run(broker, "backup", "now")

        for topic, expected in ("t", [0, 1, 2]), ("held", [0, 1]):
            run(broker, "backup", "restore", url, "--topic", topic, "--as", f"{topic}-again")
            broker.produce(f"{topic}-again", "new")
            assert expected == offsets(broker, f"{topic}-again")

    with Broker(config={"kbroker.restore.url": url}) as restored:
        assert ([0, 1], [0]) == (offsets(restored), offsets(restored, "held"))
        assert "stopped cluster topic the copy was restored from a backup" == configs(restored)[MIRROR_SOURCE]
        assert {} == configs(restored, "held")

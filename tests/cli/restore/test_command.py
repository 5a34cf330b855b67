"""`kbroker backup restore`, from points that are written by hand into one broker. tests/faults has a whole cluster."""

import json
import re
import shlex
import time
from contextlib import ExitStack
from unittest.mock import AsyncMock
from uuid import UUID

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.store import BucketRefused
from kbroker.cli import buckets
from kbroker.cli.restore import origin, saved_topic, sending, target
from kbroker.client.admin.topics_and_configs import alter_topics
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.cluster import commands as c
from kbroker.cluster import restored_state
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.config import Settings
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.coordination.shards import spread
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.events import Offset
from kbroker.groups.records import OffsetKeys, offset_value
from kbroker.model import TopicPartition, uuid_text
from kbroker.protocol.markers import ABORT, COMMIT
from kbroker.protocol.messages.configs import (
    AlterConfigsRequest,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from kbroker.protocol.messages.own import LostOffsets, RestoreRecordsRequest, Right
from kbroker.protocol.records import build_batch, record
from kbroker.share import records as share_records
from kbroker.share.stored import ShareKey, StoredState
from kbroker.transactions.machine import Status, Transaction
from kbroker.transactions.records import state_key, state_value
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.failing_requests import How, each_failure, in_each_way
from tests.support.inside import Broker
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import FIRST_MS, NEVER_DELETED, HandMade, batch_at, in_transaction, marker_at
from tests.support.raw_client import RawClient, address_of, error_codes, fetch_request, produce_request
from tests.support.raw_groups import join
from tests.support.states import TOPIC_ID
from tests.support.trashing import with_client
from tests.support.waiting import eventually

URL = "s3://memory/backup"
HUGE = 1 << 40  # more offsets than one batch or one segment can span


@pytest.fixture
def broker():
    with Broker(num_partitions=1, log_retention_hours=168) as running:
        yield running


@pytest.fixture
def client(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as connected:
        yield connected


@pytest.fixture
def backup(monkeypatch):
    made = HandMade(bucket=MemoryBucket(URL), partitions=2)
    monkeypatch.setattr(buckets, "open_bucket", lambda url: made.bucket)
    return made


@pytest.fixture
def restore(cli, backup):
    return lambda *words, **expected: cli("backup", "restore", URL, "--topic", "t", *words, **expected)


def offsets(broker, partition=0, topic="t", isolation="read_uncommitted"):
    """Return the offsets of the records, which must be those that their values name."""
    records = broker.records(topic, partition, isolation=isolation)
    assert [each.offset for each in records] == [int(each.value) for each in records]
    return [each.offset for each in records]


def overrides(broker, topic="t"):
    return broker.call(lambda node: node.cluster.state.topic_config(topic))


def retain(node):
    for partition in node.partitions:
        partition.retain(FIRST_MS)


def commands_in(done):
    """Return the words of the commands that a refusal proposes."""
    return [shlex.split(each) for each in re.findall(r"(?m)^ +kbroker (.*)$", done.err)]


def refuse_reads_of(backup, name):
    def before(operation, asked):
        if asked == name:
            raise BucketRefused("access is denied")

    backup.bucket.before = before


def test_each_log_has_its_start_its_gaps_and_its_end_also_after_a_crash(broker, backup, restore):
    configs = {"retention.ms": "-1", "max.message.bytes": "500000"}
    id = backup.create(
        "t", 2, 6, configs | {"min.insync.replicas": "2", "leader.replication.throttled.replicas": "*"}
    )
    backup.point(
        backup.entry(batch_at(0, 2), batch_at(2, padding=300_000) + batch_at(3, padding=20_000), topic_id=id),
        backup.entry(
            batch_at(100, 2), batch_at(102, 2) + batch_at(104, 3), topic_id=id, partition=1, start=105
        ),
        backup.entry(batch_at(7) + batch_at(20), topic_id=id, partition=2, start=5, end=30),  # compacted
        backup.entry(topic_id=id, partition=3, start=40, end=40, is_left_out=True),
        backup.entry(topic_id=id, partition=4, start=0, end=HUGE),  # compaction has left nothing
    )

    result = restore("-o", "json").json

    assert [(0, 4), (105, 107), (5, 30), (40, 40), (0, HUGE), (0, 0)] == [
        (each["start"], each["end"]) for each in result["partitions"]
    ]
    assert configs | {"min.insync.replicas": "1"} == overrides(broker)
    for partition, end in enumerate([4, 107, 30, 40, HUGE, 0]):
        broker.produce("t", str(end), partition=partition)
    expected = [[0, 1, 2, 3, 4], [105, 106, 107], [7, 20, 30], [40], [HUGE], [0]]
    assert expected == [offsets(broker, each) for each in range(6)]
    broker.kill()
    broker.start()
    assert expected == [offsets(broker, each) for each in range(6)]
    assert {"get", "list"} == {operation for operation, _ in backup.bucket.requests} - {"put"}


def test_a_consumer_gets_no_emptied_batch_of_a_compacted_topic(backup, restore, client):
    backup.point(backup.entry(batch_at(0), build_batch((), base_offset=1, last_offset_delta=3) + batch_at(5)))

    restore()

    assert batch_at(0) + batch_at(5) == bytes(
        client.ask(fetch_request("t"), 12).responses[0].partitions[0].records
    )


def coordinator_entry(backup, topic, number, *batches):
    """Return the entry of an internal topic, with a chunk for each batch of keys and values, or of these and a producer."""
    pieces = []
    for offset, (key, value, *producer) in enumerate(batches):
        of = {"producer_id": producer[0], "producer_epoch": 0, "transactional": True} if producer else {}
        pieces.append(build_batch([record(value, key=key)], base_offset=offset, epoch=0, **of))
    return backup.entry(*pieces, topic_id=backup.create(topic, number))


def transaction(producer_id, status, *partitions, topic="t"):
    named = frozenset(TopicPartition(topic, each) for each in partitions)
    return state_key(f"id-{producer_id}"), state_value(Transaction(producer_id, 0, 1000, status, named, 0, 0))


def commit(group, offset, *, topic="t", partition=0, topic_id=TOPIC_ID, metadata=""):
    return OffsetKeys(group).key(topic, partition), offset_value(
        Offset(offset, 7, metadata, 1, -1, topic_id.bytes)
    )


def test_a_transaction_is_visible_in_all_partitions_or_in_none(broker, backup, restore):
    ended = in_transaction(0, 1) + in_transaction(1, 2) + marker_at(2, 1, ABORT) + marker_at(3, 2, COMMIT)
    states = coordinator_entry(
        backup,
        TRANSACTIONS_TOPIC,
        9,
        transaction(1, Status.COMPLETE_ABORT),
        transaction(3, Status.PREPARE_COMMIT, 0),
        transaction(3, Status.ONGOING, 0),
        transaction(4, Status.PREPARE_COMMIT, 0, 1),
    )
    pending = coordinator_entry(
        backup, GROUPS_TOPIC, 8, commit("g", 1), (*commit("g", 4), 4), (*commit("g", 5), 3)
    )
    backup.point(
        backup.entry(ended, in_transaction(4, 3) + in_transaction(5, 4)),
        backup.entry(in_transaction(0, 4) + marker_at(1, 4, COMMIT), partition=1),
        states,
        pending,
    )

    restore("--offsets")

    broker.produce("t", "8")
    assert [[1, 5, 8], [0]] == [offsets(broker, each, isolation="read_committed") for each in range(2)]
    assert {("t", 0): 4} == broker.committed_offsets("g")
    assert ("get", states.extents[1].name) not in backup.bucket.requests


@pytest.mark.parametrize(
    ("status", "topic", "expected"),
    [
        (Status.PREPARE_COMMIT, "t", [[0], []]),
        (Status.PREPARE_COMMIT, "copy", [[], []]),
        (Status.PREPARE_ABORT, "t", [[], []]),
        (Status.COMPLETE_COMMIT, "t", [[], []]),
    ],
)
def test_an_open_transaction_is_committed_only_in_the_partitions_of_a_prepared_commit(
    broker, backup, restore, status, topic, expected
):
    states = coordinator_entry(backup, TRANSACTIONS_TOPIC, 9, transaction(4, status, 0, topic=topic))
    backup.point(*(backup.entry(in_transaction(0, 4), partition=at) for at in range(2)), states)

    restore("--as", "copy")

    assert expected == [offsets(broker, at, "copy", isolation="read_committed") for at in range(2)]


def test_only_the_newest_state_of_a_producer_decides_its_open_transaction(broker, backup, restore):
    states = coordinator_entry(
        backup,
        TRANSACTIONS_TOPIC,
        9,
        # The restore reads backwards to this state, so it sees both states of producer 2.
        transaction(1, Status.PREPARE_COMMIT, 0),
        transaction(2, Status.PREPARE_COMMIT, 0),
        transaction(2, Status.ONGOING, 0),
    )
    committed = in_transaction(0, 1) + in_transaction(1, 2) + marker_at(2, 2, COMMIT)
    backup.point(backup.entry(committed + in_transaction(3, 2)), states)

    restore()

    assert [0, 1] == offsets(broker, isolation="read_committed")


@pytest.mark.parametrize("whole_cluster", [False, True])
def test_a_commit_before_lost_states_of_transactions_commits_no_later_transaction(
    broker, cli, tmp_path, whole_cluster
):
    backup = HandMade(tmp_path / "backup")
    fates = (transaction(3, each, 0) for each in (Status.PREPARE_COMMIT, Status.PREPARE_ABORT))
    states = coordinator_entry(backup, TRANSACTIONS_TOPIC, 9, *fates)
    backup.scene.apply(c.EnableTransactions())
    backup.point(backup.entry(in_transaction(0, 3) + marker_at(1, 3, COMMIT) + in_transaction(2, 3)), states)
    backup.bucket.delete([states.extents[1].name])

    with ExitStack() as stack:
        if whole_cluster:
            broker = stack.enter_context(
                Broker(kbroker_restore_url=backup.url, kbroker_restore_partial_enable=True)
            )
        else:
            result = cli("backup", "restore", backup.url, "-t", "t", "--allow-partial", "-o", "json").json
            assert ["__transaction_state-0:1-1"] == result["missing_internal"]
        [last] = broker.produce("t", "last")

        assert [0, last.offset] == [each.offset for each in broker.records("t", isolation="read_committed")]


def test_a_cluster_restore_does_not_apply_a_later_commit_to_an_outdated_partition(tmp_path):
    backup = HandMade(tmp_path / "backup")
    fates = (transaction(3, each, 0) for each in (Status.PREPARE_ABORT, Status.PREPARE_COMMIT))
    states = coordinator_entry(backup, TRANSACTIONS_TOPIC, 9, *fates)
    backup.scene.apply(c.EnableTransactions())
    backup.point(backup.entry(in_transaction(0, 3), lack=AWAY), states, flaw="t-0 lacks records")

    with Broker(kbroker_restore_url=backup.url, kbroker_restore_partial_enable=True) as broker:
        broker.produce("t", "last")

        visible = eventually(lambda: broker.records("t", isolation="read_committed"))
        assert [b"last"] == [each.value for each in visible]


def test_no_internal_topic_can_be_closed_by_the_mark_of_a_restore(cli, broker):
    cli("consume", broker.create_topic("t"), "--group", "g", "--stop-at-end")

    assert (
        "INVALID_CONFIG"
        in cli("config", "set", "topic", GROUPS_TOPIC, "kbroker.restore.source=1/a", code=1).err
    )


def test_a_tool_that_replaces_all_configs_does_not_open_a_half_restored_topic(broker, client):
    broker.create_topic("t", config={"kbroker.restore.source": "1/a"})
    request = AlterConfigsRequest(resources=[AlterConfigsResource(resource_type=2, resource_name="t")])

    [response] = client.ask(request, 2).responses

    assert ErrorCode.INVALID_CONFIG == response.error_code
    assert "1/a" == broker.call(lambda node: node.cluster.state.topic_config("t")["kbroker.restore.source"])


def test_groups_get_their_offsets_in_this_topic_only_and_only_on_request(cli, broker, backup, restore):
    commits = coordinator_entry(
        backup,
        GROUPS_TOPIC,
        8,
        commit("billing", 1),
        commit("billing", 2, metadata="its own words"),
        commit("billing", 3, topic="other"),
        commit("audit", 1, partition=1),
        commit("of-an-earlier-t", 1, topic_id=UUID(int=7)),
        commit("deleted", 1),
        (commit("deleted", 1)[0], None),
    )
    key, state = ShareKey("workers", TOPIC_ID.bytes, 0), StoredState(0, 0, 1, [])
    starts = [
        share_records.snapshot_record(key, state, 1),
        share_records.update_record(key, state._replace(start=3), []),
    ]
    shares = coordinator_entry(backup, SHARE_STATE_TOPIC, 7, *starts)
    backup.point(backup.entry(batch_at(0, 5)), backup.entry(batch_at(0), partition=1), commits, shares)

    assert [] == restore("--as", "none", "-o", "json").json["groups"]
    assert ["audit"] == restore("--as", "one", "--group", "audit", "-o", "json").json["groups"]
    assert "groups with restored offsets: audit, billing, workers" in restore("--offsets").out
    assert "group typo has no offsets in t" in restore("--as", "never", "--group", "typo", code=1).err

    assert {("one", 1): 1, ("t", 1): 1} == broker.committed_offsets("audit")
    assert {("t", 0): 2} == broker.committed_offsets("billing")
    [(_, _, stored)] = broker.call(
        lambda node: [*node.groups.shards.serving("billing").groups["billing"].offsets.committed.all()]
    )
    assert ("its own words", -1) == (stored.metadata, stored.leader_epoch)
    assert ["t", "0", "3"] == cli("group", "describe", "workers").rows[0][:3]
    assert ["none", "one", "t"] == sorted(broker.topics())


def test_a_restore_reads_only_its_topic_and_few_points(broker, backup, restore, monkeypatch):
    other, extents = backup.create("other", 2), {0: [], 1: [], "other": []}
    for offset in range(40):
        own, foreign = batch_at(offset, padding=100), batch_at(offset, padding=5000)
        for key, extent in zip((0, "other", 1), backup.stored(own, foreign, own), strict=True):
            extents[key].append(extent)
        entries = [
            replace(backup.entry(partition=at, end=offset + 1), extents=tuple(extents[at])) for at in (0, 1)
        ]
        backup.point(
            *entries, replace(backup.entry(topic_id=other, end=offset + 1), extents=tuple(extents["other"]))
        )
    read, get = [], backup.bucket.get
    monkeypatch.setattr(
        backup.bucket, "get", lambda name, *at: read.append((name, get(name, *at))) or get(name, *at)
    )

    restore()

    assert [[*range(40)]] * 2 == [offsets(broker, each) for each in range(2)]
    assert sum(len(data) for name, data in read if name.startswith("data/")) <= 1.2 * sum(
        each.data_bytes for each in entries
    )
    assert {layout.point_name(1), layout.point_name(40)} == {
        name for name, _ in read if name.startswith("points/")
    }


@pytest.mark.slow
def test_an_interrupted_restore_keeps_clients_out_and_goes_on_with_its_point(broker, backup, restore, client):
    id = backup.create("t", 2, configs={"retention.ms": "5"})
    entry = backup.entry(*(batch_at(each, padding=9 << 20) for each in range(6)), topic_id=id)
    backup.point(entry)
    refuse_reads_of(backup, entry.extents[5].name)

    assert "t is only partly restored and is closed to clients" in restore("--suspend-retention", code=1).err

    # Only the lock must keep retention away.
    with_client(broker, lambda cluster: alter_topics(cluster, {"t": {RETENTION_SUSPENDED: None}}))
    broker.call(retain)
    assert [ErrorCode.NOT_ENOUGH_REPLICAS] == error_codes(
        client.ask(produce_request("t", batch_at(0), acks=1), 9)
    )
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER in error_codes(client.ask(fetch_request("t"), 12))
    broker.kill()
    broker.start()
    backup.point(backup.entry(batch_at(0, 50), topic_id=id))
    refuse_reads_of(backup, entry.extents[0].name)
    assert (
        "unfinished restore from a different restore point"
        in restore("--id", uuid_text(TOPIC_ID), code=1).err
    )

    assert "resuming the restore of t" in restore("--suspend-retention").err

    assert [0, 1, 2, 3, 4, 5] == offsets(broker)


def test_a_producer_of_the_deleted_topic_loses_no_record_to_its_old_sequence_numbers(
    broker, backup, restore, client
):
    backup.point(backup.entry(batch_at(0, producer_id=5, producer_epoch=0, base_sequence=0)))
    restore()

    again = build_batch([record(b"1")], producer_id=5, producer_epoch=0, base_sequence=0)
    assert [0] == error_codes(client.ask(produce_request("t", again), 9))

    assert [0, 1] == offsets(broker)


def test_a_topic_with_records_is_refused_and_both_printed_ways_bring_the_deleted_one_back(
    cli, broker, backup, restore, monkeypatch
):
    backup.point(backup.entry(batch_at(0, 3)))
    broker.produce("t", *["the successor's"] * 4)
    successor = broker.call(lambda node: node.cluster.state.topics["t"].id)
    backup.point(backup.entry(batch_at(0), topic_id=backup.create("t", successor.int)))
    assert ["restore"] == [words[1] for words in commands_in(restore(code=1))], "the broker has no bucket"
    monkeypatch.setattr(saved_topic, "backup_url", AsyncMock(return_value=URL))

    beside, _saving, copy, deletion, in_place = commands_in(restore(code=1))  # the point above has saved it

    assert [b"the successor's"] * 4 == [each.value for each in broker.records("t")]
    cli(*beside)
    cli(*copy)
    cli(*deletion)
    choice = restore(code=1)
    assert [in_place] == commands_in(choice)[:1], "both are deleted now, so the user chooses"
    assert (
        "several deleted topics have had the name t. Choose one (the most recently deleted is listed last)"
        in choice.err
    )
    cli(*in_place)
    assert [[0, 1, 2]] * 2 == [offsets(broker, topic=each) for each in ("t", "t-restored")]
    assert [0] == offsets(broker, topic="t-new")
    broker.produce("t", "3")
    assert all("already: nothing is changed" in cli(*each).out for each in (in_place, beside))


def test_a_living_topic_is_copied_as_of_a_time_and_its_deletion_is_not_proposed(broker, backup, restore):
    broker.produce("t", "0", "1", "2")
    id = backup.create("t", broker.call(lambda node: node.cluster.state.topics["t"].id).int)
    for count in (1, 2, 3):
        backup.point(backup.entry(batch_at(0, count), topic_id=id))

    assert ["restore"] == [words[1] for words in commands_in(restore(code=1))]
    restore("--as", "earlier", "--at", "2027-01-15T08:01:30Z")

    assert [0, 1] == offsets(broker, topic="earlier")


def test_the_last_whole_point_before_the_deletion_is_found_among_empty_successors(broker, backup, restore):
    for count in range(1, 7):
        backup.point(backup.entry(batch_at(0, count)))
    backup.point(backup.entry(batch_at(0, 6), lack="it was deleted"), flaw="t-0 lacks records")
    for number in (2, 3):
        backup.create("t", number)
        backup.point()
    backup.scene.apply(c.DeleteTopics([UUID(int=3)]))
    backup.point()
    broker.create_topic("t", 5)

    said = restore().err

    assert re.search(r"(?s)point 7 .* is partial.*from point 6.*replacing the empty topic t", said)
    assert ([*range(6)], 2) == (
        offsets(broker),
        broker.call(lambda node: len(node.cluster.state.topics["t"].partitions)),
    )
    assert (
        "no restore point in s3://memory/backup contains the topic typo"
        in restore("--topic", "typo", code=1).err
    )


def test_a_record_that_arrives_in_an_empty_topic_after_its_check_is_not_overwritten(
    broker, backup, restore, monkeypatch
):
    backup.point(backup.entry(batch_at(0, 3)))
    broker.create_topic("t")
    delete = target._delete

    async def produce_first(*arguments):
        broker.produce("t", "0")
        await delete(*arguments)

    monkeypatch.setattr(target, "_delete", produce_first)

    assert "the topic t has been written to" in restore(code=1).err

    broker.produce("t", "1")
    assert [0, 1] == offsets(broker)


def test_a_topic_keeps_the_retention_that_it_had_from_its_brokers(broker, backup, restore):
    backup.topic_defaults = restored_state.topic_defaults(Settings({"log.retention.ms": "-1"}))
    backup.point(backup.entry(batch_at(0), topic_id=backup.create("t", 2, configs={})))

    assert "the original values are set explicitly on t: retention.ms=-1" in restore().err

    broker.call(retain)
    assert ([0], NEVER_DELETED) == (offsets(broker), overrides(broker))


def test_a_topics_own_retention_is_not_replaced_by_a_default_of_its_brokers(broker, backup, restore):
    backup.topic_defaults = restored_state.topic_defaults(Settings({"log.retention.ms": "5"}))
    backup.point(backup.entry(batch_at(0)))

    restore()

    assert NEVER_DELETED == overrides(broker)


@pytest.mark.parametrize(
    "replicas, followed, options, follows",
    [
        ((0, 1, 2), False, [], True),
        ((0,), True, [], True),
        ((0,), False, [], False),
        ((0, 1, 2), True, ["--replication-factor", 1], False),
    ],
)
def test_a_restored_topic_follows_the_cluster_unless_a_user_chose_its_replication_factor(
    broker, backup, restore, replicas, followed, options, follows
):
    topic = backup.scene.state.topics["t"]
    topic.follows_cluster = followed
    for partition in topic.partitions:
        partition.replicas = partition.isr = replicas
    backup.point(backup.entry(batch_at(0)))

    restore(*options)

    assert follows == broker.call(lambda node: node.cluster.state.topics["t"].follows_cluster)


def test_a_requested_replication_factor_is_not_reduced(broker, backup, restore):
    backup.point(backup.entry(batch_at(0)))

    restore("--replication-factor", 2, code=1)

    assert [] == broker.topics()


def recent_batch_at(offset):
    """Return a batch of the same size as `batch_at(offset)`, with the current time."""
    value = str(offset).encode()
    return build_batch(
        [record(value, key=value, timestamp=time.time_ns() // 1_000_000)], base_offset=offset, epoch=0
    )


def test_expired_records_are_refused_and_then_stay_while_retention_is_suspended(cli, broker, backup, restore):
    id = backup.create("t", 2, 2, configs={"retention.ms": "3600000"})
    backup.point(
        backup.entry(recent_batch_at(0), topic_id=id),
        backup.entry(batch_at(0), batch_at(1), topic_id=id, partition=1),
    )
    broker.create_topic("u", 1)
    empty_id = broker.call(lambda node: node.cluster.state.topics["u"].id)

    refused = restore("--as", "u", code=1)

    assert "most records of t have timestamps older than retention.ms=3600000 (1 h)" in refused.err
    assert empty_id == broker.call(lambda node: node.cluster.state.topics["u"].id)
    [keeping] = commands_in(refused)
    resume = cli(*keeping).out.partition("suspended until: kbroker ")[2]
    broker.call(retain)
    assert [0, 1] == offsets(broker, 1, "u")
    cli(*shlex.split(resume))
    assert {"retention.ms": "3600000"} == overrides(broker, "u")
    assert "nothing is changed" in restore("--as", "u").out


@pytest.mark.parametrize(
    ("own", "defaults", "code"),
    [
        ({}, {}, 1),
        ({}, {"log.retention.ms": "5"}, 1),
        ({}, {"log.retention.ms": "-1"}, 0),
        ({"retention.ms": "5"}, {"log.cleanup.policy": "compact"}, 0),
        ({"cleanup.policy": "compact,delete"}, {}, 1),
        ({RETENTION_SUSPENDED: "True"}, {}, 0),
    ],
)
def test_the_refusal_goes_by_the_retention_that_the_topic_would_get(
    broker, backup, restore, own, defaults, code
):
    backup.topic_defaults = restored_state.topic_defaults(Settings(defaults)) if defaults else {}
    backup.point(backup.entry(batch_at(0), topic_id=backup.create("t", 2, configs=own)))

    done = restore(code=code)

    assert (bool(code), [] if code else ["t"]) == ("most records of t" in done.err, broker.topics())


def test_a_restore_of_which_half_has_expired_only_warns(cli, broker, backup, restore):
    id = backup.create("t", 2, configs={"retention.ms": "3600000"})
    entry = backup.entry(batch_at(0), recent_batch_at(1), topic_id=id)
    index, data = layout.encode_index(layout.data_name(1, 0, "index"), entry.extents[:1])
    backup.bucket.put(index.name, data)
    backup.point(replace(entry, indexes=(index,), extents=entry.extents[1:]))

    cli(*shlex.split(re.search("To keep them, run: kbroker (.*)", restore().err)[1]))

    assert ([0, 1], "true") == (offsets(broker), overrides(broker)[RETENTION_SUSPENDED])
    assert 1 == backup.bucket.requests.count(("get", index.name))


def test_a_resumed_restore_finishes_although_its_records_have_expired(broker, backup, restore):
    entry = backup.entry(batch_at(0), topic_id=backup.create("t", 2, configs={"retention.ms": "5"}))
    backup.point(entry)
    refuse_reads_of(backup, entry.extents[0].name)
    restore("--suspend-retention", code=1)
    with_client(broker, lambda cluster: alter_topics(cluster, {"t": {RETENTION_SUSPENDED: None}}))
    refuse_reads_of(backup, None)

    assert "older than retention.ms=5" in restore().err

    assert [0] == offsets(broker)


def test_a_damaged_topic_is_refused_and_then_restored_without_what_is_named(broker, backup, restore):
    before = in_transaction(0, 1) + marker_at(1, 1, COMMIT) + in_transaction(2, 1)
    after = in_transaction(4, 1) + marker_at(5, 1, COMMIT) + in_transaction(6, 1) + marker_at(7, 1, COMMIT)
    first = backup.entry(before, marker_at(3, 1, ABORT), after)
    second = backup.entry(batch_at(0), batch_at(1) + batch_at(2) + batch_at(3), batch_at(4), partition=1)
    index, _ = layout.encode_index(layout.data_name(1, 0, "index"), second.extents[:1])
    backup.point(first, replace(second, indexes=(index,), extents=second.extents[1:]))
    backup.bucket.delete([first.extents[1].name])
    backup.flip(second.extents[1].name, at=len(batch_at(1)) + 65)

    assert re.search("The object contained the offsets 0-0 of t-1.*--allow-partial", restore(code=1).err)
    done = restore("--allow-partial")

    assert [["0", "3-3", "2-5"], ["1", "0-0", "-"], ["1", "2-2", "-"]] == done.rows[1:]
    assert [[0, 6], [1, 3, 4]] == [offsets(broker, each, isolation="read_committed") for each in range(2)]


def test_damage_in_a_shared_object_costs_only_its_own_partition(broker, backup, restore):
    before = batch_at(0) + in_transaction(1, 1)
    piece = before + in_transaction(2, 1) + marker_at(3, 1, COMMIT) + batch_at(4)
    extents = backup.stored(piece, piece)
    backup.point(*(replace(backup.entry(partition=at, end=5), extents=(extents[at],)) for at in range(2)))
    backup.flip(extents[0].name, at=len(before) + 65)

    done = restore("--allow-partial")

    assert ["0"] == [row[0] for row in done.rows[1:]]
    assert [0, 1, 2, 4] == offsets(broker, 1, isolation="read_committed")


@pytest.mark.slow
@in_each_way
def test_a_restore_that_fails_at_any_request_opens_nothing_incomplete_and_is_finished_by_the_next_run(
    cli, broker, backup, restore, monkeypatch, how
):
    def contents(name):
        starts = {row[0]: row[2] for row in cli("group", "describe", "workers").rows if row[1] == "0"}
        epochs = broker.call(
            lambda node: [each.leader_epoch for each in node.cluster.state.topics[name].partitions]
        )
        return (
            [offsets(broker, each, name, isolation="read_committed") for each in range(2)],
            [broker.committed_offsets(group).get((name, at)) for group in "gh" for at in range(2)],
            (starts.get(name), overrides(broker, name), epochs),
        )

    monkeypatch.setattr("kbroker.cli.restore.sending.JOINED_BYTES_MAX", 0)  # a request for each extent
    backup.topic_defaults = restored_state.topic_defaults(Settings({"log.retention.bytes": "123456789"}))
    start = share_records.snapshot_record(ShareKey("workers", TOPIC_ID.bytes, 0), StoredState(0, 0, 1, []), 1)
    backup.point(
        backup.entry(batch_at(0, 2), batch_at(2)),
        backup.entry(batch_at(0), in_transaction(1, 4), partition=1),
        coordinator_entry(backup, TRANSACTIONS_TOPIC, 9, transaction(4, Status.PREPARE_COMMIT, 1)),
        coordinator_entry(
            backup, GROUPS_TOPIC, 8, commit("g", 2), commit("g", 1, partition=1), commit("h", 3)
        ),
        coordinator_entry(backup, SHARE_STATE_TOPIC, 7, start),
    )
    configs = NEVER_DELETED | {"retention.bytes": "123456789"}
    complete = [[0, 1, 2], [0, 1]], [2, 1, 3, None], ("1", configs, [1000, 1000])
    restore("--offsets")

    for failure in each_failure(how, bucket=backup.bucket):
        name = broker.create_topic(f"t{failure.number}", config={"segment.ms": "54321"})
        with failure:
            done = restore("--as", name, "--offsets", code=None)

        if done.code:
            left = overrides(broker, name) if name in broker.topics() else None
            is_closed = RESTORE_SOURCE in (left or {})
            assert (1, "", True) == (done.code, done.out, failure.may_end_command)
            assert is_closed or left in (None, {"segment.ms": "54321"})
            assert is_closed or "closed to clients" not in done.err
            done = restore("--as", name, "--offsets")
        assert "groups with restored offsets: g, h, workers" in done.out
        assert complete == contents(name)
        broker.delete_topic(name)


@pytest.mark.slow
@pytest.mark.parametrize("is_late", [False, True], ids=["earlier record", "record after the check"])
def test_no_failed_request_lets_a_restore_replace_a_topic_with_a_record(broker, backup, restore, is_late):
    def produce_once(request=None):
        if not written and isinstance(request, IncrementalAlterConfigsRequest | None):
            written.extend(broker.produce(name, "0", partition=2))

    backup.point(backup.entry(batch_at(0, 3)))
    for failure in each_failure(How.REJECTED, bucket=backup.bucket):
        name, written, failure.before = broker.create_topic(f"t{failure.number}", 3), [], produce_once
        if not is_late:
            produce_once()
        with failure:
            restore("--as", name, code=1)

        produce_once()
        assert "has been written to" in restore("--as", name, code=1).err
        assert ({}, [0]) == (overrides(broker, name), offsets(broker, 2, name))


AWAY = "it has no leader"


def test_a_partial_restore_warns_commits_no_open_transaction_and_caps_the_offsets(broker, backup, restore):
    backup.point(
        backup.entry(in_transaction(0, 4)),
        backup.entry(batch_at(0) + in_transaction(1, 4), partition=1, lack=AWAY),
        coordinator_entry(backup, TRANSACTIONS_TOPIC, 9, transaction(4, Status.PREPARE_COMMIT, 0, 1)),
        coordinator_entry(backup, GROUPS_TOPIC, 8, commit("g", 50, partition=1)),
        flaw="t-1 lacks records",
    )

    done = restore("--allow-partial", "--offsets")

    assert "partial, so transactions may be incomplete: t-1 lacks records" in done.err
    assert ("without the offsets below" in done.out, ["1", "2-", "-"]) == (True, done.rows[-1])
    assert [[0], [0]] == [offsets(broker, each, isolation="read_committed") for each in range(2)]
    assert {("t", 1): 2} == broker.committed_offsets("g")


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_restore_names_the_point_before_the_loss_of_an_only_replica(
    backup, restore, monkeypatch, is_accepted
):
    def with_loss(point, state_of=origin.points.state_of):
        lost = c.LostPartition(TOPIC_ID, 1, 0, URL, 7, True, 0, is_accepted)
        return replace(state_of(point), lost_partitions=[lost])

    backup.point(backup.entry(batch_at(0)))
    monkeypatch.setattr(origin.points, "state_of", with_loss)

    assert is_accepted != bool(re.search("missing earlier records of t-1.*--point 7", restore().err))


def test_a_group_with_members_keeps_the_topic_closed_until_it_has_its_offsets(
    broker, backup, restore, client
):
    commits = coordinator_entry(backup, GROUPS_TOPIC, 8, commit("g", 1), commit("h", 2))
    backup.point(backup.entry(batch_at(0, 3)), commits)
    member = join(client, "h")

    said = restore("--offsets", code=1).err

    assert "cannot finish while group h has a member" in said
    assert ("omit --offsets" in said, RESTORE_SOURCE in overrides(broker)) == (True, True)
    member.leave()
    restore("--offsets")
    assert [{("t", 0): 1}, {("t", 0): 2}] == [broker.committed_offsets(each) for each in "gh"]


def test_a_topic_that_another_restore_creates_meanwhile_is_left_alone(broker, backup, restore, monkeypatch):
    async def create_first(*arguments, chosen=origin.chosen):
        broker.create_topic("t", config={RESTORE_SOURCE: "1/other"})
        return await chosen(*arguments)

    backup.point(backup.entry(batch_at(0)))
    monkeypatch.setattr(origin, "chosen", create_first)

    assert "another restore is already writing to t" in restore(code=1).err
    assert {RESTORE_SOURCE: "1/other"} == overrides(broker)


def test_a_topic_that_is_replaced_during_the_last_step_is_neither_opened_nor_reported_as_restored(
    broker, backup, restore, monkeypatch
):
    async def replace_topic(*_):
        broker.delete_topic("t")
        broker.create_topic("t", config={RESTORE_SOURCE: "1/other"})

    backup.point(backup.entry(batch_at(0)))
    monkeypatch.setattr(target, "raise_epochs", replace_topic)

    assert "t was deleted in the meantime" in restore(code=1).err
    assert {RESTORE_SOURCE: "1/other"} == overrides(broker)


@pytest.mark.parametrize("partitions", [2, 3], ids=["a shorter partition", "a missing partition"])
def test_an_earlier_restore_with_fewer_records_is_not_taken_for_this_one(broker, backup, restore, partitions):
    first, second = backup.entry(batch_at(0)), backup.entry(batch_at(0), partition=1)
    backup.point(first, second)
    restore()
    later = backup.entry(batch_at(0), batch_at(1), partition=partitions - 1)
    entries = [first, later] if partitions == 2 else [first, second, later]
    id = backup.create("t", 2, partitions)
    backup.point(*(replace(each, topic_id=id) for each in entries))

    said = restore("--point", "2", code=1).err

    assert ("has been written to" in said, "nothing is left to do" in said) == (True, False)


def test_an_equal_transaction_marker_does_not_make_a_topic_count_as_restored(backup, restore):
    for producer_id, first in (1, in_transaction(0, 1)), (2, batch_at(0, padding=1)):
        backup.point(backup.entry(first + marker_at(1, producer_id, COMMIT)))
    restore("--point", "1")

    assert "has been written to" in restore("--point", "2", code=1).err


@pytest.mark.parametrize(
    ("value", "timestamp", "code"), [(b"0", 1, 0), (b"9", 1, 1), (b"0", 2, 1)], ids=["same", "value", "time"]
)
def test_a_topic_of_the_same_length_counts_as_restored_only_with_the_same_last_batch(
    broker, backup, restore, client, value, timestamp, code
):
    backup.point(backup.entry(batch_at(0)))
    broker.create_topic("t", 2)
    batch = build_batch([record(value, key=b"0", timestamp=timestamp)])
    assert [0] == error_codes(client.ask(produce_request("t", batch), 9))

    assert bool(code) == ("has been written to" in restore(code=code).err)


def test_an_unfinished_restore_is_not_resumed_from_another_backup_or_for_an_earlier_time(
    broker, backup, restore
):
    entry = backup.entry(batch_at(0))
    backup.point(entry)
    broker.create_topic("other", 2, config={RESTORE_SOURCE: f"1/{'f' * 16}/{uuid_text(TOPIC_ID)}"})
    refuse_reads_of(backup, entry.extents[0].name)
    restore(code=1)
    refuse_reads_of(backup, None)

    for options in ["--as", "other"], ["--at", "2027-01-15T07:59:59Z"]:
        assert "unfinished restore from a different restore point" in restore(*options, code=1).err
    restore("--at", "2027-01-15T08:00:00Z")


def test_a_point_and_an_id_must_name_the_same_topic(broker, backup, restore):
    backup.point(backup.entry(batch_at(0)))
    backup.point(backup.entry(batch_at(0, 2), topic_id=backup.create("t", 2)))

    assert "does not contain this topic" in restore("--id", uuid_text(TOPIC_ID), "--point", 2, code=1).err
    assert [] == broker.topics()


def test_leader_epochs_go_on_above_those_of_the_topic_whose_name_is_taken(broker, backup, restore):
    backup.scene.apply(c.RaiseEpochs([c.EpochFloor(backup.create("other", 2), 0, 5000)]))
    backup.point(backup.entry(batch_at(0)))

    restore("--as", "other")

    assert 6000 == broker.call(lambda node: node.cluster.state.topics["other"].partitions[0].leader_epoch)


def test_an_extent_is_not_added_to_a_request_that_was_sent(broker, backup, restore, monkeypatch):
    async def send_at_once(self, *arguments, send_soon=sending.Sending.send_soon):
        await send_soon(self, *arguments)
        await self._until_oldest_ends()

    backup.point(backup.entry(*map(batch_at, range(3))))
    monkeypatch.setattr(sending.Sending, "send_soon", send_at_once)

    restore()

    assert [0, 1, 2] == offsets(broker)


def test_all_partitions_are_restored_beyond_the_limit_of_requests_and_after_a_wait_for_disk_space(
    broker, backup, restore, monkeypatch
):
    async def refuse_once(writer, cluster, partition, send=TopicWriter.send, **fields):
        if fields.get("records") and partition not in refused:
            refused.add(partition)
            raise KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "the disk is full")
        return await send(writer, cluster, partition, **fields)

    refused, id = set(), backup.create("t", 2, 5)
    pieces = batch_at(0), in_transaction(1, 1)
    backup.point(*(backup.entry(*pieces, topic_id=id, partition=at) for at in range(5)))
    monkeypatch.setattr(sending, "SENDING_REQUESTS_MAX", 2)
    monkeypatch.setattr(TopicWriter, "send", refuse_once)

    assert "waiting: the disk is full" in restore().err

    for at in range(5):
        broker.produce("t", "3", partition=at)
    assert [[0, 3]] * 5 == [offsets(broker, at, isolation="read_committed") for at in range(5)]


def test_another_topics_offline_partition_does_not_age_a_restore(broker, backup, restore):
    scratch = backup.entry(topic_id=backup.create("scratch", 2), lack=AWAY)
    backup.point(backup.entry(batch_at(0)))
    backup.point(backup.entry(batch_at(0, 3)), scratch, flaw="scratch-0 lacks records", is_consistent=False)

    assert "partial" not in restore().err

    assert [0, 1, 2] == offsets(broker)


def test_newer_records_in_a_point_that_is_partial_for_the_topic_leave_the_choice_to_the_user(
    broker, backup, restore
):
    backup.point(backup.entry(batch_at(0)))
    backup.point(backup.entry(batch_at(0, 3)), backup.entry(partition=1, lack=AWAY), flaw="some lack records")

    assert re.search("t-1 lacks records.*--allow-partial.*--point 1", restore(code=1).err)
    assert "--allow-partial" in restore("--point", "2", code=1).err
    assert "point 3 does not exist" in restore("--point", "3", code=1).err
    assert [] == broker.topics()

    restore("--allow-partial")
    restore("--point", "1", "--as", "first")
    assert "--allow-partial" in restore("--at", "2027-01-15T09:00:00Z", "--as", "timed").err
    assert [[0, 1, 2], [0], [0]] == [offsets(broker, topic=each) for each in ("t", "first", "timed")]


def test_newer_records_count_although_an_earlier_partial_point_has_none(broker, backup, restore):
    backup.point(backup.entry(batch_at(0)))
    for records in batch_at(0), batch_at(0, 3):
        backup.point(backup.entry(records), backup.entry(partition=1, lack=AWAY), flaw="some lack records")

    assert "--allow-partial" in restore(code=1).err
    assert [] == broker.topics()


@pytest.mark.parametrize("lack, is_consistent, code", [("", True, 0), (AWAY, True, 1), ("", False, 1)])
def test_only_a_topic_with_transactions_needs_their_coordinators_and_consistent_end_offsets(
    broker, backup, restore, lack, is_consistent, code
):
    entries = (
        backup.entry(in_transaction(0, 1) + marker_at(1, 1, COMMIT), batch_at(2)),
        backup.entry(batch_at(0), topic_id=backup.create("plain", 2)),
        backup.entry(topic_id=backup.create(TRANSACTIONS_TOPIC, 9), lack=lack),
    )
    backup.point(*entries, flaw="broker 1 was away", is_consistent=is_consistent)

    restore("--topic", "plain")
    said = restore(code=code).err

    assert (
        bool(code)
        == bool(re.search("may be only partly restored.*--allow-partial", said))
        == ("t" not in broker.topics())
    )


def test_offsets_need_only_the_coordinators_of_their_groups(broker, backup, restore):
    id, (key, value), own = backup.create(GROUPS_TOPIC, 8, 2), commit("g", 1), spread("g") % 2
    backup.point(
        backup.entry(batch_at(0)),
        backup.entry(build_batch([record(value, key=key)], epoch=0), topic_id=id, partition=own),
        backup.entry(topic_id=id, partition=1 - own, lack=AWAY),
        flaw="broker 1 was away",
    )

    assert f"{GROUPS_TOPIC}-{1 - own} lacks records" in restore("--offsets", code=1).err
    restore("--group", "g")

    assert {("t", 0): 1} == broker.committed_offsets("g")


def test_leader_epochs_go_on_above_those_of_later_points_also_after_an_interruption(broker, backup, restore):
    entry = backup.entry(batch_at(0, 3))
    backup.point(entry)
    backup.scene.apply(c.RaiseEpochs([c.EpochFloor(TOPIC_ID, 1, 5000)]))
    backup.point(entry)
    refuse_reads_of(backup, entry.extents[0].name)
    restore("--point", "1", code=1)
    refuse_reads_of(backup, None)
    assert "unfinished restore from a different restore point" in restore("--point", "2", code=1).err

    restore()

    partitions = broker.call(lambda node: node.cluster.state.topics["t"].partitions)
    assert [6000, 6000] == [each.leader_epoch for each in partitions]


def test_the_printed_commands_work_for_a_name_that_looks_like_an_option(
    cli, broker, backup, restore, monkeypatch
):
    monkeypatch.setattr(saved_topic, "backup_url", AsyncMock(return_value=URL))
    backup.point(backup.entry(batch_at(0)))
    resume = restore("--as", "-pay", "--suspend-retention").out.partition("suspended until: kbroker ")[2]
    cli(*shlex.split(resume))
    assert NEVER_DELETED == overrides(broker, "-pay")
    backup.point(backup.entry(batch_at(0, 2)))

    *_, deletion, again = commands_in(restore("--as", "-pay", code=1))
    cli(*deletion)
    cli(*again)

    assert [0, 1] == offsets(broker, topic="-pay")


def test_a_partial_or_damaged_point_is_taken_or_passed_over_only_on_request(broker, backup, restore):
    backup.point(backup.entry(batch_at(0), lack="it has no leader"), flaw="t-0 lacks records")
    backup.flip(backup.point(backup.entry(batch_at(0, 2))))

    assert "--allow-partial" in restore(code=1).err
    assert [] == broker.topics()

    assert [["0", "1-", "-"]] == restore("--allow-partial").rows[1:]
    assert [0] == offsets(broker)


@pytest.mark.parametrize(
    "words", [["--topic", GROUPS_TOPIC], ["--as", TRANSACTIONS_TOPIC], ["--as", "a/b"], ["--id", "orders"]]
)
def test_a_wrong_name_or_id_is_a_usage_error(restore, words):
    assert "Invalid value" in restore(*words, code=2).err


def test_a_broker_takes_batches_only_in_order_for_a_topic_that_is_being_restored(broker, client):
    broker.create_topic("t", config={"kbroker.restore.source": "here"})
    ids = {
        "open": client.create("open"),
        "t": broker.call(lambda node: node.cluster.state.topics["t"].id.bytes),
    }

    def error_of(records=None, topic="t", **fields):
        fields = {"source": "here", "end_offset": 9, "topic_id": ids[topic]} | fields
        request = RestoreRecordsRequest(topic=topic, records=records and memoryview(records), **fields)
        return ErrorCode(client.ask(request, 0).error_code)

    assert [ErrorCode.NONE] * 2 == [error_of(batch_at(0, 2)), error_of(batch_at(0, 2) + batch_at(2))]
    assert {ErrorCode.INVALID_REQUEST} == {
        error_of(batch_at(0), "open"),
        error_of(batch_at(0), "open", source=""),
        error_of(batch_at(3), topic_id=ids["open"]),
        error_of(batch_at(3), source="elsewhere"),
        error_of(start_offset=10),
        error_of(topic="open", partition=-1, leader_epoch_min=5),
        error_of(rights=[Right(operation=99, resource_type=2)]),
        error_of(lost=[LostOffsets(base=5, end=4)]),
    }
    wrong = [batch_at(2, 2), batch_at(3)[:-1], batch_at(3)[:-1] + b"!"]
    assert [ErrorCode.INVALID_RECORD] * 3 == [error_of(each) for each in wrong]
    assert ErrorCode.OFFSET_OUT_OF_RANGE == error_of(batch_at(5), reached_offset=5)
    assert [3, 0] == broker.call(
        lambda node: [node.partitions.hosted(each, 0).log.end for each in ("t", "open")]
    )


class TestWithAcls:
    @pytest.fixture
    def broker(self, tmp_path):
        options = {
            "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
            "super.users": "User:admin",
            "kbroker.audit.log": str(tmp_path / "audit"),
        }
        with Broker(config=AUTHORIZER | options) as running:
            yield running

    @pytest.mark.slow
    def test_a_restore_needs_alter_on_the_cluster_and_the_manuals_rights_on_its_topic(
        self, as_administrator, broker, backup, restore, monkeypatch
    ):
        monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
        backup.point(backup.entry(batch_at(0)), coordinator_entry(backup, GROUPS_TOPIC, 8, commit("g", 1)))

        def restored(**expected):
            return restore("--offsets", "--sasl-user", "anne", **expected)

        def topic_id():
            return broker.call(lambda node: node.cluster.state.topics["t"].id)

        broker.create_topic("t")
        empty = topic_id()
        for lacking in (
            "ALTER on the cluster (CLUSTER_AUTHORIZATION_FAILED)",
            "WRITE on the topic t, ALTER_CONFIGS on the topic t, CREATE on the topic t, READ on the topic t (TOPIC_",
            "READ on the group g (GROUP_AUTHORIZATION_FAILED)",
            "DELETE on the topic t (TOPIC_AUTHORIZATION_FAILED)",
        ):
            denied = restored(code=1)
            assert f"the user does not have {lacking}" in denied.err
            assert ("cluster" in lacking) == ("Ask an administrator to run the restore" in denied.err)
            assert (empty, {}) == (topic_id(), overrides(broker))
            for grant in commands_in(denied):
                as_administrator(grant)

        restored()

        assert ([0], {("t", 0): 1}) == (offsets(broker), broker.committed_offsets("g"))
        backup.point(backup.entry(batch_at(0, 9)))
        assert "--sasl-user anne" in restored(code=1).err

    def test_a_denied_restore_creates_nothing_and_an_allowed_one_is_audited_by_partition(
        self, cli, as_administrator, broker, backup, restore, monkeypatch, tmp_path
    ):
        monkeypatch.setattr("kbroker.cli.restore.sending.JOINED_BYTES_MAX", 0)  # a request for each extent
        monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
        backup.point(backup.entry(*map(batch_at, range(5))), backup.entry(partition=1, start=10, end=10))
        cli("acl", "allow", "anne", "alter,create", "--cluster", "--sasl-user", "admin")
        cli("acl", "allow", "anne", "write,describe-configs", "--topic", "t", "--sasl-user", "admin")
        [grant] = commands_in(restore("--sasl-user", "anne", code=1))
        assert [] == broker.topics()
        as_administrator(grant)

        restore("--sasl-user", "anne")

        lines = map(json.loads, (tmp_path / "audit").read_text().splitlines())
        denial, *logs, epochs = (each for each in lines if each["api"] == "RestoreRecords")
        assert ("denied", "ALTER_CONFIGS") == (denial["audit"], denial["operation"])
        assert {("User:anne", "t")} == {(each["principal"], each["resource"]) for each in logs}
        assert [[0, [0, 1], False], [0, [0, 5], True], [1, [10, 10], True]] == sorted(
            [each["details"][name] for name in ("partition", "offsets", "finished")] for each in logs
        )
        assert {"leader_epoch_min": 1000} == epochs["details"]

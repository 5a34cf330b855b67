"""Share groups on one real broker: restarts, pruning, limits, ACLs, faults, the command line and metrics."""

import json
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.config.groups import duration_ms_of
from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages.share_groups import ShareGroupDescribeRequest
from kbroker.protocol.messages.topics import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    DeleteTopicsRequest,
)
from kbroker.server import share_sessions
from kbroker.share import state_shard
from kbroker.testing import Broker, FaultyBroker
from tests.support import acls
from tests.support.inside import Broker as InsideBroker
from tests.support.peers import Endpoint, free_ports
from tests.support.raw_client import LIMIT_S
from tests.support.raw_share import (
    ACCEPT,
    RELEASE,
    Queue,
    acknowledging,
    delete_offsets_request,
    fetch_request,
    heartbeat_request,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack):
    """Start a broker; return it with the queue "jobs"."""

    def serve(config=None, *, kind=Broker, **options):
        broker = stack.enter_context(
            kind({"share.coordinator.state.topic.num.partitions": 1} | (config or {}))
        )
        return broker, stack.enter_context(Queue(Endpoint(broker.bootstrap_servers), "jobs", **options))

    return serve


def restarted(broker, queue):
    broker.restart()
    return queue.enter_context(Queue(queue.at, queue.name, topic_id=queue.topic_id))


def test_requests_of_very_many_partitions_are_answered_like_small_ones(serve, monkeypatch):
    monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    _, queue = serve(kind=InsideBroker)
    queue.produce(3)
    anne = queue.worker()
    assert [(0, 2, 1)] == anne.take()

    assert [(1, 1, 2)] == anne.fetch((0, 0, ACCEPT), (1, 1, RELEASE))
    assert E.NONE == anne.acknowledge((1, 1, ACCEPT), epoch=-1)

    assert [(2, 2, 2)] == queue.worker().take()


def test_the_records_of_a_large_session_are_released_when_its_connection_ends(serve, monkeypatch):
    monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    broker, queue = serve(kind=InsideBroker)
    queue.produce(3)
    anne = queue.worker()
    anne.take()

    anne.client.close()

    eventually(
        lambda: broker.call(lambda node: len(node.services.share_sessions)),
        such_that=lambda count: count == 0,
    )
    assert [(0, 2, 2)] == queue.worker().take()


def test_a_fetch_reports_that_its_acknowledgement_was_refused_and_delivers_the_record_again(serve):
    _, queue = serve()
    queue.produce(2)
    anne = queue.worker()
    anne.take()
    assert E.NONE == anne.acknowledge((1, 1, RELEASE))

    anne.send_fetch((1, 1, ACCEPT))

    [partition] = anne.client.receive().responses[0].partitions
    assert E.INVALID_RECORD_STATE == partition.acknowledge_error_code
    assert ([1], True) == (
        [each.first_offset for each in partition.acquired_records],
        len(partition.records) > 0,
    )


def test_members_and_unacknowledged_gaps_outlive_a_restart(serve):
    broker, queue = serve()
    queue.produce(6)
    anne = queue.worker()
    anne.take()
    anne.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT), (4, 4, RELEASE))
    broker.kill()

    queue = restarted(broker, queue)

    assert 0 == queue.heartbeat(anne.id, anne.epoch).error_code
    assert [(1, 1, 1), (3, 3, 1), (4, 4, 2), (5, 5, 1)] == queue.worker().take()


def test_a_group_that_began_at_the_end_keeps_that_start_although_it_acknowledged_nothing(serve):
    broker, queue = serve(auto_offset_reset="latest")
    queue.produce(2)
    anne = queue.worker()
    eventually(lambda: anne.fetch() or queue.progress(), such_that=(2, 0).__eq__)
    queue.produce(3)

    assert [(2, 4, 1)] == restarted(broker, queue).worker().take()


def test_the_brokers_assignment_interval_changes_while_a_group_runs(serve):
    broker, queue = serve({"group.share.heartbeat.interval.ms": 5000})
    queue.worker()
    command = ["config", "set", "broker", "", "group.share.assignment.interval.ms=15000"]

    assert 0 == CliRunner().invoke(main, [*command, "-b", broker.bootstrap_servers]).exit_code

    # A member whose assignment is being made is told to come back at once.
    assert 5000 == queue.heartbeat("newcomer", topics=[queue.name]).heartbeat_interval_ms


@pytest.mark.parametrize(("partitions", "limit"), [(1, 2), (12, 2), (12, 3), (12, 5), (3, 10)])
def test_a_record_that_crashes_its_consumers_is_the_only_one_that_is_archived(serve, partitions, limit):
    _, queue = serve(partitions=partitions, delivery_count_limit=limit)
    anne, accepted, crashes = queue.worker(), set(), 0
    for partition in range(partitions):
        queue.produce(4, partition=partition)
        anne.send_fetch(partition=partition, max_records=0)
        anne.fetched()
    good = {(partition, offset) for partition in range(partitions) for offset in range(4)} - {(0, 2)}

    def poll():
        nonlocal crashes
        anne.send_fetch()
        responses = [each for topic in anne.client.receive().responses for each in topic.partitions]
        got = {
            (response.partition_index, offset): each.delivery_count
            for response in responses
            for each in response.acquired_records
            for offset in range(each.first_offset, each.last_offset + 1)
        }
        assert limit not in got.values() or 1 == len(got)
        kind = ACCEPT if got.keys() <= good else RELEASE
        crashes += kind == RELEASE
        accepted.update(got if kind == ACCEPT else ())
        for partition, offset in got:
            assert E.NONE == anne.acknowledge((offset, offset, kind), partition=partition)
        return sum(queue.progress(partition)[1] for partition in range(partitions)) if not got else None

    eventually(poll, such_that=lambda lag: lag == 0)

    assert (good, limit) == (accepted, crashes)


def test_a_last_attempt_does_not_wait_for_a_partition_that_always_has_records(serve):
    _, queue = serve(partitions=2, delivery_count_limit=2)
    anne = queue.worker()
    queue.produce(1)
    anne.take()
    queue.produce(50, partition=1)
    anne.take(partition=1, max_records=1, share_acquire_mode=1)
    anne.acknowledge((0, 0, RELEASE))

    assert [(0, 0, 2)] in [anne.fetch(max_records=2, share_acquire_mode=1) for _ in range(2)]


def test_a_pruned_log_still_has_the_states_of_busy_and_of_idle_partitions(serve, monkeypatch):
    monkeypatch.setattr(state_shard, "PRUNE_RECORDS", 5)
    broker, queue = serve(kind=InsideBroker, partitions=2)
    queue.produce(3, partition=1)
    idle = queue.worker()
    idle.take(partition=1)
    idle.acknowledge((1, 1, ACCEPT), partition=1)
    busy = queue.worker()

    def work():
        queue.produce(1)
        [(first, last, _)] = busy.take()
        busy.acknowledge((first, last, ACCEPT))
        return broker.call(lambda node: node.partitions.get("__share_group_state", 0).log.start)

    eventually(work, such_that=lambda start: start > 30)
    before = queue.progress(0), queue.progress(1)
    queue = restarted(broker, queue)

    assert before == (queue.progress(0), queue.progress(1))
    assert (0, 2) == before[1]


def test_a_state_that_fits_no_batch_does_not_keep_the_log_from_being_pruned(serve, monkeypatch):
    monkeypatch.setattr(state_shard, "PRUNE_RECORDS", 5)
    broker, queue = serve({"message.max.bytes": 1500}, kind=InsideBroker, partitions=2)
    queue.produce(100, partition=1)
    scattered = queue.worker()
    scattered.take(partition=1)
    for first in (0, 50):
        assert E.NONE == scattered.acknowledge((first, first + 49, *[RELEASE, ACCEPT] * 25), partition=1)
    busy = queue.worker()

    def work():
        queue.produce(1)
        [(first, last, _)] = busy.take()
        busy.acknowledge((first, last, ACCEPT))
        return broker.call(lambda node: node.partitions.get("__share_group_state", 0).log.start)

    eventually(work, such_that=lambda start: start > 0)

    assert (0, 50) == restarted(broker, queue).progress(1)


def test_a_huge_batch_is_acquired_in_parts_so_that_its_state_can_be_stored(serve):
    broker, queue = serve()
    queue.produce(60_000)
    anne = queue.worker()

    assert [(0, 11_999, 1)] == anne.take()
    assert E.NONE == anne.acknowledge((0, 11_999, *[RELEASE, ACCEPT] * 6000))

    assert [(0, 0, 2), (2, 2, 2)] == restarted(broker, queue).worker().take()[:2]


def test_a_reset_counts_although_a_session_of_a_former_member_is_left(serve):
    _, queue = serve()
    queue.produce(3)
    anne = queue.worker()
    anne.take()
    anne.acknowledge((0, 2, ACCEPT))
    anne.leave()

    assert E.NONE == queue.alter(1)

    assert [(1, 2, 1)] == queue.worker().take()


def test_a_group_begins_so_long_ago_as_its_reset_says(serve):
    _, queue = serve(auto_offset_reset="by_duration:PT1H")
    queue.produce(2, timestamp_ms=int(time.time() - 7200) * 1000)
    queue.produce(3)

    assert [(2, 4, 1)] == queue.worker().take()
    assert [90_061_500, 0] == [duration_ms_of(f"by_duration:{text}") for text in ("P1DT1H1M1,5S", "-PT1H")]


def test_a_fetch_waits_for_its_min_bytes(serve):
    _, queue = serve()
    queue.produce(1)
    anne = queue.worker()
    anne.send_fetch(min_bytes=500, max_wait_ms=int(LIMIT_S * 1000))
    eventually(queue.progress, such_that=(0, 1).__eq__)

    queue.produce(100)

    assert [(0, 100, 1)] == anne.fetched()


@pytest.mark.parametrize(
    ("options", "limits", "last"),
    [
        ({}, {"max_bytes": 1000}, 49),
        ({}, {"max_records": 150}, 149),
        ({"partition_max_record_locks": 100}, {}, 99),
    ],
)
def test_a_fetch_does_not_wait_for_min_bytes_that_a_limit_keeps_out(serve, options, limits, last):
    _, queue = serve(**options)
    queue.produce(50, 50, 50)
    anne = queue.worker()
    anne.client.sock.settimeout(30)

    assert [(0, last, 1)] == anne.fetch(min_bytes=1 << 20, max_wait_ms=60_000, **limits)


def test_a_fetch_does_not_wait_for_min_bytes_when_its_partitions_together_have_max_records(serve):
    _, queue = serve(partitions=2)
    queue.produce(5)
    queue.produce(5, partition=1)
    anne = queue.worker()
    anne.client.sock.settimeout(30)
    anne.fetch(max_records=0)

    assert [(0, 4, 1)] * 2 == anne.fetch(partition=1, min_bytes=1 << 20, max_wait_ms=60_000, max_records=10)


def test_a_fetch_does_not_wait_while_a_full_window_waits_for_its_members_acknowledgements(serve):
    _, queue = serve(partition_max_record_locks=100)
    queue.produce(100, 10)
    anne = queue.worker()
    anne.take()
    anne.client.sock.settimeout(30)

    assert [[]] * 4 == [anne.fetch(max_wait_ms=60_000) for _ in range(4)]
    assert [(100, 109, 1)] == anne.fetch((0, 99, ACCEPT))


def test_new_partitions_are_assigned_and_a_deleted_topic_takes_its_offsets_along(serve):
    _, queue = serve()
    anne = queue.worker()
    queue.grow(2)
    eventually(anne.heartbeat, such_that=[0, 1].__eq__)
    queue.produce(1, partition=1)
    assert [(0, 0, 1)] == anne.take(partition=1)

    queue.coordinator.ask(DeleteTopicsRequest(topic_names=["jobs"], timeout_ms=60_000), 5)

    assert E.UNKNOWN_TOPIC_ID == anne.acknowledge((0, 0, ACCEPT), partition=1)
    eventually(anne.heartbeat, such_that=[].__eq__)
    anne.leave()
    assert E.NONE == queue.delete()


def test_a_running_group_gets_all_records_of_a_topic_that_is_created_again(serve):
    broker, queue = serve(auto_offset_reset="latest")
    anne = queue.worker()

    broker.delete_topic("jobs")
    queue.topic_id = queue.coordinator.create("jobs", 2)
    queue.produce(3)

    eventually(anne.heartbeat, equals=[0, 1])
    assert [(0, 2, 1)] == anne.take()


def test_a_deleted_partition_delivers_nothing_before_its_watchers_are_told(serve):
    broker, queue = serve(kind=InsideBroker)
    queue.produce(1)
    anne = queue.worker()
    anne.take()
    anne.acknowledge((0, 0, RELEASE))

    broker.call(lambda node: node.partitions.get("jobs", 0).stop_serving(E.UNKNOWN_TOPIC_OR_PARTITION))

    anne.send_fetch()
    response = anne.client.receive()
    assert not any(each.acquired_records for topic in response.responses for each in topic.partitions)


def test_an_unknown_topic_is_the_error_of_its_partition(serve):
    _, queue = serve()
    request = fetch_request("jobs", "anne", 0, acknowledging(b"no topic has it!"))

    assert E.UNKNOWN_TOPIC_ID == queue.producer.ask(request, 2).responses[0].partitions[0].error_code


def test_deleted_records_at_the_beginning_of_a_batch_are_not_delivered(serve):
    _, queue = serve()
    queue.produce(5)
    before = DeleteRecordsTopic(name="jobs", partitions=[DeleteRecordsPartition(offset=2)])
    queue.producer.ask(DeleteRecordsRequest(topics=[before], timeout_ms=60_000), 2)
    queue.alter(0)

    assert [(2, 4, 1)] == queue.worker().take()


@pytest.mark.parametrize(
    ("position", "bit"),
    [(7, 0x02), (22, 0x20), (26, 0x04)],
    ids=["base offset", "control flag", "last offset"],
)
def test_a_damaged_header_is_an_error_and_archives_no_record(serve, position, bit):
    broker, queue = serve()
    queue.produce(5, 5)
    queue.alter(0)
    [segment] = Path(broker.data_dir).glob("jobs-0/*.log")
    with segment.open("r+b") as file:
        byte = segment.read_bytes()[position]
        file.seek(position)
        file.write(bytes([byte ^ bit]))
    anne = queue.worker()

    anne.send_fetch(max_wait_ms=10)

    assert E.KAFKA_STORAGE_ERROR == anne.client.receive().responses[0].partitions[0].error_code
    assert (0, 10) == queue.progress()


def test_a_fetch_for_a_group_that_was_not_assigned_the_partition_stores_nothing(serve):
    _, queue = serve()
    request = fetch_request("nobody's", "anne", 0, acknowledging(queue.topic_id), max_wait_ms=60_000)

    response = queue.worker().client.ask(request, 2)

    assert E.UNKNOWN_TOPIC_OR_PARTITION == response.responses[0].partitions[0].error_code


def test_members_and_sessions_beyond_their_limits_are_refused_with_the_option_to_raise(serve):
    _, queue = serve({"group.share.max.size": 1, "group.share.max.share.sessions": 1})
    anne = queue.worker()
    anne.fetch()

    member = queue.heartbeat("bob", 0, ["jobs"])
    session = anne.client.ask(fetch_request("jobs", "bob", 0, []), 2)

    assert (E.GROUP_MAX_SIZE_REACHED, E.SHARE_SESSION_LIMIT_REACHED) == (
        member.error_code,
        session.error_code,
    )
    assert "group.share.max.size" in member.error_message
    assert "group.share.max.share.sessions" in session.error_message


def test_a_session_beyond_the_partitions_of_all_sessions_is_refused_until_another_ends(serve, monkeypatch):
    monkeypatch.setattr(share_sessions, "ALL_PARTITIONS_MAX", 1)
    _, queue = serve(kind=InsideBroker)
    anne = queue.worker()
    anne.fetch()
    first = fetch_request("jobs", "bob", 0, acknowledging(queue.topic_id))

    assert E.SHARE_SESSION_LIMIT_REACHED == queue.producer.ask(first, 2).error_code
    assert E.NONE == anne.acknowledge(epoch=-1)
    assert E.NONE == queue.producer.ask(first, 2).error_code


def test_a_missing_group_with_the_longest_id_is_not_found(serve):
    _, queue = serve({"offsets.topic.num.partitions": 1})
    queue.worker()
    ask, longest = queue.coordinator.ask, "x" * 32_767

    responses = [
        ask(heartbeat_request(longest, "anne", 1), 1),
        ask(ShareGroupDescribeRequest(group_ids=[longest]), 1).groups[0],
        ask(delete_offsets_request(longest, "jobs"), 0),
    ]

    assert [E.GROUP_ID_NOT_FOUND] * 3 == [each.error_code for each in responses]


def test_a_silent_member_is_removed(serve):
    _, queue = serve({"group.share.session.timeout.ms": 100, "group.share.heartbeat.interval.ms": 50})
    queue.heartbeat("anne", 0, ["jobs"])

    eventually(lambda: queue.described().group_state, such_that="Empty".__eq__)


def test_a_test_expires_a_member_and_fails_an_acknowledgement(serve):
    broker, queue = serve(kind=FaultyBroker)
    queue.produce(1)
    anne = queue.worker()
    anne.take()
    broker.error("ShareAcknowledge", "NOT_LEADER_OR_FOLLOWER", topic="jobs")

    assert E.NOT_LEADER_OR_FOLLOWER == anne.acknowledge((0, 0, ACCEPT))
    assert E.NONE == anne.acknowledge((0, 0, ACCEPT))
    assert anne.id == broker.expire_member("jobs")
    assert E.UNKNOWN_MEMBER_ID == queue.heartbeat(anne.id, anne.epoch).error_code


def test_a_session_is_its_principals_and_each_read_needs_the_topic(serve, stack):
    plain, sasl = free_ports(2)
    config = acls.AUTHORIZER | {
        "super.users": "User:ANONYMOUS",
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{sasl}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": acls.JAAS,
    }
    _, queue = serve(config)
    queue.produce(1, 1)
    on_group = acls.allow("READ", "GROUP", "jobs", user="*")
    acls.set_acls(queue.coordinator, on_group, acls.allow("READ", "TOPIC", "jobs", user="*"))
    anne, bob = queue.worker(), queue.worker()
    anne.client, bob.client = (
        stack.enter_context(acls.logged_in(("127.0.0.1", sasl), user)) for user in ("anne", "bob")
    )
    anne.take(max_records=1)
    bob.id = anne.id
    assert E.SHARE_SESSION_NOT_FOUND == bob.acknowledge((0, 0, ACCEPT), epoch=anne.session_epoch)

    acls.set_acls(queue.coordinator, on_group)

    assert E.TOPIC_AUTHORIZATION_FAILED == anne.acknowledge((0, 0, ACCEPT))
    anne.send_fetch()
    [told] = anne.client.receive().responses[0].partitions
    assert (E.TOPIC_AUTHORIZATION_FAILED, []) == (told.error_code, told.acquired_records)


def test_the_command_line_and_the_metrics_show_the_lag_without_processed_records(serve):
    [port] = free_ports(1)
    broker, queue = serve({"kbroker.admin.port": port, "kbroker.admin.host": "127.0.0.1"})
    queue.produce(5)
    anne, bob = queue.worker(), queue.worker()
    anne.take()
    anne.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT))

    def run(*words):
        done = CliRunner().invoke(main, ["group", *words, "-b", broker.bootstrap_servers, "-o", "json"])
        assert 0 == done.exit_code, done.output
        return json.loads(done.stdout)

    described = run("describe", "jobs")
    [row] = described["partitions"]
    assert ("share", 1, 5, 3) == (described["type"], row["committed"], row["end"], row["lag"])
    assert f"{anne.id},{bob.id}" == row["member"]
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
        assert 'kbroker_group_lag{group="jobs",topic="jobs",partition="0"} 3' in page.read().decode()

    anne.leave()
    bob.leave()
    run("reset-offsets", "jobs", "--by", "3", "--execute")
    assert (4, 1) == queue.progress()
    assert {"deleted": ["jobs"]} == run("delete", "jobs", "--yes")

"""Share groups by raw requests: locks, acknowledgements, sessions, members and offsets, with Kafka's errors."""

import time

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages.groups import DescribeGroupsRequest, ListGroupsRequest
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from tests.compat import group_requests
from tests.support.raw_client import error_codes
from tests.support.raw_share import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    RENEW,
    Queue,
    acknowledging,
    alter_offsets_request,
    describe_offsets_request,
    fetch_request,
    heartbeat_request,
)
from tests.support.waiting import eventually

LONG_WAIT_MS = 50_000
EXACTLY = {"share_acquire_mode": 1}


@pytest.fixture
def new_queue(peers, topic):
    made = []

    def new(**options):
        made.append(Queue(peers["shares"].get().plain, topic, **options))
        return made[-1]

    yield new
    for queue in made:
        queue.close()


@pytest.fixture
def queue(new_queue):
    return new_queue()


# -- records


def test_two_members_acquire_different_batches_of_one_partition(queue):
    queue.produce(5, 5, 5)
    anne, bob = queue.worker(), queue.worker()

    assert [(0, 4, 1)] == anne.take(max_records=3)
    assert [(5, 7, 1)] == bob.take(max_records=3, **EXACTLY)
    assert [(8, 14, 1)] == anne.take()
    assert [] == bob.fetch()


def test_only_released_records_come_again(queue):
    queue.produce(5)
    anne = queue.worker()
    anne.take()

    assert E.NONE == anne.acknowledge((0, 4, ACCEPT, RELEASE, REJECT, RELEASE, GAP))

    assert 2 == queue.lag()
    assert [(1, 1, 2), (3, 3, 2)] == anne.take()
    assert [] == anne.fetch((1, 1, ACCEPT), (3, 3, ACCEPT))
    assert 0 == queue.lag()


def test_a_record_is_archived_after_its_last_delivery(new_queue):
    queue = new_queue(delivery_count_limit=2)
    queue.produce(1)
    anne = queue.worker()

    for count in 1, 2:
        assert [(0, 0, count)] == anne.take()
        assert E.NONE == anne.acknowledge((0, 0, RELEASE))

    assert [] == anne.fetch()
    assert 0 == queue.lag()


def test_a_record_that_fails_with_its_batch_has_its_last_attempt_alone(queue):
    queue.produce(8)
    anne, accepted = queue.worker(), set()

    while queue.lag():
        for first, last, _ in anne.take():
            kind = RELEASE if first <= 5 <= last else ACCEPT
            assert E.NONE == anne.acknowledge((first, last, kind))
            accepted.update(range(first, last + 1) if kind == ACCEPT else ())

    assert {0, 1, 2, 3, 4, 6, 7} == accepted


def test_a_lock_that_is_over_frees_its_records_and_refuses_their_acknowledgement(new_queue):
    queue = new_queue(record_lock_duration_ms=1000)
    queue.produce(3)
    anne, bob = queue.worker(), queue.worker()
    anne.take()

    assert [(0, 2, 2)] == bob.take(max_wait_ms=LONG_WAIT_MS)
    assert E.INVALID_RECORD_STATE == anne.acknowledge((0, 2, ACCEPT))


@pytest.mark.parametrize(("enabled", "error"), [("true", E.NONE), ("false", E.INVALID_RECORD_STATE)])
def test_a_lock_is_renewed_where_the_group_allows_it(new_queue, enabled, error):
    queue = new_queue(renew_acknowledge_enable=enabled)
    queue.produce(3)
    anne = queue.worker()
    anne.take()

    assert error == anne.acknowledge((0, 2, RENEW), is_renew_ack=True)
    assert E.NONE == anne.acknowledge((0, 2, ACCEPT))


def test_a_waiting_share_fetch_wakes_when_the_window_opens(new_queue):
    """KAFKA-19227. The wait is longer than a lock, and the test would see a second delivery after either."""
    queue = new_queue(partition_max_record_locks=100)
    queue.produce(100, 10)
    anne, bob = queue.worker(), queue.worker()
    assert [(0, 99, 1)] == anne.take()
    assert [] == bob.fetch()
    bob.send_fetch(max_wait_ms=LONG_WAIT_MS)
    bob.client.sock.settimeout(LONG_WAIT_MS / 2000)

    assert E.NONE == anne.acknowledge((0, 99, ACCEPT))

    assert [(100, 109, 1)] == bob.fetched()


def test_a_new_group_begins_at_the_end_by_default(new_queue):
    queue = new_queue(auto_offset_reset="latest")
    queue.produce(3)
    anne = queue.worker()
    assert [] == anne.fetch(max_wait_ms=1000)

    def produce_and_fetch():
        queue.produce(1)
        return anne.fetch()

    assert 3 <= eventually(produce_and_fetch)[0][0]


def test_the_start_offset_follows_the_log_start(queue):
    queue.produce(5, 5)
    anne = queue.worker()
    anne.take(max_records=5)
    anne.acknowledge((0, 4, RELEASE))
    before = DeleteRecordsTopic(name=queue.name, partitions=[DeleteRecordsPartition(offset=5)])
    queue.producer.ask(DeleteRecordsRequest(topics=[before], timeout_ms=LONG_WAIT_MS), 2)

    assert [(5, 9, 1)] == anne.take()


@pytest.mark.parametrize(
    ("acks", "error"),
    [
        pytest.param([(20, 21, ACCEPT)], E.INVALID_REQUEST, id="never acquired"),
        pytest.param([(5, 9, ACCEPT)], E.INVALID_RECORD_STATE, id="of another member"),
        pytest.param([(0, 1, ACCEPT), (4, 5, ACCEPT)], E.INVALID_RECORD_STATE, id="partly of another member"),
        pytest.param([(10, 20, ACCEPT)], E.INVALID_REQUEST, id="beyond the acquired records"),
        pytest.param([(1, 2, ACCEPT), (2, 3, ACCEPT)], E.INVALID_RECORD_STATE, id="twice"),
        pytest.param([(3, 4, ACCEPT), (0, 1, ACCEPT)], E.INVALID_REQUEST, id="out of order"),
        pytest.param([(3, 2, ACCEPT)], E.INVALID_REQUEST, id="last before first"),
        pytest.param([(0, 4, ACCEPT, ACCEPT)], E.INVALID_REQUEST, id="too few types"),
        pytest.param([(0, 4)], E.INVALID_REQUEST, id="no type"),
        pytest.param([(0, 4, 9)], E.INVALID_REQUEST, id="unknown type"),
        pytest.param([(0, 4, RENEW)], E.INVALID_REQUEST, id="renewal without its flag"),
    ],
)
def test_a_bad_acknowledgement_is_refused_and_changes_nothing(queue, acks, error):
    queue.produce(5, 5, 5)
    anne, bob = queue.worker(), queue.worker()
    for worker in anne, bob, anne:
        worker.take(max_records=5)

    assert error == anne.acknowledge(*acks)

    assert E.NONE == bob.acknowledge((5, 9, ACCEPT))
    assert E.NONE == anne.acknowledge((0, 4, RELEASE), (10, 14, ACCEPT))
    assert [(0, 4, 2)] == bob.take()


def test_an_acknowledgement_below_the_start_offset_may_be_repeated(queue):
    queue.produce(5)
    anne = queue.worker()
    anne.take()

    assert [E.NONE, E.NONE] == [anne.acknowledge((0, 4, ACCEPT)) for _ in range(2)]
    assert E.UNKNOWN_TOPIC_OR_PARTITION == anne.acknowledge((0, 4, ACCEPT), partition=7)


# -- sessions


@pytest.mark.parametrize(
    "end", [lambda worker: worker.client.close(), lambda worker: worker.acknowledge(epoch=-1)]
)
def test_a_closed_connection_or_session_releases_its_records(new_queue, end):
    queue = new_queue(record_lock_duration_ms=600_000)
    queue.produce(3)
    anne, bob = queue.worker(), queue.worker()
    anne.take()

    end(anne)

    assert [(0, 2, 2)] == bob.take()


def test_a_session_refuses_other_epochs_than_its_next(queue):
    queue.produce(1)
    anne = queue.worker()
    assert E.SHARE_SESSION_NOT_FOUND == anne.acknowledge((0, 0, ACCEPT), epoch=1)
    anne.take()

    assert E.INVALID_SHARE_SESSION_EPOCH == anne.acknowledge((0, 0, ACCEPT), epoch=1000)
    assert E.INVALID_SHARE_SESSION_EPOCH == anne.acknowledge((0, 0, ACCEPT), epoch=0)
    assert E.NONE == anne.acknowledge((0, 0, ACCEPT), epoch=-1)
    assert E.SHARE_SESSION_NOT_FOUND == anne.acknowledge(epoch=-1)


@pytest.mark.parametrize(
    ("acks", "fields"),
    [([(0, 0, ACCEPT)], {}), ([], {"is_renew_ack": True}), ([], {"member_id": ""}), ([], {"group": None})],
)
def test_a_first_share_fetch_that_is_not_well_formed_is_refused(queue, acks, fields):
    anne = queue.worker()
    named = {"group": queue.name, "member_id": anne.id, "epoch": 0} | fields
    request = fetch_request(topics=acknowledging(queue.topic_id, *acks), **named)

    assert E.INVALID_REQUEST == anne.client.ask(request, 2).error_code


# -- members


def test_members_divide_the_partitions_and_share_them_when_they_are_more(new_queue):
    queue = new_queue(partitions=2)
    workers = [queue.worker(), queue.worker()]
    eventually(lambda: sorted(each.heartbeat() for each in workers), such_that=[[0], [1]].__eq__)

    workers += [queue.worker(), queue.worker()]

    eventually(lambda: sorted(each.heartbeat() for each in workers), such_that=[[0], [0], [1], [1]].__eq__)
    described = queue.described()
    assert ("Stable", "simple", 4) == (described.group_state, described.assignor_name, len(described.members))


def test_a_fenced_member_rejoins_with_epoch_zero(queue):
    """KAFKA-19233."""
    anne = queue.worker()

    assert E.FENCED_MEMBER_EPOCH == queue.heartbeat(anne.id, anne.epoch + 1).error_code
    anne.epoch, anne.assigned = 0, []
    assert [0] == anne.heartbeat()


def test_heartbeats_that_are_refused_leave_the_group_as_it_is(queue):
    anne = queue.worker()
    epoch = queue.described().group_epoch

    assert E.UNKNOWN_MEMBER_ID == queue.heartbeat("stranger", 1).error_code
    assert E.UNKNOWN_MEMBER_ID == queue.heartbeat("stranger", -1).error_code
    assert E.INVALID_REQUEST == queue.heartbeat("stranger", 0, []).error_code
    assert E.INVALID_REQUEST == queue.heartbeat("", 0, [queue.name]).error_code
    assert E.INVALID_REQUEST == queue.heartbeat(anne.id, -2).error_code
    assert epoch == queue.described().group_epoch


def test_a_share_group_is_no_group_of_another_kind(queue):
    assert E.GROUP_ID_NOT_FOUND == queue.heartbeat("stranger", 1).error_code
    assert E.GROUP_ID_NOT_FOUND == queue.described().error_code
    queue.worker()
    ask = queue.coordinator.ask

    listed = ask(ListGroupsRequest(types_filter=["share"]), 5).groups
    assert ("share", "Stable", "share") in [
        (each.protocol_type, each.group_state, each.group_type)
        for each in listed
        if each.group_id == queue.name
    ]
    assert E.GROUP_ID_NOT_FOUND == ask(DescribeGroupsRequest(groups=[queue.name]), 6).groups[0].error_code
    assert [E.GROUP_ID_NOT_FOUND] == error_codes(ask(group_requests._commit(9, queue), 9))
    assert E.INCONSISTENT_GROUP_PROTOCOL == ask(group_requests._join(queue, ""), 5).error_code


def test_a_group_with_committed_offsets_takes_no_share_consumer(queue):
    eventually(
        lambda: error_codes(queue.coordinator.ask(group_requests._commit(9, queue), 9)), such_that=[0].__eq__
    )

    assert (
        E.GROUP_ID_NOT_FOUND
        == queue.coordinator.ask(heartbeat_request(queue.name, "a", 0, ["t"]), 1).error_code
    )


# -- offsets


def test_offsets_and_group_change_only_without_members(queue):
    queue.worker()

    assert [E.NON_EMPTY_GROUP] * 3 == [queue.alter(0), queue.delete_offsets(), queue.delete()]


@pytest.mark.parametrize(
    ("change", "again"),
    [(lambda queue: queue.alter(2), 2), (Queue.delete_offsets, 0), (Queue.delete, 0)],
    ids=["alter", "delete offsets", "delete group"],
)
def test_accepted_records_come_again_after_an_admin_has_changed_the_offsets(queue, change, again):
    queue.produce(5)
    anne = queue.worker()
    anne.take()
    anne.acknowledge((0, 4, ACCEPT), epoch=-1)
    anne.client.close()  # Kafka keeps the former state in memory until then
    anne.leave()

    assert E.NONE == change(queue)

    assert (again or -1) == queue.progress()[0]
    assert [(again, 4, 1)] == queue.worker().take()


@pytest.mark.parametrize(("offset", "first"), [(-1, 3), (-2, 0)])
def test_a_start_offset_of_minus_one_is_none_and_a_lower_one_is_the_logs_start(new_queue, offset, first):
    queue = new_queue(auto_offset_reset="by_duration:PT1H")
    queue.produce(3, timestamp_ms=int(time.time() - 7200) * 1000)
    queue.produce(2)
    eventually(lambda: queue.alter(4), such_that=E.NONE.__eq__)

    assert E.NONE == queue.alter(offset)

    assert [(first, 4, 1)] == queue.worker().take()


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_group_that_began_at_the_end_gets_all_records_of_added_partitions(new_queue, is_empty):
    """KAFKA-20742."""
    queue = new_queue(auto_offset_reset="latest")
    anne = queue.worker()
    if is_empty:
        anne.leave()

    queue.grow(2)
    queue.produce(3, partition=1)

    anne = queue.worker() if is_empty else anne
    eventually(anne.heartbeat, equals=[0, 1])
    assert (0, 3) == queue.progress(1)
    assert [(0, 2, 1)] == anne.take(partition=1)


def test_start_offsets_create_their_group_and_name_what_does_not_exist(queue):
    queue.produce(5)
    ask = queue.coordinator.ask
    eventually(lambda: queue.alter(3), such_that=E.NONE.__eq__)

    assert "Empty" == queue.described().group_state
    [topic] = ask(describe_offsets_request(queue.name), 1).groups[0].topics
    assert (queue.name, 3, 2) == (topic.topic_name, topic.partitions[0].start_offset, topic.partitions[0].lag)
    for request in (
        alter_offsets_request(queue.name, "missing", 0),
        alter_offsets_request(queue.name, queue.name, 0, 9),
    ):
        assert E.UNKNOWN_TOPIC_OR_PARTITION == ask(request, 0).responses[0].partitions[0].error_code


def test_a_group_whose_last_member_has_left_has_the_assignment_of_its_epoch(queue):
    """KAFKA-20442."""
    anne = queue.worker()

    anne.leave()

    described = queue.described()
    assert anne.epoch < described.group_epoch == described.assignment_epoch

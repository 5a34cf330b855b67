"""Transactions on one broker, request by request."""

from unittest.mock import patch

import pytest

from kbroker import is_compiled
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError
from kbroker.protocol.markers import COMMIT, marker_in
from kbroker.protocol.messages import transactions as messages
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.records import build_batch, record, split_batches
from kbroker.transactions.permits import Applicant
from tests.sim.transactional import SimProducer
from tests.support.raw_client import produce_batches

BOTH = pytest.mark.parametrize("version", [1, 2])


@BOTH
def test_committed_records_are_read_and_aborted_and_open_ones_are_not(scene, version):
    producer = scene.producer(version=version)
    for value, commit in ((b"kept", True), (b"aborted", False), (b"kept too", True)):
        scene.wait(producer.send("t", 0, value))
        scene.wait(producer.send("u", 0, value))
        scene.wait(producer.end(commit=commit))
    scene.wait(producer.send("t", 0, b"open"))
    scene.wait(scene.sim.client.produce("t", 0, b"behind the open one"))

    assert [b"kept", b"kept too"] == scene.committed("t") == scene.committed("u")


@BOTH
def test_a_marker_is_kafkas_batch(scene, version):
    producer = scene.producer(version=version)
    scene.wait(producer.send("t", 0, b"x"))
    scene.wait(producer.end(commit=True))
    scene.sim.run(0.5)

    [marker] = split_batches(memoryview(scene.wait(scene.sim.client.fetch("t", 0, 1)).records))
    assert (78, version - 1, -1) == (marker.size, marker.producer_epoch, marker.base_sequence)
    assert (COMMIT, 0) == marker_in(marker.view)


@BOTH
def test_requests_that_meet_the_end_of_a_transaction_wait_for_it(scene, version):
    producer = scene.producer(version=version)
    scene.sim[0].disk_seconds, producer.retries = 0.2, False

    for number in range(3):
        scene.wait(producer.send("t", 0, b"%d" % number))
        scene.wait(producer.end(commit=True))

    assert [b"0", b"1", b"2"] == scene.committed()


@BOTH
def test_a_new_instance_aborts_the_open_transaction_and_fences_the_old_one(scene, version):
    old = scene.producer(version=version)
    scene.wait(old.send("t", 0, b"abandoned"))
    new = SimProducer(scene.sim.new_client("new"), "id", version=version)
    new.retries = False

    scene.wait(new.init())
    scene.wait(new.send("t", 0, b"new"))
    end = scene.end_of()

    assert old.epoch + 2 == new.epoch
    for topic in ("t", "u"):
        assert E.INVALID_PRODUCER_EPOCH == scene.error_of(old.produce(topic, 0, old.batch(topic, 0, b"late")))
    assert E.INVALID_PRODUCER_EPOCH == scene.error_of(old.send_offset("g", "t", 1, adds=False))
    assert E.PRODUCER_FENCED == scene.error_of(old.end(commit=True)) == scene.error_of(old.init(resumes=True))
    assert (end, 0) == (scene.end_of("t"), scene.end_of("u"))
    scene.wait(new.end(commit=True))
    assert [b"new"] == scene.committed()


def test_old_versions_get_47_and_48_never_90_or_120(scene):
    old = scene.producer(version=1)
    never_added = old.batch("t", 0, b"x")
    assert E.INVALID_TXN_STATE == scene.error_of(old.produce("t", 0, never_added, version=10))
    assert E.TRANSACTION_ABORTABLE == scene.error_of(old.produce("t", 0, never_added, version=11))
    assert E.TRANSACTION_ABORTABLE == scene.error_of(old.send_offset("g", "t", 1, adds=False))
    scene.producer()

    calls = (old.add("t", version=1), old.end(commit=True, version=1), old.init(resumes=True, version=3))

    assert [E.INVALID_PRODUCER_EPOCH] * 3 == [scene.error_of(each) for each in calls]
    assert 0 == scene.end_of()


@pytest.mark.parametrize("timeout_ms", [-1, 0, 900_001])
def test_a_time_out_beyond_the_limits_is_refused(scene, timeout_ms):
    producer = SimProducer(scene.sim.client, "id", timeout_ms=timeout_ms)

    assert E.INVALID_TRANSACTION_TIMEOUT == scene.error_of(producer.init())
    assert E.TRANSACTIONAL_ID_NOT_FOUND == scene.error_of(producer.describe())


@BOTH
@pytest.mark.parametrize("restarts", [False, True])
def test_a_producer_that_died_leaves_nothing_open_beyond_its_time_out(scene, version, restarts):
    producer = scene.producer(version=version, timeout_ms=10_000)
    scene.wait(producer.send("t", 0, b"abandoned"))
    scene.wait(producer.send_offset("g", "t", 5))
    scene.wait(scene.sim.client.produce("t", 0, b"behind"))
    scene.sim.run(8)
    if restarts:
        scene.restart()
    assert [] == scene.committed()

    scene.sim.run(1.5)

    assert ([b"behind"], -1) == (scene.committed(), scene.offset())
    assert E.PRODUCER_FENCED == scene.error_of(producer.end(commit=True))
    assert scene.sim[0].lines("transaction timed out")


@BOTH
@pytest.mark.parametrize("clean", [False, True])
def test_a_restart_of_a_single_broker_keeps_a_transaction_open(scene, version, clean):
    producer = scene.producer(version=version)
    scene.wait(producer.send("t", 0, b"before"))
    scene.wait(producer.send_offset("g", "t", 5))

    scene.restart(clean=clean)
    scene.sim.run(20)

    assert ([], E.UNSTABLE_OFFSET_COMMIT) == (scene.committed(), scene.offset())
    scene.wait(producer.send("t", 0, b"after"))
    scene.wait(producer.end(commit=True))
    assert ([b"before", b"after"], 5) == (scene.committed(), scene.offset())


@pytest.mark.slow
@BOTH
def test_a_power_cut_at_any_write_leaves_a_transaction_whole_or_not_at_all(scene, version):
    sim, outcomes = scene.sim, set()

    async def transact(producer, number):
        for topic in ("t", "u"):
            await producer.send(topic, 0, b"%d" % number)
        await producer.send_offset("g", "t", number)
        await producer.end(commit=True)

    scene.wait(transact(scene.producer(), 1000))
    for number in range(100):
        producer, writes = scene.producer(version=version), iter(range(number))
        producer.retries, producer.client.timeout_seconds = False, 1.0
        sim[0].power_cut_at(lambda *_, writes=writes: next(writes, None) is None)
        acknowledged = scene.error_of(transact(producer, number)) == E.NONE
        sim.run(0.5)
        sim[0].mend_disk()
        if sim[0].running:
            break
        sim.client.disconnect()
        sim.start()
        scene.producer()

        parts = {scene.offset() == number, *(b"%d" % number in scene.committed(topic) for topic in "tu")}
        assert parts in ({True}, {acknowledged})
        outcomes |= parts
    assert acknowledged
    assert {False, True} == outcomes


def test_a_clean_stop_right_after_a_commit_makes_the_next_start_write_no_marker(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"x"))
    scene.wait(producer.end(commit=True))
    scene.sim.run(0.01)

    scene.restart(clean=True)

    assert 2 == scene.end_of()


def test_a_transaction_ends_although_one_of_its_topics_is_deleted(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"kept"))
    scene.wait(producer.send("u", 0, b"gone"))
    scene.wait(scene.sim.client.delete_topic("u"))

    scene.wait(producer.end(commit=True))

    assert [b"kept"] == scene.committed()
    assert "CompleteCommit" == scene.wait(producer.describe()).transaction_state


def test_an_idle_id_expires_and_one_with_an_open_transaction_does_not(scene):
    scene.sim[0].options |= {
        "transactional.id.expiration.ms": "5000",
        "transaction.remove.expired.transaction.cleanup.interval.ms": "1000",
    }
    scene.restart(clean=True)
    idle, busy = scene.producer("idle"), scene.producer("busy")
    scene.wait(busy.send("t", 0, b"x"))

    scene.sim.run(7)
    assert E.INVALID_PRODUCER_ID_MAPPING == scene.error_of(idle.send("u", 0, b"x"))
    scene.restart()

    assert [E.TRANSACTIONAL_ID_NOT_FOUND, E.NONE] == [
        scene.error_of(each.describe()) for each in (idle, busy)
    ]


def test_an_id_does_not_expire_while_the_start_of_its_transaction_is_being_written(scene):
    sim = scene.sim
    sim[0].options |= {
        "transactional.id.expiration.ms": "1000",
        "transaction.remove.expired.transaction.cleanup.interval.ms": "200",
    }
    scene.restart(clean=True)
    producer, syncs = scene.producer(version=1), sim[0].threads.pools["sync"].work
    syncs.hold()
    adding = sim.spawn(producer.add("t"))
    sim.run(1.5)
    assert not adding.done()

    syncs.release()
    scene.wait(adding)
    sim.run(0.5)

    assert "Ongoing" == scene.wait(producer.describe()).transaction_state


def test_a_producer_goes_on_under_a_new_id_when_its_epochs_are_used_up(scene):
    producer = scene.producer()
    scene.restart()  # the broker has no block of producer ids now
    [hosted] = scene.sim[0].node.services.transactions.ids()
    hosted.state = hosted.state._replace(epoch=32766)
    first_id, producer.epoch = producer.producer_id, 32766

    for value in (b"last", b"first"):
        scene.wait(producer.send("t", 0, value))
        scene.wait(producer.end(commit=True))

    assert (True, 1) == (producer.producer_id != first_id, producer.epoch)
    assert [b"last", b"first"] == scene.committed()


def test_no_transaction_begins_whose_abort_would_not_fit_a_record(scene):
    scene.producer()
    scene.wait(scene.sim.client.set_config("__transaction_state", "max.message.bytes", "2000"))
    outcomes = set()

    for length in range(1790, 1872):
        producer = scene.producer("x" * length, version=1)
        outcomes.add(scene.error_of(producer.add("t")))
        scene.producer("x" * length)  # aborts it

    assert {E.NONE, E.UNKNOWN_SERVER_ERROR} == outcomes
    assert "transaction too large" in str(scene.sim.log)


def test_a_transaction_ends_after_the_limit_was_lowered_below_its_record(scene):
    producer = scene.producer("x" * 500)
    scene.wait(producer.send("t", 0, b"x"))
    scene.wait(scene.sim.client.set_config("__transaction_state", "max.message.bytes", "400"))

    scene.wait(producer.end(commit=True))

    assert [b"x"] == scene.committed()


# -- partitions


def test_a_late_batch_opens_no_transaction_after_the_marker(scene):
    for version, error in ((1, E.TRANSACTION_ABORTABLE), (2, E.INVALID_PRODUCER_EPOCH)):
        producer = scene.producer(version=version)
        scene.wait(producer.send("t", 0, b"x"))
        late = producer.batch("t", 0, b"late")
        scene.wait(producer.end(commit=False))
        end = scene.end_of()

        assert (error, end) == (scene.error_of(producer.produce("t", 0, late)), scene.end_of())


def test_a_verification_from_before_the_marker_is_void(scene):
    producer, node, granted = scene.producer(version=1), scene.sim[0].node, {}
    scene.wait(producer.add("t"))
    partition = node.partitions.get("t", 0)
    node.services.transactions.permits.ask(
        Applicant("id", producer.producer_id, 0, False), [partition], granted.update
    )
    scene.wait(producer.end(commit=False))
    scene.sim.run(0.5)

    with pytest.raises(KafkaError, match="a transaction marker arrived before the batch"):
        partition.append(memoryview(bytearray(producer.batch("t", 0, b"late"))), -1, granted[partition])


def test_the_pass_takes_no_transactional_batch(scene):
    producer, client = scene.producer(), scene.sim.client
    scene.wait(producer.send("t", 0, b"open"))
    for _ in range(3):
        scene.wait(client.produce("t", 0, b"plain"))

    smuggled = client.produce_batch("t", 0, producer.batch("t", 0, b"without its id"))

    assert (E.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, 4) == (scene.error_of(smuggled), scene.end_of())


def test_a_plain_batch_of_a_producer_with_an_open_transaction_is_refused(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"open"))

    plain = producer.batch("t", 0, b"plain", transactional=False)

    assert E.INVALID_TXN_STATE == scene.error_of(producer.produce("t", 0, plain))


def test_a_transaction_begins_at_sequence_zero_and_its_partition_stays_added(scene):
    producer = scene.producer()

    second = producer.batch("t", 0, b"second", base_sequence=1)

    assert E.OUT_OF_ORDER_SEQUENCE_NUMBER == scene.error_of(producer.produce("t", 0, second))
    assert [("t", [0])] == [(each.topic, each.partitions) for each in scene.wait(producer.describe()).topics]


def test_a_retried_batch_of_a_transaction_is_stored_once(scene):
    producer = scene.producer()
    batch = producer.batch("t", 0, b"once")

    assert [0, 0] == [scene.wait(producer.produce("t", 0, batch)) for _ in range(2)]


@pytest.mark.parametrize(
    "other, error",
    [("missing", E.UNKNOWN_TOPIC_OR_PARTITION), ("__transaction_state", E.TOPIC_AUTHORIZATION_FAILED)],
)
def test_no_partition_is_added_if_one_is_refused(scene, other, error):
    producer = scene.producer(version=1)
    request = messages.AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="id",
        v3_and_below_producer_id=producer.producer_id,
        v3_and_below_topics=[
            messages.AddPartitionsToTxnTopic(name=name, partitions=[0]) for name in ("t", other)
        ],
    )

    results = scene.wait(scene.sim.client.ask(scene.sim[0], request, 3)).results_by_topic_v3_and_below

    assert [E.OPERATION_NOT_ATTEMPTED, error] == [
        each.results_by_partition[0].partition_error_code for each in results
    ]
    assert "Empty" == scene.wait(producer.describe()).transaction_state


def test_a_retried_request_to_add_a_partition_waits_until_the_first_request_is_on_disk(scene):
    sim, producer = scene.sim, scene.producer(version=1)
    reconnected = SimProducer(sim.new_client("reconnected"), producer.name, version=1)
    reconnected.producer_id, reconnected.epoch = producer.producer_id, producer.epoch
    scene.wait(producer.add("t"))
    syncs = sim[0].threads.pools["sync"].work
    syncs.hold()

    requests = [sim.spawn(each.add("u")) for each in (producer, reconnected)]
    sim.run(0.5)
    assert [False, False] == [each.done() for each in requests]

    syncs.release()
    assert [E.NONE, E.NONE] == [scene.error_of(each) for each in requests]


def test_a_broker_of_kafka_can_verify_partitions(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"x"))
    asked = messages.AddPartitionsToTxnTransaction(
        transactional_id="id",
        producer_id=producer.producer_id,
        verify_only=True,
        topics=[messages.AddPartitionsToTxnTopic(name=name, partitions=[0]) for name in "tu"],
    )

    response = scene.wait(
        scene.sim.client.ask(scene.sim[0], messages.AddPartitionsToTxnRequest(transactions=[asked]))
    )

    results = response.results_by_transaction[0].topic_results
    assert [E.NONE, E.TRANSACTION_ABORTABLE] == [
        each.results_by_partition[0].partition_error_code for each in results
    ]


def test_requests_of_very_many_partitions_are_answered_like_small_ones(scene, monkeypatch):
    monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    for version in (1, 2):
        producer = scene.producer(version=version)
        scene.wait(producer.send("t", 0, b"%d" % version))
        scene.wait(producer.send_offset("g", "t", version))
        scene.wait(producer.end(commit=True))

    assert ([b"1", b"2"], 2) == (scene.committed(), scene.offset())


@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_a_produce_of_very_many_partitions_adds_them_slice_by_slice(scene, monkeypatch):
    producer, asked = scene.producer(version=2), []
    permits = scene.sim[0].node.services.transactions.permits
    ask = permits.ask
    monkeypatch.setattr("kbroker.cooperative.SLICE", 1)
    monkeypatch.setattr(
        permits, "ask", lambda who, some, done: (asked.append(len(some)), ask(who, some, done))
    )
    batches = [(name, [(0, producer.batch(name, 0, b"x"))]) for name in "tu"]
    request = produce_batches(batches, timeout_ms=5000, transactional_id=producer.name)

    scene.wait(
        producer.call(request, lambda response: response.responses[1].partition_responses[0], version=12)
    )
    scene.wait(producer.end(commit=True))

    assert ([1, 1], [b"x"], [b"x"]) == (asked, scene.committed("t"), scene.committed("u"))


# -- markers


def test_a_late_marker_does_not_end_the_next_transaction(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"first"))
    scene.wait(producer.end(commit=False))
    scene.wait(producer.send("t", 0, b"second"))

    for epoch in (0, 1):
        assert E.INVALID_PRODUCER_EPOCH == scene.write_marker(
            producer, producer_epoch=epoch, transaction_version=2
        )

    scene.wait(producer.end(commit=True))
    assert [b"second"] == scene.committed()


def test_a_doubled_marker_changes_nothing(scene):
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"kept"))
    scene.wait(producer.end(commit=True))

    assert E.NONE == scene.write_marker(producer, transaction_result=True, transaction_version=2)
    assert (3, [b"kept"]) == (scene.end_of(), scene.committed())


def test_an_old_coordinator_is_fenced(scene):
    producer = scene.producer(version=1)
    assert E.NONE == scene.write_marker(producer, coordinator_epoch=5)
    producer.retries = False

    assert E.TRANSACTION_COORDINATOR_FENCED == scene.write_marker(producer, coordinator_epoch=4)
    assert E.NOT_ENOUGH_REPLICAS == scene.error_of(producer.send("t", 0, b"with the old one's consent"))
    assert 1 == scene.end_of()


# -- what tools see


def test_describe_producers_names_the_open_transaction(scene):
    scene.wait(scene.sim.client.produce("t", 0, b"plain"))
    producer = scene.producer()
    scene.wait(producer.send("t", 0, b"open"))
    request = messages.DescribeProducersRequest(
        topics=[messages.TopicRequest(name="t", partition_indexes=[0, 1])]
    )

    known, unknown = scene.wait(scene.sim.client.ask(scene.sim[0], request)).topics[0].partitions

    [found] = known.active_producers
    assert (producer.producer_id, 0, 0) == (found.producer_id, found.producer_epoch, found.last_sequence)
    assert (-1, 1) == (found.coordinator_epoch, found.current_txn_start_offset)
    assert E.UNKNOWN_TOPIC_OR_PARTITION == unknown.error_code


@pytest.mark.parametrize(
    "filters, expected",
    [
        ({}, ["billing-1", "idle"]),
        ({"state_filters": ["Ongoing", "Wrong"]}, ["billing-1"]),
        ({"state_filters": ["Wrong"]}, []),
        ({"producer_id_filters": "of idle"}, ["idle"]),
        ({"duration_filter": 1000, "state_filters": ["Ongoing"]}, ["billing-1"]),
        ({"duration_filter": 9000, "state_filters": ["Ongoing"]}, []),
        ({"transactional_id_pattern": r"(billing|orders)-\d+"}, ["billing-1"]),
        ({"transactional_id_pattern": r"billing(-\d+)+"}, ["billing-1"]),
        ({"transactional_id_pattern": "bill"}, []),
        ({"transactional_id_pattern": "(?i).*L[*+e].*"}, ["idle"]),
        *(
            ({"transactional_id_pattern": pattern}, E.INVALID_REGULAR_EXPRESSION)
            for pattern in ("(", r"(a)\1", "(?=a)a", "a" * 1001)
        ),
    ],
    ids=lambda each: str(each)[:50],
)
def test_list_transactions_filters(scene, filters, expected):
    idle = scene.producer("idle")
    if "producer_id_filters" in filters:
        filters = {"producer_id_filters": [idle.producer_id]}
    scene.wait(scene.producer("billing-1").send("t", 0, b"x"))
    scene.sim.run(2)

    found = scene.wait(scene.sim.client.ask(scene.sim[0], messages.ListTransactionsRequest(**filters)))

    assert expected == (
        found.error_code or sorted(each.transactional_id for each in found.transaction_states)
    )
    assert [
        each for each in filters.get("state_filters", ()) if each == "Wrong"
    ] == found.unknown_state_filters


def test_clients_are_told_of_transaction_version_2(scene):
    request = ApiVersionsRequest(client_software_name="a", client_software_version="1")

    found = scene.wait(scene.sim.client.ask(scene.sim[0], request))

    assert (
        2 == {each.name: each.max_version_level for each in found.finalized_features}["transaction.version"]
    )


def test_a_producer_with_an_open_transaction_does_not_expire(scene):
    sim, producer = scene.sim, scene.producer(timeout_ms=600_000)
    two_days_ago = sim.client.now_ms - 2 * 86_400_000
    with patch.object(type(sim.client), "now_ms", two_days_ago):
        scene.wait(producer.send("t", 0, b"aborted"))
    partition = sim[0].node.partitions.get("t", 0)

    sim[0].process.inside(lambda: partition.retain(sim.client.now_ms))
    scene.restart(clean=True)
    scene.wait(producer.end(commit=False))
    scene.wait(sim.client.produce("t", 0, b"kept"))

    assert [b"kept"] == scene.committed()


def sender_with_small_limit(scene, software, first=0):
    """Return a producer whose batches may have 500 bytes, and a function that sends a batch with a sequence number."""
    scene.wait(scene.sim.client.set_config("t", "max.message.bytes", "500"))
    producer = scene.producer(version=1)
    producer.retries = False
    if software:
        named = ApiVersionsRequest(client_software_name=software, client_software_version="1")
        scene.wait(producer.client.ask(scene.sim[0], named, 3))
    scene.wait(producer.add("t"))

    def produce(number, *values):
        batch = build_batch(
            [record(each, timestamp=producer.client.now_ms) for each in values],
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            base_sequence=first + number,
            transactional=True,
        )
        return producer.produce("t", 0, batch)

    return producer, produce


@pytest.mark.parametrize(("software", "records"), [("librdkafka", 2), ("apache-kafka-java", 1), ("", 1)])
def test_a_first_batch_that_is_too_large_and_will_not_be_split_holds_up_no_other(scene, software, records):
    producer, produce = sender_with_small_limit(scene, software)
    assert E.MESSAGE_TOO_LARGE == scene.error_of(produce(0, *[bytes(600)] * records))

    assert 0 == scene.wait(produce(records, b"next"))

    scene.wait(producer.end(commit=True))
    assert [b"next"] == scene.committed()


@pytest.mark.parametrize("software", ["apache-kafka-java", ""])
@pytest.mark.parametrize("first", [0, 40], ids=["new", "forgotten"])
def test_no_batch_overtakes_a_first_batch_that_is_too_large_and_is_sent_again_in_parts(
    scene, first, software
):
    producer, produce = sender_with_small_limit(scene, software, first)

    assert E.MESSAGE_TOO_LARGE == scene.error_of(produce(0, bytes(300), bytes(300)))
    assert E.MESSAGE_TOO_LARGE == scene.error_of(produce(2, bytes(300), bytes(300)))
    for number in (1, 2, 3):
        assert E.OUT_OF_ORDER_SEQUENCE_NUMBER == scene.error_of(produce(number, b"in flight"))
    assert [0, 1, 2, 3] == [scene.wait(produce(number, b"%d" % number)) for number in range(4)]
    assert not scene.sim[0].node.partitions.refused_batches.refused
    scene.wait(producer.end(commit=True))

    assert [b"0", b"1", b"2", b"3"] == scene.committed()


def test_a_producer_that_aborts_after_a_batch_that_is_too_large_is_not_held_up(scene):
    producer, produce = sender_with_small_limit(scene, "")
    assert E.MESSAGE_TOO_LARGE == scene.error_of(produce(0, bytes(300), bytes(300)))
    scene.wait(producer.end(commit=False))

    scene.wait(producer.send("t", 0, b"small"))
    scene.wait(producer.end(commit=True))

    assert [b"small"] == scene.committed()


def test_a_coordinator_that_stops_responds_to_every_waiting_request(scene):
    sim = scene.sim
    scene.wait(scene.producer().send("t", 0, b"open"))
    successors = [SimProducer(sim.new_client(name), "id") for name in "abc"]
    sim[0].disk_seconds = 1
    for each in successors:
        each.retries = False
    waiting = [sim.spawn(each.init()) for each in successors]
    sim.run(0.1)
    assert not any(each.done() for each in waiting)

    sim[0].node.services.transactions.stop()
    sim.run(0.1)

    assert [E.NOT_COORDINATOR] * 3 == [each.exception().code for each in waiting]

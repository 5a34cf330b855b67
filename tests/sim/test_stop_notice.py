"""A stopping broker moves its leaders, and keeps serving as a follower while its consumers find the new ones."""

from contextlib import contextmanager
from itertools import count

import pytest

from kbroker.coordination.state_machine_loading import Loading
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.groups import FindCoordinatorRequest, HeartbeatRequest
from kbroker.protocol.messages.offsets import OffsetFetchRequest
from kbroker.protocol.messages.own import DescribeRefusalsRequest
from kbroker.storage.pacing.admission import Admission
from tests.sim.broker import PORT
from tests.sim.client import records_in
from tests.sim.cluster import SimCluster
from tests.sim.stops import NOTICE, WAITING, connect_consumer, keep_writing, seconds_of_stop
from tests.support.raw_client import fetch_request

NAMED = ApiVersionsRequest(client_software_name="librdkafka", client_software_version="2.0")


@contextmanager
def cluster(size=3, options=None, *, client_listener=False):
    """Yield a cluster in which broker N leads partition N of the topic "t"."""
    with SimCluster(size, options=NOTICE | (options or {})) as sim:
        for broker in sim.brokers if client_listener else ():
            broker.options["listeners"] += f",CLIENTS://{broker.ip}:9999"
            broker.options["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,CLIENTS:PLAINTEXT"
        sim.start()
        replicas = [[(first + each) % size for each in range(3)] for first in range(size)]
        sim.wait(sim.client.create_topic("t", replicas=replicas))
        yield sim


@pytest.fixture
def sim():
    with cluster() as sim:
        yield sim
        print(sim.log)


def begin_wait(sim):
    """Stop broker 0, and return its consumer once the broker is waiting."""
    consumer = connect_consumer(sim)
    sim[0].stop()
    sim.until(lambda: sim[0].lines(WAITING), 1)
    return consumer


def group_of_broker_0(sim):
    """Return a group that has committed offset 7."""
    names = (f"group {number}" for number in count())
    for name in names:
        sim.wait(sim.client.commit(name, "t", 0, 7))
        if sim.wait(sim.client.coordinator(name)) is sim[0]:
            break
    return name


def group_with_coordinator_0(sim):
    """Return a group that broker 0 coordinates, without connecting to that broker."""
    for name in (f"group {number}" for number in count()):
        if 0 == sim.wait(sim.client.call(FindCoordinatorRequest(key=name), at=sim[1])).node_id:
            break
    return name


def error_of(sim, request):
    with pytest.raises(KafkaError) as raised:
        sim.wait(request)
    return raised.value.code


@pytest.mark.quick
def test_a_stopping_broker_stays_in_metadata_and_redirects_its_consumers(sim):
    group = group_of_broker_0(sim)
    consumer = begin_wait(sim)
    sim.run(5.5)

    metadata = sim.wait(consumer.metadata("t", at=sim[0]))
    heartbeat = sim.wait(consumer.ask(sim[0], HeartbeatRequest(group_id=group, member_id="member")))

    assert {0, 1, 2} == {each.node_id for each in metadata.brokers}
    assert [1, 1, 2] == [each.leader_id for each in metadata.topics[0].partitions]
    assert ErrorCode.NOT_COORDINATOR == heartbeat.error_code
    assert "the broker is stopping" == sim[0].node.health.why_not_ready
    assert "kbroker.stop.notice.ms" in sim[0].lines(WAITING)[0]
    sim.until(lambda: not sim[0].running, 1)


def listed_for(sim, software, at):
    """Return the brokers in the Metadata response to a client library."""
    client = sim.new_client(software)
    sim.wait(client.ask(at, ApiVersionsRequest(client_software_name=software, client_software_version="3.0")))
    metadata = sim.wait(client.metadata("t", at=at))
    listed = {each.node_id for each in metadata.brokers}
    assert metadata.controller_id in listed
    return listed


def test_only_kafka_python_does_not_see_a_stopping_broker_until_it_is_back(sim):
    begin_wait(sim)
    sim.run(0.5)

    assert {1, 2} == listed_for(sim, "kafka-python", sim[1]) == listed_for(sim, "kafka-python", sim[2])
    assert {0, 1, 2} == listed_for(sim, "librdkafka", sim[1])

    sim.stop(sim[0])
    sim.start(sim[0])
    sim.until(lambda: 0 in sim[1].node.cluster.state.unfenced)
    assert {0, 1, 2} == listed_for(sim, "kafka-python", sim[1])


def test_kafka_python_sees_a_stopping_broker_while_that_leads_a_partition(sim):
    sim.wait(sim.client.create_topic("single", replicas=[[0]]))
    begin_wait(sim)
    sim.run(0.5)
    assert {0, 1, 2} == listed_for(sim, "kafka-python", sim[1])

    sim.wait(sim.client.delete_topic("single"))
    sim.run(0.5)

    assert {1, 2} == listed_for(sim, "kafka-python", sim[1])


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_no_record_is_lost_or_duplicated_by_the_move_or_by_an_interrupted_wait(sim, acks, end):
    sim.network.latency = (0.01, 0.02)  # so that records are in flight at the move
    acknowledged = keep_writing(sim, 1, acks)
    begin_wait(sim)
    sim.run(1)

    getattr(sim[0], end)()
    sim.run(1)

    expected = list(acknowledged)
    assert expected == sim.wait(sim.client.values("t"))[: len(expected)]


def test_a_broker_with_only_producers_does_not_wait(sim):
    keep_writing(sim, 3)

    assert seconds_of_stop(sim, sim[0]) < 1


@pytest.mark.parametrize(
    ("options", "seconds"),
    [
        ({"kbroker.stop.notice.ms": "0"}, 0),
        ({"kbroker.stop.timeout.ms": "8000"}, 2),
        ({"kbroker.stop.notice.ms": "600000"}, 12.5),
    ],
)
def test_the_wait_is_limited_by_its_option_and_by_the_stop_timeout(options, seconds):
    with cluster(3, options) as sim:
        connect_consumer(sim)

        assert seconds <= seconds_of_stop(sim, sim[0]) < seconds + 1


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("skew", [0, 0.1])
def test_a_whole_cluster_stops_without_waiting(size, skew):
    with cluster(size) as sim:
        connect_consumer(sim)
        for broker in sim.brokers:
            broker.stop()
            sim.run(skew)

        sim.until(lambda: not any(each.running for each in sim.brokers), 1)


def test_a_broker_whose_stop_ends_the_majority_does_not_wait(sim):
    connect_consumer(sim)
    sim.stop(sim[0])

    assert seconds_of_stop(sim, sim[1]) < 1


def test_a_move_that_the_voters_do_not_confirm_is_given_up(sim):
    connect_consumer(sim)
    sim[1].pause()
    sim[2].pause()

    sim[0].stop()

    sim.until(lambda: sim[0].lines("stopping without waiting for consumers"), 2.1)


@pytest.mark.parametrize("broker", range(3))
def test_the_attempt_to_wait_does_not_prolong_a_stop_among_frozen_peers(broker):
    def seconds(options):
        with cluster(3, options) as sim:
            connect_consumer(sim)
            for each in sim.others(sim[broker]):
                each.pause()
            return seconds_of_stop(sim, sim[broker])

    assert seconds({}) < seconds({"kbroker.stop.notice.ms": "0"}) + 0.1


def test_only_the_waiting_broker_reports_that_it_is_stopping(sim):
    consumer = begin_wait(sim)

    responses = [sim.wait(consumer.ask(each, DescribeRefusalsRequest())) for each in sim.brokers]

    assert [True, False, False] == [each.is_stopping for each in responses]


@pytest.mark.parametrize(
    "why", ["second signal", "disconnected", "moved back", "not a majority", "saturated"]
)
def test_the_wait_ends_early(sim, monkeypatch, why):
    consumer = begin_wait(sim)
    sim.run(1)

    {
        "second signal": sim[0].stop,
        "disconnected": consumer.disconnect,
        "moved back": lambda: sim.wait(sim.client.elect_preferred("t", 0, at=sim[1])),
        "not a majority": sim[2].kill,
        "saturated": lambda: monkeypatch.setattr(Admission, "is_saturated", True),
    }[why]()

    sim.until(lambda: not sim[0].running, 4)
    assert why in sim[0].lines("finished waiting for consumers")[0]
    assert sim[0].error is None


def test_only_consumers_and_named_clients_that_get_responses_stay_connected_at_the_move(sim):
    clients = {name: sim.new_client(name) for name in ("named", "acks=0", "unnamed", "bootstrap")}
    for name in ("named", "acks=0"):
        sim.wait(clients[name].ask(sim[0], NAMED, 3))
    for name, acks in (("named", 1), ("acks=0", 0), ("unnamed", 1)):
        sim.spawn(clients[name].produce("t", 0, b"value", acks=acks, at=sim[0]))
    sim.wait(clients["bootstrap"].metadata("t", at=sim[0]))
    sim.run(0.1)

    begin_wait(sim)

    client_ids = {each.context.client_id for each in sim[0].node.connections}
    assert {"consumer", "named"} == client_ids & {"consumer", *clients}


def test_the_connection_on_which_kafka_go_polls_for_metadata_stays_open_at_the_move(sim):
    first_versions = {"kafka-go metadata": 0, "kafka-go writer": 0, "KafkaJS bootstrap": 2}
    clients = {name: sim.new_client(name) for name in first_versions}
    for name, version in first_versions.items():
        sim.wait(clients[name].ask(sim[0], ApiVersionsRequest(), version))
        sim.wait(clients[name].metadata("t", at=sim[0]))
    sim.wait(clients["kafka-go writer"].produce("t", 0, b"value", at=sim[0]))
    sim.run(0.1)

    begin_wait(sim)

    client_ids = {each.context.client_id for each in sim[0].node.connections}
    assert {"kafka-go metadata"} == client_ids & clients.keys()


def test_an_unnamed_client_gets_the_response_to_a_request_that_arrived_during_the_move(sim):
    sim.network.latency = (0.01, 0.02)
    producer = sim.new_client("producer")
    sim.wait(producer.produce("t", 0, b"before"))
    connect_consumer(sim)
    sim[0].stop()
    sim.until(lambda: sim[0].node.partitions.is_leaving)

    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == error_of(sim, producer.produce("t", 0, b"during", at=sim[0]))


@pytest.mark.parametrize(
    ("has_client_listener", "unnamed_use", "open_ports"),
    [(False, False, []), (True, False, [PORT]), (True, True, [])],
    ids=["one listener", "separate listener", "listener that unnamed clients share"],
)
def test_a_waiting_broker_keeps_only_a_separate_inter_broker_listener_open(
    has_client_listener, unnamed_use, open_ports
):
    with cluster(3, client_listener=has_client_listener) as sim:
        consumer = sim.new_client("consumer")
        sim.wait(consumer.ask(sim[0], NAMED, 3))
        sim.wait(consumer.fetch("t", 0, 0))
        sim.wait(sim.new_client("probe").metadata(at=sim[0]))
        if unnamed_use:
            sim.wait(sim.client.produce("t", 0, b"value"))

        sim[0].stop()
        sim.until(lambda: sim[0].lines(WAITING), 1)

        assert open_ports == [port for ip, port in sim.network.listening if ip == sim[0].ip]
        assert bool(open_ports) == sim[0].node.partitions.has_lease()


@pytest.mark.parametrize("is_controller", [True, False])
def test_admin_clients_are_sent_to_a_controller_that_accepts_connections(sim, is_controller):
    connect_consumer(sim)
    stopping = sim.controller() if is_controller else sim.others(sim.controller())[0]
    stopping.stop()
    sim.until(lambda: stopping.lines(WAITING), 1)

    controllers = {sim.wait(sim.client.metadata(at=each)).controller_id for each in sim.others(stopping)}

    assert [sim.controller().id] == list(controllers) != [stopping.id]
    sim.run(5)
    assert stopping.running


def leaders_of_new_topic(sim, name):
    sim.wait(sim.client.create_topic(name, 6, 3, at=sim[1]))
    partitions = sim[1].state.topics[name].partitions
    assert {3} == {len(each.replicas) for each in partitions}
    return {each.leader for each in partitions}


def test_a_waiting_broker_leads_no_new_partition_until_it_has_restarted(sim):
    begin_wait(sim)
    assert {1, 2} == leaders_of_new_topic(sim, "early")
    sim.run(5)
    assert sim[0].running
    assert {1, 2} == leaders_of_new_topic(sim, "late")

    sim.until(lambda: not sim[0].running)
    sim.start(sim[0])

    assert {0, 1, 2} == leaders_of_new_topic(sim, "after")


def test_a_broker_that_was_drained_without_a_restart_leads_new_partitions_again(sim):
    sim[0].process.inside(lambda: sim[0].node.membership.move_leaders(lambda *_: None))
    sim.run(1)
    assert {1, 2} == leaders_of_new_topic(sim, "early")

    sim.run(8)

    assert {0, 1, 2} == leaders_of_new_topic(sim, "late")


@pytest.mark.parametrize("peer", [1, 2])
def test_a_waiting_broker_repairs_a_broken_link_and_is_not_fenced(sim, peer):
    acknowledged = keep_writing(sim, 1)
    begin_wait(sim)
    sim.run(1)

    assert sim.break_connections(sim[0], sim[peer])
    sim.run(1)

    assert not [line for each in sim.brokers for line in each.lines("broker fenced")]
    sim.until(lambda: not sim[0].running, 6)
    expected = list(acknowledged)
    assert expected == sim.wait(sim.client.values("t"))[: len(expected)]
    assert sim[0].error is None


def test_a_waiting_broker_that_is_fenced_without_noticing_commits_and_reports_nothing_stale(sim):
    consumer = begin_wait(sim)
    consumer.timeout_seconds = 0.5
    # The stopping broker leads the partitions that are created during its wait, including one of the offsets topic.
    sim.wait(sim.client.create_topic("new", replicas=[[0, 1, 2]], at=sim[1]))
    group = group_with_coordinator_0(sim)
    sim.run(0.5)
    assert 0 == sim.wait(consumer.produce("new", 0, b"before", at=sim[0]))

    # The other brokers see their connections break and the port refuse them. The stopping broker sees only silence.
    broken = [
        sock
        for other in sim.others(sim[0])
        for sock in other.net.sockets
        if sock.getpeername()[0] == sim[0].ip
    ]
    release = sim.network.hold(lambda sender: sender in broken or sender.peer in broken)
    for sock in broken:
        sock.reset()
    sim.until(lambda: 0 not in sim[1].state.unfenced, 0.5)
    assert 1 == sim.wait(sim.client.produce("new", 0, b"after", at=sim[1]))
    sim.wait(sim.client.commit(group, "new", 0, 2, at=sim[1]))

    assert 0 in sim[0].state.unfenced
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == error_of(sim, consumer.list_offset("new", 0, at=sim[0]))
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == error_of(sim, consumer.fetch("new", 0, 2, at=sim[0]))
    assert ErrorCode.NOT_COORDINATOR == error_of(sim, consumer.committed(group, "new", 0, at=sim[0]))
    assert ErrorCode.REQUEST_TIMED_OUT == error_of(sim, consumer.produce("new", 0, b"stale", at=sim[0]))
    release()
    sim.until(lambda: not sim[0].running)
    sim.start(sim[0])
    assert [b"before", b"after"] == sim.wait(sim.client.values("new"))


def test_background_writes_are_paced_during_the_wait_and_not_afterwards(sim):
    keep_writing(sim, 3)
    pacer = sim[0].node.directory.pacer
    begin_wait(sim)
    sim.run(5)
    assert pacer.paces_bulk()

    sim.until(lambda: sim[0].lines("finished waiting for consumers"), 2)

    assert (True, False) == (sim[0].running, pacer.paces_bulk())


def test_the_stopping_broker_closes_the_connection_of_an_offset_fetch_for_a_moved_group(sim):
    request = OffsetFetchRequest(group_id=group_of_broker_0(sim), topics=None)
    consumer = begin_wait(sim)

    with pytest.raises(KafkaError):
        sim.wait(consumer.ask(sim[0], request, 7), 1)
    errors = {sim.wait(sim.client.ask(each, request, 7)).error_code for each in sim.others(sim[0])}
    assert {ErrorCode.NONE, ErrorCode.NOT_COORDINATOR} == errors


@pytest.mark.parametrize(
    ("seconds", "error"), [(1, ErrorCode.NONE), (3, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)]
)
def test_the_new_coordinator_delays_requests_while_it_loads_the_group(sim, monkeypatch, seconds, error):
    group, start, loads = group_of_broker_0(sim), Loading.start, []
    monkeypatch.setattr(Loading, "start", lambda loading: loads.append(loading))
    consumer = begin_wait(sim)
    sim.run(0.1)
    coordinator = sim.wait(consumer.coordinator(group))
    sim.scheduler.after(seconds, lambda: start(*loads), coordinator.process)

    response = sim.wait(consumer.ask(coordinator, OffsetFetchRequest(group_id=group, topics=None), 7))

    assert error == response.error_code


def test_only_the_stopping_follower_lets_a_fetch_wait_at_its_end(sim):
    consumer = begin_wait(sim)
    request = fetch_request("t", 0, max_wait_ms=3000)
    fetches = [sim.spawn(consumer.ask(sim[id], request, 12)) for id in (0, 2)]
    sim.run(0.1)

    sim.wait(sim.client.produce("t", 0, b"new"))

    stopping, other = (sim.wait(each).responses[0].partitions[0] for each in fetches)
    assert [b"new"] == [each.value for each in records_in(stopping.records)]
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == other.error_code


def test_an_idle_fetch_gets_its_response_before_the_broker_stops(sim):
    consumer = begin_wait(sim)
    sim.run(2)

    response = sim.wait(consumer.ask(sim[0], fetch_request("t", 0, max_wait_ms=5000), 12), 1)

    assert ErrorCode.NONE == response.responses[0].partitions[0].error_code

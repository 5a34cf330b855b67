"""The connections of a `Cluster` and an `ExternalBroker`: when they are reused, and what does not disturb them."""

import asyncio
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from kbroker.client.connection import Connection
from kbroker.testing import Broker, Cluster, ExternalBroker, FaultyBroker, client_thread, remote_broker
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def opened(monkeypatch):
    """The connections that the test has opened. The clients run in this process, as in a frozen executable."""
    connections, open_connection = [], Connection.__init__

    def noted(connection, *given):
        open_connection(connection, *given)
        if threading.current_thread().name == "kbroker-client":
            connections.append(connection)

    monkeypatch.setattr(remote_broker, "can_start", lambda: False)
    monkeypatch.setattr(Connection, "__init__", noted)
    return connections


@pytest.fixture
def external(kafka_faults):
    with ExternalBroker(kafka_faults.bootstrap_servers) as one:
        yield one


def still_open(connections):
    return [each for each in connections if each.open]


def connections_of(broker, api):
    return [each.connection for each in broker.requests(api)]


@pytest.mark.parametrize("secure", [True, False])
def test_connections_are_reused_until_a_broker_is_killed_restarted_paused_or_stopped(opened, secure):
    with Cluster(1, secure=secure) as cluster:
        cluster.create_topic("t", 3)
        for interrupt, recover in (
            (cluster.kill, cluster.start),
            (cluster.restart, None),
            (cluster.pause, cluster.resume),
        ):
            cluster.produce("t", "first")
            before = list(opened)
            cluster.produce("t", "second")
            cluster.records("t")
            assert (before, 1) == (opened, len(still_open(opened)))

            interrupt()

            assert [] == still_open(before)
            if recover:
                recover()
        assert 6 == len(cluster.records("t"))
    assert [] == still_open(opened)


def test_the_connections_to_fewer_brokers_are_closed_when_a_broker_is_added(opened):
    with Cluster(2) as cluster:
        before = list(opened)

        cluster.add_broker()

        assert ([], 3) == (still_open(before), len(still_open(opened)))


def test_threads_use_one_cluster_at_the_same_time():
    with Cluster(1, secure=True) as cluster:
        cluster.create_topic("t")
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda number: cluster.produce("t", str(number)), range(100)))

        assert list(range(100)) == sorted(int(each.value) for each in cluster.records("t"))


def test_a_waiting_call_holds_up_no_other_and_closes_its_connection_after_a_stop(
    opened, kafka_faults, external
):
    external.create_topic("t")
    kafka_faults.delay("Produce", 1)
    with ThreadPoolExecutor(1) as thread:
        written = thread.submit(external.produce, "t", "one")
        eventually(lambda: kafka_faults.requests("Produce"), "the request")

        assert ["t"] == external.topics()
        external.stop()

        assert 1 == len(written.result(LIMIT_S))
    assert connections_of(kafka_faults, "Produce")[0] != connections_of(kafka_faults, "Metadata")[-1]
    assert [] == still_open(opened)


def test_a_call_without_a_response_times_out_and_the_next_does_not_wait_behind_it(
    opened, kafka_faults, external, monkeypatch
):
    kafka_faults.delay("Metadata", 10 * LIMIT_S)
    with monkeypatch.context() as patch:
        patch.setattr(client_thread, "SECONDS_MAX", 0.1)
        with pytest.raises(TimeoutError, match="did not respond"):
            external.topics()
    eventually(lambda: not still_open(opened), "the close")
    eventually(lambda: kafka_faults.requests("Metadata")[1:], "the request")

    assert [] == external.topics()


def test_a_connection_that_the_broker_has_closed_is_replaced(opened):
    with Cluster(1, connections_max_idle_ms=1000) as cluster:
        cluster.create_topic("t")
        eventually(lambda: not still_open(opened))

        assert ["t"] == cluster.topics()


def test_a_login_that_has_expired_is_renewed():
    with Cluster(1, secure=True, connections_max_reauth_ms=1500) as cluster:
        cluster.produce("t", "a")
        time.sleep(1.6)

        cluster.produce("t", "b")

        assert 2 == len(cluster.records("t"))


def test_stop_closes_the_connections_in_the_broker_process(kafka_faults, external):
    external.topics()
    external.stop()
    external.topics()

    first, second, third = connections_of(kafka_faults, "Metadata")
    assert first == second != third


def test_a_new_topic_is_returned_only_once_its_last_leader_serves_it(kafka_faults, external):
    fault = kafka_faults.error("ListOffsets", "NOT_LEADER_OR_FOLLOWER", partition=2, times=2)

    external.create_topic("t", 3)

    assert (2, None) == (fault.hits, kafka_faults.requests("ListOffsets")[-1].error)


def test_an_external_cluster_may_be_replaced_at_its_address():
    with Broker() as broker, ExternalBroker(broker.bootstrap_servers) as external:
        external.create_topic("old")
        port = int(broker.bootstrap_servers.rpartition(":")[2])
        broker.stop()
        with Broker(port=port):
            external.create_topic("new")

            assert ["new"] == external.topics()


def test_a_cluster_does_not_use_the_addresses_that_its_brokers_advertise():
    with Cluster(1, advertised_listeners="PLAINTEXT://127.0.0.1:{port:CLOSED}") as cluster:
        assert cluster.produce("t", "one") == cluster.records("t")
        assert 1 == cluster.lag("billing", "t")


def test_a_paused_broker_is_never_asked():
    with Cluster(3, offsets_topic_num_partitions=1, broker_session_timeout_ms=600_000) as cluster:
        cluster.create_topic("t", replication_factor=1)
        paused = min({0, 1, 2} - {cluster.controller()})
        cluster.move_leader("t", to=cluster.controller())
        cluster.move_coordinator("billing", to=paused)
        cluster.pause(paused)

        assert cluster.produce("t", "one") == cluster.records("t")
        with pytest.raises(TimeoutError, match=f"not available: broker {paused} is stopped or paused"):
            cluster.wait_until_consumed("billing", "t", timeout=0)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_external", [False, True])
def test_a_forked_child_uses_the_methods_at_the_same_time_as_its_parent(is_external):
    with Cluster(1, secure=not is_external) as cluster:
        kafka = ExternalBroker(cluster.bootstrap_servers) if is_external else cluster
        kafka.create_topic("t", 2)

        def write(partition):
            return [kafka.produce("t", "one", partition=partition)[0].offset for _ in range(20)] == [
                *range(20)
            ]

        if not (child := os.fork()):
            try:
                os._exit(0 if write(0) else 1)
            finally:
                os._exit(2)

        assert (True, 0) == (write(1), os.waitpid(child, 0)[1])
        assert 40 == len(kafka.records("t"))
        kafka.stop()


async def test_an_external_broker_works_in_an_event_loop_without_sockets_or_a_clock(external, monkeypatch):
    with monkeypatch.context() as patch:
        for module, name in (socket, "socket"), (time, "monotonic"), (asyncio, "open_connection"):
            patch.setattr(module, name, lambda *_: pytest.fail("the test's patch was used"))

        assert external.produce("t", "one") == external.wait_for_records("t")


def test_an_external_broker_outlasts_a_killed_broker_process(monkeypatch):
    with FaultyBroker() as broker:
        monkeypatch.setattr("kbroker.testing.process._slots", {})  # keeps the broker's own process alive
        with ExternalBroker(broker.bootstrap_servers) as external:
            external.create_topic("t")
            os.kill(remote_broker.own_process().pid, signal.SIGKILL)

            with pytest.raises(ConnectionError, match="was killed"):
                external.topics()
            external.reset()

        remote_broker.own_process().close()
        assert [] == broker.topics()

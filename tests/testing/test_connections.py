"""The methods of a `Cluster` reuse their connections, but never one that may be unusable."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from kbroker.testing import Cluster, ExternalBroker
from kbroker.testing.external import Wire
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def opened(monkeypatch):
    """The connections that the test has opened."""
    wires, open_wire = [], Wire.__init__

    def noted(wire, *given):
        open_wire(wire, *given)
        wires.append(wire)

    monkeypatch.setattr(Wire, "__init__", noted)
    return wires


def still_open(wires):
    return [wire for wire in wires if wire._sock.fileno() >= 0]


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


def test_threads_use_separate_connections_and_a_borrowed_one_is_closed_after_the_stop(opened):
    with Cluster(1, secure=True) as cluster:
        cluster.create_topic("t")
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda number: cluster.produce("t", str(number)), range(100)))

        assert list(range(100)) == sorted(int(each.value) for each in cluster.records("t"))
        assert len(still_open(opened)) <= 4

        with cluster._client_of(cluster[0]) as client:
            client.topics()
            cluster.stop()
            assert 1 == len(still_open(opened))
    assert [] == still_open(opened)


def test_a_connection_that_the_broker_has_closed_is_replaced(opened):
    with Cluster(1, connections_max_idle_ms=1000) as cluster:
        cluster.create_topic("t")
        eventually(lambda: all(wire.ended() for wire in opened))

        assert ["t"] == cluster.topics()


def test_a_connection_whose_login_expires_is_not_kept(opened):
    with Cluster(1, secure=True, connections_max_reauth_ms=600_000) as cluster:
        cluster.produce("t", "a")

        assert (True, []) == (bool(opened), still_open(opened))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_external", [False, True])
def test_a_forked_child_opens_its_own_connections_and_leaves_its_parents_usable(opened, is_external):
    with Cluster(1, secure=not is_external) as cluster:
        kafka = ExternalBroker(cluster.bootstrap_servers) if is_external else cluster
        kafka.create_topic("t")
        kafka.produce("t", "before")
        count = len(opened)

        if not (child := os.fork()):
            try:
                kafka.produce("t", "child")
            finally:
                os._exit(len(opened) - count)

        assert 1 == os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert [b"before", b"child"] == [each.value for each in kafka.records("t")]
        assert count == len(opened)
        kafka.stop()

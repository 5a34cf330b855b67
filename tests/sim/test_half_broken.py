"""A broker whose network or journal half works gives way to the others, and rejoins afterwards."""

import errno

import pytest

from kbroker.cluster.peers import Channel
from kbroker.cluster.raft import log as raft_log
from kbroker.cluster.raft import transfer
from kbroker.errors import ErrorCode, KafkaError
from kbroker.node.membership import REACHED_SECONDS
from kbroker.protocol.messages import fetch, list_offsets
from tests.sim.client import EARLIEST
from tests.sim.cluster import SimCluster
from tests.sim.replicated import view

SESSION_SECONDS = 9
GROUPS = "__consumer_offsets"
OPTIONS = {"offsets.topic.num.partitions": "1", "leader.imbalance.check.interval.seconds": "5"}

each_role = pytest.mark.parametrize("role", ["controller", "follower"])


@pytest.fixture
def sim():
    with SimCluster(3, named=True, options=OPTIONS) as cluster:
        cluster.start()
        cluster.run(SESSION_SECONDS)  # until then a controller fences no broker for silence
        yield cluster
        print(cluster.log)


def leading(sim, role):
    """Return a broker of this role, which leads the topic t with one record, and the two others."""
    broker = sim.controller() if role == "controller" else sim.others(sim.controller())[0]
    brokers = [broker, *sim.others(broker)]
    sim.wait(sim.client.create_topic("t", replicas=[[each.id for each in brokers]]))
    write(sim, b"first")
    sim.until(lambda: all(map(is_ready, brokers)))
    return brokers


def coordinate_at(sim, broker):
    sim.wait(sim.client.commit("g", "t", 0, 5))
    sim.wait(sim.client.reassign(GROUPS, 0, [each.id for each in (broker, *sim.others(broker))]))
    sim.until(lambda: sim.leader_of(GROUPS) is broker)
    assert 5 == sim.wait(sim.client.committed("g", "t", 0))


def write(sim, value, seconds=3 * SESSION_SECONDS):
    return sim.wait(sim.client.produce("t", 0, value), seconds)


def is_ready(broker):
    return broker.node.health.why_not_ready is None


def error_of(sim, work):
    with pytest.raises(KafkaError) as raised:
        sim.wait(work)
    return raised.value.code


def assert_all_rejoin(sim):
    """Wait until all brokers are ready and in sync and the preferred one leads. A new record must reach every log."""
    sim.until(
        lambda: (
            (view(sim).leader, view(sim).isr) == (view(sim).replicas[0], view(sim).replicas)
            and all(map(is_ready, sim.brokers))
        )
    )
    end = write(sim, b"last") + 1
    assert {end} == {sim[id].node.partitions.get("t", 0).log.end for id in view(sim).replicas}


# -- connections that open in one direction only


@each_role
@pytest.mark.parametrize("fault", [SimCluster.refuse, SimCluster.stall])
def test_a_leader_that_no_follower_reaches_leads_nothing_until_they_do(sim, role, fault):
    broker, *others = leading(sim, role)

    for other in others:
        fault(sim, other, broker)
    write(sim, b"second")
    # If it was only fenced so far, a preferred election tries it once more.
    sim.until(lambda: any(each.lines("leaders moved away") for each in sim.brokers), 2 * SESSION_SECONDS)
    epoch = view(sim).leader_epoch
    sim.run(3 * SESSION_SECONDS)

    assert sim.leader_of("t") in others
    assert (epoch, 3) == (view(sim).leader_epoch, len(view(sim).isr))
    sim.heal()
    assert_all_rejoin(sim)


@pytest.mark.parametrize("faulty", [0, 1], ids=["controller", "follower"])
@pytest.mark.parametrize("fault", [SimCluster.refuse, SimCluster.stall])
def test_a_follower_that_reaches_no_broker_makes_none_resign_or_unready(sim, faulty, fault):
    _, *followers = leading(sim, "follower")
    healthy, epoch = sim.others(followers[faulty]), view(sim).leader_epoch

    for other in healthy:
        fault(sim, followers[faulty], other)
    written = sim.spawn(sim.client.produce("t", 0, b"second"))

    assert not sim.scheduler.run(3 * SESSION_SECONDS, lambda: not all(map(is_ready, healthy)))
    assert written.result()
    assert epoch == view(sim).leader_epoch
    sim.heal()
    assert_all_rejoin(sim)


def test_a_leader_keeps_its_partition_through_a_pause_within_its_session():
    with SimCluster(3, named=True, options=OPTIONS | {"broker.session.timeout.ms": "9000"}) as sim:
        sim.start()
        broker, *_ = leading(sim, "follower")

        broker.pause()
        sim.run(6)
        broker.resume()
        sim.run(SESSION_SECONDS)

        assert 0 == view(sim).leader_epoch


def test_a_leader_whose_link_to_the_controller_is_rejected_sends_its_clients_away(sim):
    broker, controller, third = leading(sim, "follower")

    sim.refuse(broker, controller)
    sim.refuse(controller, broker)
    sim.until(lambda: sim.leader_of("t") is not broker)

    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == error_of(sim, sim.client.list_offset("t", 0, at=broker))
    sim.run(2)
    assert ErrorCode.NETWORK_EXCEPTION == error_of(sim, sim.client.fetch("t", 0, 0, at=broker))
    assert (1, True, True) == (write(sim, b"second"), is_ready(controller), is_ready(third))
    sim.heal()
    assert_all_rejoin(sim)


# -- new addresses


@pytest.mark.parametrize("move", [{"dns_seconds": 600}, {"port": 9093}], ids=["ip", "port"])
def test_a_broker_at_a_new_address_is_reached_at_once(sim, move):
    broker, *_ = leading(sim, "follower")
    sim.stop(broker)

    sim.move(broker, **move)
    sim.start()

    sim.until(lambda: is_ready(broker), 1)
    assert_all_rejoin(sim)


def test_two_brokers_at_new_addresses_find_each_other_through_the_third(sim):
    *moving, third = leading(sim, "controller")
    for broker in moving:
        sim.stop(broker)
        sim.move(broker, dns_seconds=600)
        sim.start()
        sim.until(lambda broker=broker: is_ready(broker), 1)

    sim.stop(third)

    assert 1 == write(sim, b"second", seconds=2)


@pytest.mark.parametrize("mended", [True, False])
def test_the_first_readiness_waits_a_limited_time_for_the_peers_to_connect(sim, mended):
    broker, other, _ = leading(sim, "follower")
    sim.stop(broker)
    sim.refuse(other, broker)
    sim.start()
    sim.run(5)

    assert f"broker {other.id} cannot connect" in broker.node.health.why_not_ready
    if mended:
        sim.heal()
    sim.until(lambda: is_ready(broker), 2 if mended else REACHED_SECONDS)


# -- slow links


def test_a_follower_catches_up_over_a_link_on_which_one_frame_takes_half_a_minute(sim):
    broker, _, follower = leading(sim, "follower")
    sim.stop(follower)
    write(sim, bytes(300_000))

    sim.slow(broker, follower, 10_000)
    sim.start()

    sim.until(lambda: follower.id in view(sim).isr, 40)
    assert 0 == view(sim).leader_epoch
    assert_all_rejoin(sim)


def test_a_new_disk_gets_the_snapshot_over_a_link_on_which_one_piece_takes_seconds(sim, monkeypatch):
    monkeypatch.setattr(raft_log, "JOURNAL_BYTES_MAX", 1000)
    monkeypatch.setattr(transfer, "PIECE_BYTES", 7500)
    controller, _, follower = leading(sim, "controller")
    large = ",".join(f"{each}:9" for each in range(1000, 5000))
    sim.wait(sim.client.set_config("t", "leader.replication.throttled.replicas", large))
    sim.stop(follower)
    follower.wipe()

    sim.slow(controller, follower, 1500)
    sim.start()

    assert_all_rejoin(sim)


# -- the Raft journal


def fill_journal(broker):
    broker.fail_disk(errno.ENOSPC, lambda operation, path: operation == "append" and "raft.journal" in path)
    return broker.mend_disk


def hang_journal(broker):
    broker.threads.pools["raft"].work.hold()
    return broker.threads.pools["raft"].work.release


@each_role
@pytest.mark.parametrize("fault", [fill_journal, hang_journal])
def test_a_broker_that_cannot_write_its_journal_gives_up_partitions_groups_and_clients(sim, role, fault):
    broker, other, third = leading(sim, role)
    coordinate_at(sim, broker)

    mend = fault(broker)
    sim.wait(sim.client.create_topic("missed", at=other))
    sim.until(lambda: broker.id not in other.state.unfenced, 2 * SESSION_SECONDS)
    sim.run(2)

    assert [False, True, True] == list(map(is_ready, (broker, other, third)))
    assert ErrorCode.NETWORK_EXCEPTION == error_of(sim, sim.client.committed("g", "t", 0, at=broker))
    assert (1, 5) == (write(sim, b"second"), sim.wait(sim.client.committed("g", "t", 0)))
    mend()
    assert_all_rejoin(sim)


def test_brokers_that_all_cannot_write_their_journals_go_on_serving(sim):
    broker, *_ = leading(sim, "follower")
    for each in sim.brokers:
        fill_journal(each)

    error_of(sim, sim.client.create_topic("missed", at=broker))
    sim.run(2 * SESSION_SECONDS)

    assert 1 == sim.wait(sim.client.produce("t", 0, b"second", at=broker))


def test_a_wrong_bit_in_the_entry_that_shrank_the_isr_loses_no_record(sim):
    broker, behind, damaged = leading(sim, "controller")
    behind.kill()
    sim.until(lambda: behind.id not in view(sim).isr)
    write(sim, b"second")
    broker.power_cut("none")
    damaged.power_cut("none")
    journal = "cluster/raft.journal"
    assert damaged.read(journal).rindex(b"fence") > damaged.read(journal).rindex(b"kbJ1")
    damaged.flip_bit(journal, damaged.read(journal).rindex(b"fence"))

    damaged.start()
    behind.start()
    sim.run(2 * SESSION_SECONDS)
    sim.start()

    assert_all_rejoin(sim)
    assert [b"first", b"second", b"last"] == sim.wait(sim.client.values("t"))


# -- leases


@each_role
def test_a_leader_that_resumes_after_its_session_sends_no_consumer_back(sim, role):
    broker, *others = leading(sim, role)
    coordinate_at(sim, broker)
    sent = []
    sim.network.taps.append(
        lambda sock, data: sent.append(sock.net is broker.net and data[4] == Channel.RAFT)
    )
    sim.until(lambda: any(sent))
    sim.network.taps.clear()
    broker.pause()
    sim.run(0.1)  # the responses wait in its sockets
    sim.isolate(broker)
    sim.until(lambda: sim.leader_of("t") in others)
    sim.run(0.1)  # both others know it: no request goes to the paused broker, which would append it later
    sim.client.forget_routes()
    sim.wait(sim.client.produce("t", 0, b"second", b"third"))
    sim.wait(sim.client.commit("g", "t", 0, 9))
    epoch, client = view(sim).leader_epoch, sim.client

    broker.resume()
    sim.run(0.6)

    assert ErrorCode.NOT_COORDINATOR == error_of(sim, client.committed("g", "t", 0, at=broker))
    assert [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 4 == [
        error_of(sim, client.list_offset("t", 0, at=broker)),
        error_of(sim, client.fetch("t", 0, 3, at=broker)),
        sim.wait(client.ask(broker, fetch_after(epoch))).responses[0].partitions[0].error_code,
        sim.wait(client.ask(broker, end_of(epoch))).topics[0].partitions[0].error_code,
    ]
    sim.heal()
    assert_all_rejoin(sim)


def fetch_after(epoch):
    wanted = fetch.FetchPartition(fetch_offset=1, last_fetched_epoch=epoch)
    return fetch.FetchRequest(topics=[fetch.FetchTopic(topic="t", partitions=[wanted])])


def end_of(epoch):
    wanted = list_offsets.OffsetForLeaderPartition(leader_epoch=epoch)
    return list_offsets.OffsetForLeaderEpochRequest(
        topics=[list_offsets.OffsetForLeaderTopic(topic="t", partitions=[wanted])]
    )


def test_a_leader_serves_produce_and_fetch_while_a_majority_is_known_to_be_down(sim):
    broker, *others = leading(sim, "follower")
    sim.wait(sim.client.create_topic("single", replicas=[[broker.id]]))
    for other in others:
        other.kill()
    sim.run(2 * SESSION_SECONDS)

    assert 0 == sim.wait(sim.client.list_offset("t", 0, EARLIEST, at=broker))
    assert b"first" in bytes(sim.wait(sim.client.fetch("t", 0, 0, at=broker)).records)
    assert 1 == sim.wait(sim.client.produce("t", 0, b"second", acks=1, at=broker))
    assert 0 == sim.wait(sim.client.list_offset("single", 0, at=broker))


@each_role
def test_a_restarted_broker_joins_while_dns_is_down(sim, role):
    broker, *_ = leading(sim, role)
    sim.network.names.clear()

    for each in (broker, *sim.others(broker)):
        sim.stop(each)
        sim.start(each)
        sim.until(lambda each=each: is_ready(each), REACHED_SECONDS / 2)

    assert 1 == write(sim, b"second")

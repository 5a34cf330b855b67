"""The simulation itself: each fault does what its name says. One broker that runs alone shows it."""

import pytest

from kbroker.errors import DiskFailed, KafkaError
from kbroker.observe import logs
from tests.sim.cluster import CLIENTS_IP, SimCluster
from tests.sim.world.scheduler import Violation


@pytest.fixture
def alone():
    """One broker with the record "synced" in the topic t."""
    with SimCluster(1, voters=0) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t"))
        sim.wait(sim.client.produce("t", 0, b"synced"))
        yield sim
        print(sim.log)


def values_after_start(sim):
    sim.start()
    return sim.wait(sim.client.values("t"))


def write_without_fsync(sim):
    sim[0].threads.pools["sync"].work.hold()
    sim.wait(sim.client.produce("t", 0, b"cached", acks=1))


def begin_produce(sim):
    return sim.spawn(sim.client.produce("t", 0, b"next", at=sim[0]))


def test_configs_quotas_and_commits_survive_a_clean_stop(alone):
    client = alone.client
    alone.wait(client.set_config("t", "retention.ms", "123456"))
    alone.wait(client.set_quota("app", "producer_byte_rate", 1000))
    alone.wait(client.commit("group", "t", 0, 1))

    alone.stop()
    assert alone[0].disk.exists("/data/.kafka_cleanshutdown")
    alone.start()

    assert "123456" == alone.wait(client.config("t", "retention.ms"))
    assert 1000 == alone.wait(client.quota("app", "producer_byte_rate"))
    assert 1 == alone.wait(client.committed("group", "t", 0))


def test_a_kill_keeps_the_page_cache(alone):
    write_without_fsync(alone)
    alone[0].kill()

    assert [b"synced", b"cached"] == values_after_start(alone)


def test_a_power_cut_loses_the_page_cache_that_a_kill_has_left(alone):
    write_without_fsync(alone)
    alone[0].kill()
    alone[0].power_cut("none")

    assert [b"synced"] == values_after_start(alone)


def test_a_power_cut_can_be_aimed_at_one_operation_of_the_disk(alone):
    alone[0].power_cut_at(lambda operation, path: operation == "sync" and path.endswith(".log"), "none")

    with pytest.raises(KafkaError, match="no response"):
        alone.wait(begin_produce(alone))
    assert [b"synced"] == values_after_start(alone)


def test_the_machine_of_a_killed_broker_refuses_connections(alone):
    alone[0].kill()
    alone.run(1)

    with pytest.raises(KafkaError, match="Connection refused"):
        alone.wait(begin_produce(alone))


def test_a_paused_broker_answers_when_it_is_resumed(alone):
    alone[0].pause()
    produced = begin_produce(alone)
    alone.run(5)
    assert not produced.done()

    alone[0].resume()
    assert 1 == alone.wait(produced)


def test_a_one_way_cut_lets_the_request_pass_and_holds_the_response(alone):
    alone.network.cut(alone[0].ip, CLIENTS_IP)
    produced = begin_produce(alone)
    alone.run(5)
    assert (2, False) == (alone[0].node.partitions.get("t", 0).high_watermark, produced.done())

    alone.heal()
    assert 1 == alone.wait(produced)


def test_a_broken_connection_fails_its_requests(alone):
    produced = begin_produce(alone)
    alone.break_connections(alone[0])

    with pytest.raises(KafkaError, match="reset"):
        alone.wait(produced)


def test_frames_pass_a_small_window_in_pieces(alone):
    alone.network.window_bytes = 100
    alone.wait(alone.client.produce("t", 0, bytes(5000)))

    assert [b"synced", bytes(5000)] == alone.wait(alone.client.values("t"))


def test_a_broker_ends_when_its_disk_fails(alone):
    alone[0].fail_disk()
    begin_produce(alone)
    alone.until(lambda: not alone[0].running)

    assert isinstance(alone[0].error, DiskFailed)


def test_a_restored_disk_holds_what_the_copy_held(alone):
    backup = alone[0].copy_disk()
    alone.wait(begin_produce(alone))
    alone.stop()
    alone[0].restore(backup)

    assert [b"synced"] == values_after_start(alone)


def test_a_wiped_disk_holds_no_topics(alone):
    alone[0].kill()
    alone[0].wipe()
    alone.start()

    assert {} == alone[0].state.topics


def test_a_broker_whose_clock_is_a_day_behind_refuses_the_timestamps_of_clients(alone):
    alone[0].wall_skew_ms = -86_400_000

    with pytest.raises(KafkaError, match="INVALID_TIMESTAMP"):
        alone.wait(begin_produce(alone))


def test_a_bug_that_a_broker_logs_fails_the_run_and_names_the_broker(alone):
    alone[0].process.call_soon(logs.get_logger("server").exception, "request failed", KeyError())

    with pytest.raises(Violation, match="broker 0: request failed"):
        alone.run(1)


@pytest.mark.parametrize(
    "damage, arguments, expected",
    [
        ("flip_bit", (-1, 1), b"abcf"),
        ("zero", (1, 2), b"a\0\0d"),
        ("zero", (-1, 512), b"abc\0"),
        ("shorten", (1,), b"a"),
        ("rewrite", (b"older",), b"older"),
    ],
)
def test_damage_to_a_file_outlasts_a_power_cut(alone, damage, arguments, expected):
    (name,) = alone[0].files("t-0/*.log")
    alone[0].rewrite(name, b"abcd")

    getattr(alone[0], damage)(name, *arguments)
    alone[0].power_cut("none")

    assert expected == alone[0].read(name)


@pytest.mark.parametrize("stays", [False, True])
def test_a_full_disk_gets_the_room_of_a_removed_file_unless_it_stays_full(alone, stays):
    (name,) = alone[0].files("t-0/*.log")
    size = len(alone[0].read(name))
    alone[0].fill_disk(stays=stays)
    alone[0].kill()

    alone[0].remove(name)

    assert (0 if stays else size) == alone[0].disk.free_bytes("/data")


@pytest.mark.parametrize("fault, error", [("refuse", "Connection refused"), ("stall", "no response")])
def test_connections_fail_only_in_the_direction_in_which_they_are_opened(alone, fault, error):
    alone.client.disconnect()
    getattr(alone.network, fault)(alone[0].ip, CLIENTS_IP)
    assert 1 == alone.wait(begin_produce(alone))

    alone.client.disconnect()
    getattr(alone.network, fault)(CLIENTS_IP, alone[0].ip)
    with pytest.raises(KafkaError, match=error):
        alone.wait(begin_produce(alone))


def test_a_slow_connection_carries_its_rate(alone):
    alone.network.rates[CLIENTS_IP, alone[0].ip] = 1000
    began = alone.now

    alone.wait(alone.client.produce("t", 0, bytes(5000)))

    assert 5 == int(alone.now - began)


def test_dns_names_the_old_address_of_a_moved_broker_for_a_while():
    with SimCluster(1, voters=0, named=True) as sim:
        old = sim[0].ip
        sim.move(sim[0], dns_seconds=5)
        sim.start()
        (advertised,) = sim.wait(sim.client.metadata()).brokers
        assert [old] == sim.clients_net.resolve(advertised.host)

        sim.run(5)
        assert [old] != [sim[0].ip] == sim.clients_net.resolve(advertised.host)

"""Restore points that a client asks for."""

import pytest

from kbroker.bucket import layout
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import CreateRestorePointRequest
from tests.sim.backups import OPTIONS, RARELY, ask, backed_up, saved, start_on_used_prefix, write
from tests.sim.checks.points import Saved, point_numbers
from tests.sim.cluster import SimCluster


@pytest.mark.parametrize("size", [1, 3])
def test_each_request_gets_a_new_whole_point_also_if_nothing_has_changed(size):
    with backed_up(size, RARELY) as sim:
        write(sim, b"one")

        first, second = ask(sim), ask(sim)

        assert [first.point, second.point] == point_numbers(sim.store.objects)[-2:]
        for response in (first, second):
            point = Saved(sim.store.objects, response.point)
            summary = point.point.summary
            assert (True, response.point_time_ms, [b"one"]) == (
                summary.is_whole,
                summary.time_ms,
                point.values("t"),
            )


def test_a_point_on_request_names_no_object_that_the_bucket_has_lost():
    with backed_up(options=RARELY) as sim:
        write(sim, b"one")
        ask(sim)
        for name in [name for name in sim.store.objects if layout.data_number(name)]:
            del sim.store.objects[name]

        assert [b"one"] == Saved(sim.store.objects, ask(sim).point).values("t")


def test_a_request_during_a_backup_waits_for_the_next_one():
    with backed_up() as sim:
        saved(sim)
        gate = sim[0].threads.pools["bucket-send"].work
        gate.hold()
        write(sim, b"in the backup")
        sim.until(lambda: gate.waiting)
        write(sim, b"after its snapshot")
        sim.scheduler.after(1, gate.release)

        assert [b"in the backup", b"after its snapshot"] == Saved(sim.store.objects, ask(sim).point).values(
            "t"
        )


def test_a_point_on_request_has_records_that_were_acknowledged_before_their_commit():
    with backed_up(3, RARELY, replicas=[[0]]) as sim:
        write(sim, b"committed")
        gate = sim[0].threads.pools["sync"].work
        gate.hold()
        sim.wait(sim.client.produce("t", 0, b"only written", acks=1))

        assert "broker 0 cannot commit the last records of t-0" in ask(sim, seconds=4).error_message
        sim.scheduler.after(1, gate.release)
        assert [b"committed", b"only written"] == Saved(sim.store.objects, ask(sim).point).values("t")


def test_an_idle_cluster_names_a_bucket_that_is_down_and_gets_its_point_when_that_is_back():
    with backed_up() as sim:
        before = saved(sim).point.summary.number
        sim.store.faults["down"] = 1

        response = ask(sim, seconds=2)
        sim.scheduler.after(2, sim.store.faults.clear)

        assert (ErrorCode.REQUEST_TIMED_OUT, True) == (
            response.error_code,
            "is down" in response.error_message,
        )
        assert before + 1 == ask(sim).point


def test_a_request_ends_in_time_while_the_bucket_hangs():
    with backed_up() as sim:
        saved(sim)
        sim.store.request_seconds = 1e6

        assert "a backup is in progress: the controller waits for the bucket" in ask(sim).error_message


def test_a_client_that_disconnects_causes_no_further_backup():
    with backed_up(1, RARELY) as sim:
        ask(sim)
        sim.store.faults["down"] = 1
        client = sim.new_client("impatient")
        asking = sim.spawn(client.ask(sim[0], CreateRestorePointRequest(timeout_ms=60_000)))
        sim.run(1)

        asking.cancel()
        client.disconnect()
        sim.run(0.2)
        sim.store.requests.clear()
        sim.run(20)

        assert [] == sim.store.requests


def test_an_offline_partition_is_named_and_makes_one_partial_point():
    with backed_up(3, RARELY, replicas=[[2]]) as sim:
        write(sim, b"one")
        before = ask(sim).point
        sim[2].kill()
        sim.until(lambda: sim.leader_of("t") is None)

        assert "t-0 lacks records: it has no leader" == ask(sim).error_message
        assert before + 1 == point_numbers(sim.store.objects)[-1]


def test_the_prefix_of_another_cluster_is_refused():
    with SimCluster(2, voters=0, options=OPTIONS) as sim:
        sim.start(sim[0])
        saved(sim)
        start_on_used_prefix(sim, sim[1])

        response = ask(sim, sim[1])

        assert ErrorCode.KAFKA_STORAGE_ERROR == response.error_code
        assert "set kbroker.bucket.url to an empty prefix" in response.error_message


def test_a_controller_that_is_replaced_sends_its_client_to_the_next():
    with backed_up(3, RARELY) as sim:
        former, sim.store.request_seconds = sim.controller(), 4
        assert ErrorCode.NOT_CONTROLLER == ask(sim, sim.others(former)[0]).error_code
        sim.scheduler.after(
            0.1, lambda: former.process.inside(lambda: former.node.cluster.hand_over(lambda: None))
        )

        assert ErrorCode.NOT_CONTROLLER == ask(sim, former).error_code
        sim.store.request_seconds = 0.1
        assert ask(sim).point


def drop_uploads(sim, writer):
    """Let a broker's uploads succeed without reaching the bucket."""

    def drop(broker, name):
        if broker == str(writer) and layout.data_number(name):
            del sim.store.objects[name]

    sim.store.on_stored.append(drop)


def test_a_request_fails_if_its_repair_is_lost_too():
    with backed_up(options=RARELY) as sim:
        drop_uploads(sim, sim[0])
        write(sim, b"one")

        assert [ErrorCode.KAFKA_STORAGE_ERROR] * 2 == [ask(sim).error_code, ask(sim).error_code]

        sim.store.on_stored.clear()
        assert [b"one"] == Saved(sim.store.objects, ask(sim).point).values("t")


def test_a_running_broker_that_begins_to_write_elsewhere_is_named():
    with backed_up(3, RARELY, replicas=[[0], [1], [2]]) as sim:
        odd = sim.others(sim.controller())[0]
        write(sim, b"one", partition=odd.id)
        ask(sim)
        drop_uploads(sim, odd)
        write(sim, b"two", partition=odd.id)

        assert f"broker {odd.id} writes to another place" in ask(sim, seconds=2).error_message

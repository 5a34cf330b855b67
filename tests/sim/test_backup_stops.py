"""The last restore point of brokers that stop in good order."""

import pytest

from tests.sim.backups import OPTIONS, RARELY, SWEEPING, ask, backed_up, saved, start_on_used_prefix, write
from tests.sim.checks.points import Saved, point_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.defects import planted
from tests.sim.stops import NOTICE, WAITING, connect_consumer, keep_writing, seconds_of_stop

WITHOUT = "stop without a whole last restore point"
EVERYWHERE = [[0, 1, 2], [1, 2, 0], [2, 0, 1]]


def in_newest_whole_point(sim):
    objects = sim.store.objects
    point = Saved(
        objects, max(each for each in point_numbers(objects) if point_in(objects, each).summary.is_whole)
    )
    return {
        value for topic, partition in point.logs if topic == "t" for value in point.values("t", partition)
    }


def stop_in_turn(sim, brokers, skew):
    for broker in brokers:
        broker.stop()
        sim.run(skew)
    sim.until(lambda: not any(each.running for each in brokers))


@pytest.mark.parametrize("acks", [1, -1])
def test_a_single_broker_saves_every_acknowledged_record(acks):
    with backed_up(1, RARELY) as sim:
        acknowledged = keep_writing(sim, 1, acks)

        sim.stop()

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)
        assert sim[0].lines("last restore point is whole")


@pytest.mark.parametrize("skew", [0, pytest.param(0.01, marks=pytest.mark.long), 0.9])
@pytest.mark.parametrize("controller_is_first", [True, False])
@pytest.mark.parametrize("replicas, acks", [(EVERYWHERE, -1), ([[0], [1], [2]], 1)])
def test_three_brokers_that_stop_together_save_every_acknowledged_record(
    replicas, acks, controller_is_first, skew
):
    with backed_up(3, RARELY, replicas=replicas) as sim:
        acknowledged, controller = keep_writing(sim, 3, acks), sim.controller()
        order = [controller, *sim.others(controller)]

        stop_in_turn(sim, order if controller_is_first else order[::-1], skew)

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)
        assert not [line for broker in sim.brokers for line in broker.lines(WITHOUT)]


@pytest.mark.parametrize("size", [1, 3])
def test_a_stop_during_a_backup_gets_another_with_the_records_that_came_since(size):
    with backed_up(size) as sim:
        saved(sim)
        gate = sim.leader_of("t").threads.pools["bucket-send"].work
        gate.hold()
        write(sim, b"in the backup")
        sim.until(lambda: gate.waiting)
        write(sim, b"after its snapshot")
        sim.scheduler.after(4, gate.release)

        sim.stop()

        assert {b"in the backup", b"after its snapshot"} == in_newest_whole_point(sim)


def test_a_broker_that_begins_to_stop_during_the_last_backup_of_another_gets_a_later_one():
    with backed_up(3, RARELY, replicas=[[0], [1], [2]]) as sim:
        ask(sim)
        acknowledged, (first, late) = keep_writing(sim, 3), sim.others(sim.controller())
        first.stop()
        sim.until(lambda: not len(first.node.connections))
        gate = sim.controller().threads.pools["bucket-send"].work
        gate.hold()
        sim.until(lambda: gate.waiting)

        late.stop()
        sim.scheduler.after(0.5, gate.release)
        sim.until(lambda: not (first.running or late.running))

        theirs = {each for each in acknowledged if int(each[-1:]) in (first.id, late.id)}
        assert set() < theirs <= in_newest_whole_point(sim)
        assert not first.lines(WITHOUT) + late.lines(WITHOUT)


def test_the_next_controller_makes_the_last_point_if_the_first_is_replaced_during_it():
    with backed_up(3, RARELY, replicas=[[0], [1], [2]]) as sim:
        ask(sim)
        acknowledged, former = keep_writing(sim, 3), sim.controller()
        gate = former.threads.pools["bucket-points"].work
        gate.hold()
        for broker in sim.brokers:
            broker.stop()
        sim.until(lambda: gate.waiting)

        former.process.inside(lambda: former.node.cluster.hand_over(lambda: None))
        sim.until(lambda: not any(each.running for each in sim.brokers))

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)
        assert not [line for broker in sim.brokers for line in broker.lines(WITHOUT)]


def test_a_stop_does_not_wait_for_the_backoff_of_failed_backups():
    with backed_up(1, {"kbroker.bucket.interval.ms": "60000"}) as sim:
        sim.store.faults["down"] = 1
        write(sim, b"last")
        sim.run(90)
        sim.store.faults.clear()

        assert seconds_of_stop(sim) < 1
        assert {b"last"} == in_newest_whole_point(sim)


def test_the_last_backup_does_not_repack_although_a_sweep_is_due():
    with backed_up(1, RARELY | SWEEPING) as sim:
        ask(sim)
        write(sim, b"last")
        sim.run(5)
        sim.store.requests.clear()

        sim.stop()

        assert ["pack"] == [name[-4:] for _, operation, name in sim.store.requests if operation == "put"]
        assert {b"last"} == in_newest_whole_point(sim)


def test_without_the_wait_for_quiet_brokers_acknowledged_records_are_lost():
    with planted("B9"), pytest.raises(AssertionError):
        test_a_single_broker_saves_every_acknowledged_record(-1)


@pytest.mark.parametrize("voters", [3, pytest.param(5, marks=pytest.mark.long)])
def test_five_brokers_that_stop_together_save_every_acknowledged_record(voters):
    with SimCluster(5, voters=voters, options=OPTIONS | RARELY) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[4, 3, 0], [3, 4, 1], [0, 1, 2]]))
        acknowledged = keep_writing(sim, 3)

        stop_in_turn(sim, sim.brokers[::-1], 0.2)

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)


def test_drained_brokers_wait_for_each_other_for_longer_and_need_no_dns():
    with SimCluster(3, options=OPTIONS | RARELY, named=True) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0], [1], [2]]))
        acknowledged = keep_writing(sim, 3)
        ask(sim)
        for broker in sim.brokers:
            broker.node.health.drain()
        sim.network.names.clear()
        sim.run(1)

        stop_in_turn(sim, sim.brokers, 4)

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)


@pytest.mark.parametrize("replicas, first_of_no_whole_point", [(EVERYWHERE, 2), ([[2], [0]], 1)])
def test_brokers_that_stop_one_by_one_save_all_until_the_majority_or_a_partition_ends(
    replicas, first_of_no_whole_point
):
    with backed_up(3, RARELY, replicas=replicas) as sim:
        for broker in sim.brokers[:2]:
            write(sim, b"before %d" % broker.id)
            sim.stop(broker)

        assert seconds_of_stop(sim, sim[2]) < 5
        assert {b"before %d" % id for id in range(first_of_no_whole_point)} == in_newest_whole_point(sim)
        assert [b"before 0", b"before 1"] == Saved(sim.store.objects).values("t")
        assert "the remaining voters are not a majority" in sim[2].lines(WITHOUT)[0]


@pytest.mark.parametrize("skew", [0, 1, 4, 7])
@pytest.mark.parametrize("controller_is_first", [True, False])
def test_the_wait_for_consumers_does_not_delay_the_last_point(controller_is_first, skew):
    with backed_up(3, RARELY | NOTICE, replicas=EVERYWHERE) as sim:
        acknowledged, controller = keep_writing(sim, 3), sim.controller()
        connect_consumer(sim)
        first, *others = [controller, *sim.others(controller)][:: 1 if controller_is_first else -1]
        first.stop()
        sim.run(skew)
        assert (skew < 6, skew > 0) == (first.running, bool(first.lines(WAITING)))

        assert seconds_of_stop(sim, *others) < 1.5

        assert set() < set(acknowledged) <= in_newest_whole_point(sim)
        assert not [line for broker in sim.brokers for line in broker.lines(WITHOUT)]


def test_the_backup_does_not_count_on_a_broker_that_waits_for_consumers():
    with backed_up(3, RARELY | NOTICE, replicas=EVERYWHERE) as sim:
        ask(sim)
        sim.run(1)
        write(sim, b"last")
        connect_consumer(sim)
        sim[0].stop()
        sim.until(lambda: sim[0].lines(WAITING))

        assert seconds_of_stop(sim, sim[1]) < 7

        assert sim[1].lines("last restore point is whole")
        assert not sim[1].lines(WAITING)
        assert {b"last"} == in_newest_whole_point(sim)


@pytest.mark.parametrize("is_controller", [True, False])
def test_a_backup_that_is_requested_while_a_waiting_broker_refuses_connections_is_complete(is_controller):
    with backed_up(3, RARELY | NOTICE, replicas=EVERYWHERE) as sim:
        write(sim, b"last")
        connect_consumer(sim)
        stopping = sim.controller() if is_controller else sim.others(sim.controller())[0]
        stopping.stop()
        sim.until(lambda: stopping.lines(WAITING))

        assert 0 == ask(sim, seconds=9).error_code

        assert {b"last"} == in_newest_whole_point(sim)


def test_background_writes_run_at_full_speed_while_a_broker_waits_for_its_last_point():
    with backed_up(3, RARELY, replicas=[[2]]) as sim:
        keep_writing(sim, 1)
        pacer = sim[2].node.directory.pacer
        assert pacer.paces_bulk()

        sim[2].stop()
        sim.run(0.2)

        assert not pacer.paces_bulk()
        sim.wait(sim.client.produce("t", 0, b"still served", at=sim[2]))


def test_a_rolling_restart_waits_for_no_bucket():
    with backed_up(3, replicas=EVERYWHERE) as sim:
        saved(sim)
        sim.store.request_seconds = 1e6
        for broker in sim.brokers:
            write(sim, b"unsaved")

            assert seconds_of_stop(sim, broker) < 1

            sim.start(broker)
            sim.until(lambda broker=broker: broker.node.health.why_not_ready is None)


def test_a_broker_with_an_only_replica_serves_while_it_waits_for_a_bucket_that_hangs():
    with backed_up(3, RARELY | {"kbroker.bucket.stop.timeout.ms": "6000"}, replicas=[[2]]) as sim:
        ask(sim)
        sim.store.request_seconds = 1e6
        write(sim, b"unsaved")

        sim[2].stop()
        sim.run(5)

        assert 1 == sim.wait(sim.client.produce("t", 0, b"served", at=sim[2]))
        sim.until(lambda: not sim[2].running, 2)


@pytest.mark.parametrize("trouble, why", [("down", "is down"), ("hanging", "waits for the bucket")])
def test_a_cluster_stops_in_time_without_its_bucket_and_says_what_is_missing(trouble, why):
    with backed_up(3, RARELY | {"kbroker.bucket.stop.timeout.ms": "3000"}, replicas=[[0], [1], [2]]) as sim:
        ask(sim)
        write(sim, b"unsaved")
        controller = sim.controller()
        sim.store.faults["down"] = 1
        sim.store.request_seconds *= 1e8 if trouble == "hanging" else 1

        assert seconds_of_stop(sim) < 7

        assert why in controller.lines(WITHOUT)[0]


def test_a_bucket_that_is_back_in_time_gets_the_last_point():
    with backed_up(1, RARELY) as sim:
        write(sim, b"last")
        sim.store.faults["down"] = 1
        sim.scheduler.after(5, sim.store.faults.clear)

        sim.stop()

        assert {b"last"} == in_newest_whole_point(sim)


@pytest.mark.parametrize("options", [{}, {"kbroker.bucket.stop.timeout.ms": "0"}])
def test_a_broker_stops_without_a_request_if_all_is_saved_or_it_is_told_so(options):
    with backed_up(1, RARELY | options) as sim:
        ask(sim)
        if options:
            write(sim, b"unsaved")
        sim.store.requests.clear()

        sim.stop()

        assert [] == sim.store.requests


def test_a_broker_does_not_wait_for_the_prefix_of_another_cluster():
    with SimCluster(2, voters=0, options=OPTIONS) as sim:
        sim.start(sim[0])
        saved(sim)
        start_on_used_prefix(sim, sim[1])

        assert seconds_of_stop(sim, sim[1]) < 1
        assert "is used by cluster" in sim[1].lines(WITHOUT)[0]

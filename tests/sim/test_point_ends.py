"""A tiered log gives out no offset again that its restore point holds (rule T32)."""

import pytest

from kbroker.protocol.messages.own import (
    DescribeLostPartitionsRequest,
    DescribeRefusalsRequest,
    ReuseOffsetsRequest,
)
from tests.sim.backups import RARELY, accept_loss, ask, saved, write
from tests.sim.borrowing import SECOND, restart, restore
from tests.sim.tiered import (
    archive_of,
    elect_uncleanly,
    lose_folder,
    numbered,
    offloaded,
    partition_of,
    tiered,
    tiers,
    two_replicas,
)
from tests.sim.world.bucket import URL

ONE_SEGMENT = {"internal.segment.bytes": "100000"}


def next_offset(sim):
    return sim.wait(sim.client.produce("t", 0, b"new"))


def values(sim):
    return sim.wait(sim.client.values("t"))


def refusals(sim, broker):
    return sim.wait(sim.client.ask(broker, DescribeRefusalsRequest())).refusals


@pytest.mark.slow
@pytest.mark.parametrize(("configs", "sealed"), [({}, 9), (ONE_SEGMENT, 0)])
def test_an_only_replica_that_is_lost_goes_on_after_the_last_point(configs, sealed):
    with tiered(3, configs=configs, replicas=[[2]]) as sim:
        write(sim, *numbered(11))
        saved(sim)

        sim[2].kill()
        sim[2].wipe()
        sim.start(sim[2])
        sim.run(3)  # the next point comes before the loss is accepted
        accept_loss(sim)
        sim.run(3)  # and another one before the first client

        assert 11 == next_offset(sim)
        assert [*numbered(sealed), b"new"] == values(sim)
        assert (0, sealed) == (ask(sim).error_code, archive_of(sim).end)
        sim[2].process.inside(partition_of(sim).log.roll)
        assert 0 == ask(sim).error_code
        assert ({}, [*numbered(sealed), b"new"]) == (sim.newest.state.point_ends, values(sim))


@pytest.mark.slow
@pytest.mark.parametrize("is_accepted", [False, True])
@pytest.mark.parametrize("configs", [{}, ONE_SEGMENT | {"retention.ms": "604800000"}])
def test_a_volume_that_is_mounted_late_brings_its_records_back(configs, is_accepted):
    with tiered(3, configs=configs, replicas=[[2]]) as sim:
        write(sim, *numbered(11))
        saved(sim)
        sim.stop(sim[2])
        volume = sim[2].copy_disk()
        sim[2].wipe()
        for _ in range(2):
            sim.start(sim[2])
            if is_accepted:
                accept_loss(sim)
            sim.run(5)
            assert 0 == ask(sim).error_code
            assert not is_accepted or 0 == tiers(sim).unsealed_ms
            sim.stop(sim[2])

        sim[2].restore(volume)
        sim.start(sim[2])

        assert numbered(11) == values(sim)
        sim[2].process.inside(partition_of(sim).log.roll)
        assert (0, 11) == (ask(sim).error_code, archive_of(sim).end)
        restore(sim)
        assert numbered(11) == values(sim)


def test_the_partition_waits_for_the_bucket_across_a_restart_and_says_why():
    with tiered() as sim:
        offloaded(sim, *numbered(11))
        saved(sim)
        sim.store.faults["down"] = 1.0
        lose_folder(sim)
        restart(sim, URL)
        sim.run(3)

        [refusal] = refusals(sim, sim[0])
        assert refusal.refuses_reads
        assert (
            "is down or full). To fix this, repair the bucket. If it cannot be repaired, accept that offsets "
            "may be reused (`kbroker cluster reuse-offsets TOPIC`)" in refusal.reason
        )

        sim.store.faults.clear()
        assert 11 == next_offset(sim)


def hang(sim):
    sim[0].threads.pools["archive-points"].work.hold()


@pytest.mark.parametrize("cause", ["down", "emptied", "damaged", "hangs"])
def test_an_operator_ends_the_wait_whatever_its_cause(cause):
    with tiered(options=RARELY) as sim:
        write(sim, *numbered(11))
        ask(sim)
        newest = f"points/{ask(sim).point:012}.point"
        if cause == "down":
            sim.store.faults["down"] = 1.0
        elif cause == "emptied":
            sim.store.objects.clear()
        elif cause == "damaged":
            sim.store.objects[newest] = b"damaged"
        lose_folder(sim)
        if cause == "hangs":
            hang(sim)
        partition = partition_of(sim)
        sim.run(5)

        [waiting] = sim.wait(sim.client.ask(sim[0], ReuseOffsetsRequest(validate_only=True))).partitions
        assert [] == sim.wait(sim.client.ask(sim[0], ReuseOffsetsRequest(topics=["other"]))).partitions
        sim.run(3)
        assert (("t", 0, 9), False) == (
            (waiting.topic, waiting.partition, waiting.next_offset),
            partition.is_leader,
        )

        sim.wait(sim.client.ask(sim[0], ReuseOffsetsRequest(topics=["t"])))

        assert 9 == next_offset(sim)
        restart(sim, URL)
        assert 10 == next_offset(sim)


@pytest.mark.slow
def test_an_unclean_leader_whose_log_continues_the_archive_does_not_wait():
    with two_replicas() as sim:
        write(sim, b"lost")
        saved(sim)
        sim.store.faults["down"] = 1.0

        elect_uncleanly(sim, sim[3], sim[4])

        assert 2 == next_offset(sim)


@pytest.mark.slow
def test_a_follower_that_returns_with_the_records_of_the_gap_puts_them_aside():
    with two_replicas() as sim:
        offloaded(sim, *numbered(11, 2))
        saved(sim)
        elect_uncleanly(sim, sim[3], sim[4])
        assert 11 == next_offset(sim)

        sim.start(sim[3])
        sim.until(lambda: {3, 4} == set(sim.newest.state.topics["t"].partitions[0].isr))
        sim.stop(sim[4])

        assert [*numbered(9), b"new"] == values(sim)
        assert sim[3].lines("committed records put aside")


@pytest.mark.parametrize("copied", [10, 4])
def test_a_recovered_log_goes_on_after_the_point_without_a_request_to_the_bucket(copied):
    with tiered(configs={"local.retention.bytes": "-1"}) as sim:
        write(sim, *numbered(copied))
        ask(sim)
        copy = sim[0].copy_disk()
        write(sim, *numbered(12, copied))
        ask(sim)
        assert 9 == archive_of(sim).end
        sim[0].kill()
        sim[0].restore(copy)
        sim[0].recover()
        sim.store.faults["down"] = 1.0

        restart(sim, SECOND)

        assert 12 == next_offset(sim)
        sim.store.faults.clear()
        assert [*numbered(max(copied, 9)), b"new"] == values(sim)
        assert (0, None) == (ask(sim).error_code, sim[0].state.recovered_point)


@pytest.mark.slow
def test_an_only_replica_that_a_recovery_has_lost_waits_for_no_bucket_and_names_the_point():
    with tiered(3, replicas=[[2]]) as sim:
        write(sim, *numbered(2))
        ask(sim)
        copy = sim[0].copy_disk()
        write(sim, *numbered(11, 2))
        ask(sim)
        for broker in sim.brokers:
            broker.kill()
            broker.wipe()
        sim[0].restore(copy)
        point = sim[0].recover().newest[URL]
        sim.store.faults["down"] = 1.0

        restart(sim, SECOND)

        sim.until(sim[0].state.lost_partitions)
        [loss] = sim.wait(sim.client.ask(sim[0], DescribeLostPartitionsRequest())).losses
        assert f"restore {URL} --topic t --point {point} " in loss.restore_command
        accept_loss(sim)
        assert 11 == next_offset(sim)


def test_a_single_broker_notices_a_folder_that_is_lost_before_its_first_checkpoint_and_seal():
    """Tiering seed 250. The journal is off, because its entries would show that the partition had records."""
    with tiered(options={"kbroker.journal.bytes": "0"}, configs=ONE_SEGMENT) as sim:
        write(sim, *numbered(11))
        saved(sim)
        sim[0].kill()
        sim[0].remove("t-0")

        restart(sim, URL)

        assert ["t"] == accept_loss(sim)
        assert 11 == next_offset(sim)


@pytest.mark.parametrize("fsync", ["true", "false"])
def test_a_folder_that_is_lost_twice_before_a_checkpoint_gives_out_no_offset_of_the_later_point(fsync):
    """Without fsync there is no replica marker, so the second loss looks exactly like the first."""

    def lose_folder_in_a_crash():
        saved(sim)
        sim[0].kill()
        sim[0].remove("t-0")
        restart(sim, URL)
        accept_loss(sim)

    options = {"kbroker.journal.bytes": "0", "kbroker.fsync.before.ack": fsync}
    with tiered(options=options, configs=ONE_SEGMENT) as sim:
        write(sim, *numbered(11))
        sim.stop()  # writes the only checkpoint
        restart(sim, URL)
        lose_folder_in_a_crash()
        write(sim, *numbered(16, 11))

        lose_folder_in_a_crash()

        assert 16 == next_offset(sim)

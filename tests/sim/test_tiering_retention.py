"""Local and total retention of tiered topics, and leaders whose logs do not continue the archive."""

import pytest

from kbroker.bucket.archive import manifest
from kbroker.cooperative import sleep
from kbroker.storage.job_failures import JobKind
from kbroker.tiering import log_restart
from tests.sim.backups import accept_loss, saved, write
from tests.sim.tiered import (
    archive_of,
    archived,
    elect_uncleanly,
    numbered,
    offloaded,
    partition_of,
    tiered,
    two_replicas,
)

BATCH_BYTES = 170


@pytest.fixture(autouse=True)
def blocks_of_one_batch(monkeypatch):
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", BATCH_BYTES)
    monkeypatch.setattr(manifest, "INDEX_BLOCKS", 4)


def configure(sim, name, value):
    sim.wait(sim.client.set_config("t", name, str(value)))
    sim.run(2)


@pytest.mark.parametrize("local_batches", [1, 10])
def test_retention_by_size_counts_a_record_once_wherever_it_is(local_batches):
    with tiered(configs={"local.retention.bytes": str(local_batches * BATCH_BYTES)}) as sim:
        write(sim, *numbered(20))
        saved(sim)

        configure(sim, "retention.bytes", 13 * BATCH_BYTES)

        assert numbered(20, 7) == sim.wait(sim.client.values("t"))
        assert 11 * BATCH_BYTES == archive_of(sim).size


@pytest.mark.quick
def test_retention_by_time_deletes_the_old_blocks_unless_it_is_suspended():
    with tiered(configs={"kbroker.retention.suspended": "true"}) as sim:
        offloaded(sim, *numbered(10))
        sim.run(15)
        offloaded(sim, *numbered(20, 10))

        configure(sim, "retention.ms", 12_000)
        assert 0 == partition_of(sim).start

        configure(sim, "kbroker.retention.suspended", "false")
        assert numbered(20, 10) == sim.wait(sim.client.values("t"))


@pytest.mark.quick
def test_raising_retention_during_a_slow_manifest_read_keeps_the_records():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        reads = sim[0].threads.pools["archive-expiry"].results
        reads.hold()
        configure(sim, "retention.bytes", 5 * BATCH_BYTES)
        assert reads.waiting

        configure(sim, "retention.bytes", -1)
        reads.release()
        sim.run(2)

        assert numbered(10) == sim.wait(sim.client.values("t"))


def test_a_completely_expired_topic_is_emptied_while_the_bucket_is_down():
    with tiered(3) as sim:
        offloaded(sim, *numbered(10))
        sim.store.faults["down"] = 1.0
        write(sim, *numbered(20, 10))

        configure(sim, "retention.ms", 100)

        assert (20, None) == (archive_of(sim).start, archive_of(sim).manifest)
        assert [20] * 3 == [each.node.partitions.hosted("t", 0).log.start for each in sim.brokers]


def test_a_sealed_segment_leaves_the_disk_before_the_next_check_of_retention():
    with tiered(options={"log.retention.check.interval.ms": "3600000"}) as sim:
        offloaded(sim, *numbered(10))

        assert 9 == partition_of(sim).log.start


def test_the_last_segment_of_an_idle_topic_leaves_the_disk():
    with tiered(configs={"local.retention.ms": "1000"}) as sim:
        write(sim, b"a")
        sim.until(lambda: not partition_of(sim).log.size)

        assert [b"a"] == sim.wait(sim.client.values("t"))


def test_a_topic_that_copies_no_more_keeps_its_archive_and_stays_in_the_backup():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        configure(sim, "local.retention.bytes", -2)
        configure(sim, "remote.log.copy.disable", "true")
        write(sim, *numbered(20, 10))

        assert 20 == saved(sim).logs["t", 0].records()[-1].offset + 1
        assert numbered(9) == archived(sim)


@pytest.mark.parametrize("offset", [5, 9, 10])
def test_deleted_records_stay_deleted_after_a_power_cut_and_further_seals(offset):
    with tiered() as sim:
        offloaded(sim, *numbered(11))
        sim.wait(sim.client.delete_records("t", 0, offset))
        sim[0].power_cut()
        sim.start(sim[0])
        offloaded(sim, *numbered(20, 11))

        assert numbered(20, offset) == sim.wait(sim.client.values("t"))
        assert (18 - offset) * BATCH_BYTES == archive_of(sim).size


def test_switching_off_moves_the_start_to_the_local_one_and_switching_on_seals_from_there():
    with tiered(3, configs={"remote.log.delete.on.disable": "true"}) as sim:
        offloaded(sim, *numbered(10))

        configure(sim, "remote.storage.enable", "false")
        assert numbered(10, 9) == sim.wait(sim.client.values("t"))

        configure(sim, "remote.storage.enable", "true")
        offloaded(sim, *numbered(20, 10))
        assert numbered(20, 9) == sim.wait(sim.client.values("t"))


def test_an_unclean_leader_with_a_short_log_keeps_the_archive_and_goes_on_after_the_last_point():
    with two_replicas() as sim:
        offloaded(sim, *numbered(10, 2))

        elect_uncleanly(sim, sim[3], sim[4])

        assert 10 == sim.wait(sim.client.produce("t", 0, b"new"))
        assert [*numbered(9), b"new"] == sim.wait(sim.client.values("t"))


def test_an_unclean_leader_with_other_records_than_the_archive_puts_them_aside():
    with two_replicas() as sim:
        sim.store.faults["down"] = 1.0
        write(sim, *[b"other"] * 12)
        elect_uncleanly(sim, sim[3], sim[4])
        sim.store.faults.clear()
        offloaded(sim, *numbered(10, 2))

        elect_uncleanly(sim, sim[4], sim[3])

        assert numbered(9) == sim.wait(sim.client.values("t"))
        assert 12 == sum(sim[3].read(each).count(b"other") for each in sim[3].files("*-stray/*"))


def test_a_single_broker_that_has_lost_the_folder_still_serves_the_archive():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        sim.stop(sim[0])
        sim[0].remove("t-0")
        sim.start(sim[0])
        accept_loss(sim)

        assert sim.wait(sim.client.produce("t", 0, b"new")) >= 9
        assert [*numbered(9), b"new"] == sim.wait(sim.client.values("t"))


@pytest.mark.slow
def test_a_follower_that_has_fetched_during_the_restart_of_its_leaders_log_is_served(monkeypatch):
    restart_log = log_restart.restart_log

    def slowly(context, *others):
        yield sleep(context.clock, 10)
        yield from restart_log(context, *others)

    monkeypatch.setattr(log_restart, "restart_log", slowly)
    with two_replicas() as sim:
        offloaded(sim, *numbered(10, 2))
        sim[3].kill()
        sim.start(sim[4])
        sim.until(lambda: sim.newest.state.topics["t"].partitions[0].leader == 4)
        sim.start(sim[3])
        assert not partition_of(sim).is_leader

        sim.until(lambda: partition_of(sim).is_leader)
        sim.run(3)

        assert {3, 4} == set(sim.newest.state.topics["t"].partitions[0].isr)


def test_expiry_that_keeps_failing_in_the_bucket_is_reported_until_it_succeeds():
    with tiered() as sim:
        offloaded(sim, *numbered(20))
        partition = partition_of(sim)
        failures = partition.log.health.job_failures
        sim.store.faults["down"] = 1.0

        configure(sim, "retention.bytes", 13 * BATCH_BYTES)
        sim.until(lambda: failures.failing(JobKind.TIERED_RETENTION) == {partition.tp})

        sim.store.faults.clear()
        sim.until(lambda: partition.start == 7)
        sim.until(lambda: not failures.failing(JobKind.TIERED_RETENTION))

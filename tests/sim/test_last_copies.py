"""A replica that must drop records which the bucket has lost puts them aside first (rule T16)."""

import re

import pytest

from tests.sim.backups import RARELY, ask, write
from tests.sim.borrowing import SECOND, restart
from tests.sim.client import records_in
from tests.sim.replicated import place
from tests.sim.tiered import archive_of, numbered, offloaded, partition_of, store_of, tiered

pytestmark = pytest.mark.quick

KEPT = {"local.retention.bytes": "-1"}


def seal(sim, *ends):
    for end in ends:
        write(sim, *numbered(end, end - 10))
        assert 0 == ask(sim).error_code


def lose_first_chunk(sim):
    """Lose the offsets 0 to 9."""
    del sim.store.objects[next(store_of(sim.store.objects).blocks_of(archive_of(sim))).name]


def put_aside(broker):
    """Return the values in the folders that a broker has logged."""
    found = []
    for line in broker.lines("records put aside"):
        folder = re.search(r"folder=(\S+)", line)[1]
        for name in sorted(broker.disk.list(folder)):
            found += [each.value for each in records_in(broker.disk.read(f"{folder}/{name}"), 0)]
    return found


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_recovered_log_that_restarts_keeps_what_the_bucket_has_lost(is_lost):
    with tiered(options=RARELY, configs=KEPT) as sim:
        seal(sim, 10, 20)
        copy = sim[0].copy_disk()
        seal(sim, 30)
        if is_lost:
            lose_first_chunk(sim)
        sim[0].kill()
        sim[0].restore(copy)
        sim[0].recover()

        restart(sim, SECOND)

        assert 30 == sim.wait(sim.client.produce("t", 0, b"new"))
        assert (numbered(20) if is_lost else []) == put_aside(sim[0])


def offload_without_follower(sim, later):
    seal(sim, 10, 20)
    sim.stop(sim[2])
    seal(sim, *later)
    sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
    offloaded(sim)
    lose_first_chunk(sim)


def two_replicas():
    configs = KEPT | {"min.insync.replicas": "1", "unclean.leader.election.enable": "true"}
    return tiered(3, RARELY, configs, replicas=[[1, 2]])


@pytest.mark.slow
@pytest.mark.parametrize("later", [[], [30]], ids=["takes the leader's start", "drops its log"])
def test_a_follower_that_returns_after_a_loss_keeps_the_last_copy_and_catches_up(later):
    with two_replicas() as sim:
        offload_without_follower(sim, later)
        assert re.search("lacks offsets 0-.* let broker 2 catch up.* then delete", ask(sim).error_message)

        sim.start(sim[2])

        sim.until(lambda: 2 in sim.newest.state.topics["t"].partitions[0].isr)
        sim.until(lambda: sim[2].node.partitions.hosted("t", 0).log.start == partition_of(sim).log.start)
        assert numbered(9) == put_aside(sim[2])[:9]


@pytest.mark.slow
def test_a_loss_that_only_a_reader_has_met_is_known_to_a_follower_that_returns():
    with two_replicas() as sim:
        offload_without_follower(sim, [30])
        reading = sim.spawn(sim.client.values("t"))
        sim.run(5)
        reading.cancel()

        sim.start(sim[2])

        sim.until(lambda: 2 in sim.newest.state.topics["t"].partitions[0].isr)
        assert numbered(9) == put_aside(sim[2])[:9]


@pytest.mark.slow
@pytest.mark.parametrize("is_known", [True, False])
def test_a_broker_whose_replica_was_moved_away_keeps_its_folder_for_a_known_loss(is_known):
    with two_replicas() as sim:
        offload_without_follower(sim, [30])
        if is_known:
            ask(sim)
        place(sim, "t", [1])

        sim.start(sim[2])

        assert is_known == bool(sim[2].lines("may contain records that are missing from the bucket"))
        assert is_known != bool(sim[2].lines("moved away removed"))


@pytest.mark.slow
def test_an_unclean_leader_finds_a_loss_that_nobody_has_noted_before_it_restarts_its_log():
    with two_replicas() as sim:
        offload_without_follower(sim, [30])
        sim.stop(sim[1])
        sim.start(sim[2])

        sim.until(lambda: sim[2].node.partitions.hosted("t", 0).is_leader)

        assert numbered(20) == put_aside(sim[2])

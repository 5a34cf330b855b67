"""A leader offloads only after a check of the bucket, and by the time of the write (rule T31)."""

from collections import Counter
from functools import partial

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.archive import manifest
from kbroker.bucket.store import BucketMissing, BucketRefused, BucketUnavailable
from kbroker.protocol.records import build_batch, record
from kbroker.tiering import retention
from tests.sim.backups import RARELY, ask, status, write
from tests.sim.borrowing import SECOND, hold_copies, restart
from tests.sim.tiered import archive_of, numbered, partition_of, store_of, tiered, tiers

pytestmark = pytest.mark.quick

LOCAL_SECONDS = 10
LATER = {"local.retention.bytes": "-1", "local.retention.ms": str(LOCAL_SECONDS * 1000)}
KEPT = {"local.retention.bytes": "-1"}


def seal(sim):
    """Seal nine records. The tenth is younger, so the cluster is still idle when these expire."""
    write(sim, *numbered(9))
    sim.run(LOCAL_SECONDS / 2)
    write(sim, *numbered(10, 9))
    assert (0, 9) == (ask(sim).error_code, archive_of(sim).end)


def local_start(sim):
    return partition_of(sim).log.start


def take_down(sim):
    sim.store.faults["down"] = 1.0
    return sim.store.faults.clear


def empty(sim):
    real = dict(sim.store.objects)
    sim.store.objects.clear()
    return lambda: sim.store.objects.update(real)


def add_foreign_point(sim):
    newest = sim[0].state.backup.newest
    point = layout.decode_point(layout.point_name(newest), sim.store.objects[layout.point_name(newest)])
    summary = replace(point.summary, number=newest + 1, token=b"of a copy")
    sim.store.objects[layout.point_name(newest + 1)] = layout.encode_point(replace(point, summary=summary))
    return lambda: sim.store.objects.pop(layout.point_name(newest + 1))


@pytest.mark.parametrize("harm", [take_down, empty, add_foreign_point])
def test_an_idle_cluster_keeps_sealed_records_while_its_prefix_fails_the_check(harm):
    with tiered(configs=LATER) as sim:
        seal(sim)
        sim.run(2)
        undo = harm(sim)

        sim.run(LOCAL_SECONDS / 2)

        assert (0, 1) == (local_start(sim), len(sim[0].lines("sealed records stay on the disk")))
        assert status(sim).problem
        assert tiers(sim).hold
        undo()
        sim.until(lambda: local_start(sim) >= 9)
        assert "" == tiers(sim).hold


@pytest.mark.parametrize("kinds", [".chunk", ".manifest", (".chunk", ".manifest")])
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_records_whose_objects_are_lost_beneath_sound_points_are_sealed_anew_before_they_go(size, kinds):
    with tiered(size, configs=LATER) as sim:
        seal(sim)
        sim.run(2)
        for name in [name for name in sim.store.objects if name.endswith(kinds)]:
            del sim.store.objects[name]

        sim.until(lambda: local_start(sim) >= 9)

        assert numbered(10) == sim.wait(sim.client.values("t"))


def test_records_are_not_offloaded_to_a_chunk_whose_last_block_is_truncated(monkeypatch):
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 200)
    with tiered(options=RARELY, configs=KEPT) as sim:
        seal(sim)
        *_, last = store_of(sim.store.objects).blocks_of(archive_of(sim))
        assert last.at > 0
        sim.store.objects[last.name] = sim.store.objects[last.name][: last.at + last.size - 1]
        sim[0].threads.pools["bucket-points"].work.hold()  # The controller cannot repair the chunk.

        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.run(2)

        assert 0 == local_start(sim)
        assert "too short" in "".join(sim[0].lines("sealed records stay on the disk"))


def test_a_backlog_is_offloaded_in_steps_up_to_an_object_that_cannot_be_read(monkeypatch):
    def refuse_later_chunks(broker, operation, name):
        if name.endswith(".chunk") and name not in earlier:
            raise BucketUnavailable("down")

    monkeypatch.setattr(retention, "CHECKED_BYTES", 1)
    with tiered(options=RARELY, configs={"local.retention.bytes": "-1"}) as sim:
        seal(sim)
        earlier = set(sim.store.objects)
        write(sim, *numbered(20, 10))
        ask(sim)
        sim.store.on_request.append(refuse_later_chunks)

        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.run(2)

        assert (9, 18) == (local_start(sim), archive_of(sim).end)


def test_a_cluster_with_nothing_to_offload_sends_no_request():
    with tiered(configs={"local.retention.bytes": "-1"}) as sim:
        seal(sim)
        sim.run(2)
        sim.store.requests.clear()

        sim.run(LOCAL_SECONDS)

        assert [] == sim.store.requests


def test_one_check_of_the_prefix_serves_all_partitions():
    with tiered(options=RARELY, configs={"local.retention.bytes": "-1"}, replicas=[[0]] * 5) as sim:
        for partition in range(5):
            write(sim, *numbered(4), partition=partition)
        ask(sim)
        sim.run(1)
        sim.store.requests.clear()

        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.run(2)

        assert [3] * 5 == [partition_of(sim, partition=each).log.start for each in range(5)]
        kinds = Counter((operation, name.rpartition(".")[2]) for _, operation, name in sim.store.requests)
        assert {("get", "point"): 2, ("get", "manifest"): 5, ("get", "chunk"): 5} == kinds


@pytest.mark.slow
def test_partial_points_do_not_hold_offloading():
    with tiered(3, replicas=[[0], [2]]) as sim:
        sim.stop(sim[2])

        write(sim, *numbered(10))

        sim.until(lambda: local_start(sim) == 9)
        assert "t-1" in status(sim).problem


def test_total_retention_and_deleted_records_do_not_wait_for_the_bucket():
    with tiered(configs={"local.retention.bytes": "-2"}) as sim:
        seal(sim)
        take_down(sim)

        sim.wait(sim.client.delete_records("t", 0, 3))
        assert 3 == local_start(sim)

        sim.wait(sim.client.set_config("t", "retention.bytes", "600"))
        sim.until(lambda: local_start(sim) == 6)


def test_a_borrowing_cluster_keeps_the_records_whose_former_prefix_does_not_respond():
    def refuse_old_chunks(broker, operation, name):
        if name in old:
            raise BucketUnavailable("down")

    with tiered(configs=LATER) as sim:
        seal(sim)
        old = {name for name in sim.store.objects if name.endswith(".chunk")}
        hold_copies(sim)
        sim.store.on_request.append(refuse_old_chunks)
        restart(sim, SECOND)

        sim.run(LOCAL_SECONDS)

        assert (SECOND, 0) == (sim[0].state.backup.url, local_start(sim))
        old.clear()
        sim.until(lambda: local_start(sim) >= 9)
        assert sim[0].state.former_urls


def test_a_timestamp_in_the_future_delays_total_retention_and_not_offloading():
    with tiered(
        configs={"local.retention.bytes": "-1", "local.retention.ms": "1000", "retention.ms": "5000"}
    ) as sim:
        batch = build_batch([record(b"early", timestamp=sim.client.now_ms + 3_000_000)])
        sim.wait(sim.client.produce_batch("t", 0, batch))
        write(sim, *numbered(9))

        sim.until(lambda: local_start(sim) == 10, 5)
        sim.run(8)

        assert [b"early", *numbered(9)] == sim.wait(sim.client.values("t"))


def make_room(sim, start=9, partition=0):
    """Ask the leader as a disk above its share does."""
    sim[0].process.inside(partial(partition_of(sim, partition=partition).tier.make_room, start))


def hang(sim):
    sim[0].threads.pools["archive-checks"].work.hold()


def lose_chunks_unknown_to_the_controller(sim):
    sim[0].threads.pools["bucket-points"].work.hold()
    for name in [name for name in sim.store.objects if name.endswith(".chunk")]:
        del sim.store.objects[name]


@pytest.mark.parametrize("harm", [take_down, hang, add_foreign_point])
def test_a_disk_above_its_share_offloads_what_local_retention_must_keep(harm):
    with tiered(options=RARELY, configs=KEPT) as sim:
        seal(sim)
        harm(sim)
        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.run(4)
        assert (0, True) == (local_start(sim), bool(tiers(sim).hold))

        make_room(sim)

        sim.until(lambda: local_start(sim) == 9, 1)


@pytest.mark.parametrize("outage", [take_down, hang])
def test_a_loss_that_the_leader_has_seen_holds_a_disk_above_its_share_in_an_outage(outage):
    with tiered(options=RARELY, configs=KEPT) as sim:
        seal(sim)
        lose_chunks_unknown_to_the_controller(sim)
        make_room(sim)
        sim.run(1)
        outage(sim)

        make_room(sim)
        sim.run(4)

        assert (0, 0) == (local_start(sim), status(sim).lost_objects)
        assert ".chunk is missing" in tiers(sim).hold


def test_checks_that_wait_for_each_other_are_no_outage():
    partitions = range(24)
    with tiered(options=RARELY, configs=KEPT, replicas=[[0] for _ in partitions]) as sim:
        for each in partitions:
            write(sim, bytes(400), bytes(400), partition=each)
        ask(sim)
        lose_chunks_unknown_to_the_controller(sim)
        sim.store.request_seconds = 1.5

        for each in partitions:
            make_room(sim, 1, each)
        sim.run(10)

        assert {0} == {partition_of(sim, partition=each).log.start for each in partitions}
        assert len(partitions) == len(sim[0].lines("sealed records stay on the disk"))


def test_a_store_that_refuses_reads_of_missing_objects_holds_nothing():
    def refuse(broker, operation, name):
        if operation == "get" and name not in sim.store.objects:
            raise BucketRefused("access denied")

    with tiered(configs=LATER) as sim:
        seal(sim)
        sim.store.on_request.append(refuse)

        sim.until(lambda: local_start(sim) >= 9, LOCAL_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("is_controller", [True, False])
def test_the_status_names_the_one_broker_that_lacks_the_mount(is_controller):
    def refuse(broker, operation, name):
        if broker == str(odd):
            raise BucketMissing("mount or create it")

    with tiered(3, replicas=[[0], [1], [2]]) as sim:
        ask(sim)
        odd = sim.controller() if is_controller else sim.others(sim.controller())[0]
        sim.store.on_request.append(refuse)

        write(sim, b"one", partition=odd.id)
        sim.run(3)

        assert f"broker {odd.id}: mount or create it" in status(sim).problem

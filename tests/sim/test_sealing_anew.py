"""The lost parts of an archive are sealed anew from the leader's disk, and no advice deletes them there (rule T16)."""

import pytest

from kbroker.bucket.archive import manifest
from kbroker.bucket.store import BucketRefused, BucketUnavailable
from tests.sim.backups import RARELY, SWEEPING, ask, status, swept, write
from tests.sim.borrowing import SECOND, copied, delete_bucket, restart, restore
from tests.sim.checks.archives import parts_of, sealed_in
from tests.sim.tiered import archive_of, archived, numbered, offloaded, partition_of, tiered
from tests.sim.transactional import SimProducer
from tests.sim.world.bucket import URL, SimBucket

pytestmark = pytest.mark.quick

KEPT = {"local.retention.bytes": "-1"}
# Of the sealed offsets 0 to 17, the disk keeps those from 12 on.
PARTLY_OFFLOADED = {"local.retention.bytes": "1300"}


@pytest.fixture
def small_blocks(monkeypatch):
    """Give each batch its own block, and each four blocks an index."""
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 200)
    monkeypatch.setattr(manifest, "INDEX_BLOCKS", 4)


def seal(sim):
    """Seal the offsets 0 to 17 in two chunks, of which the second begins at 10."""
    for first in 0, 10:
        write(sim, *numbered(first + 10, first))
        assert 0 == ask(sim).error_code
    sim.run(2)
    return archive_of(sim)


def lose(sim, kind):
    """Delete the archive's objects of a kind, and return them."""
    names = {each.name for each in parts_of(sim.store.objects, archive_of(sim)) if each.name.endswith(kind)}
    return {name: sim.store.objects.pop(name) for name in names}


def offload_all(sim):
    sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
    offloaded(sim)
    return sim.wait(sim.client.values("t"))


def extent_of(archive):
    return archive.start, archive.end, archive.size, archive.last_epoch, archive.last_crc


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_a_lost_manifest_is_sealed_anew_within_backup_now(size, small_blocks):
    with tiered(size, RARELY, KEPT) as sim:
        before = seal(sim)
        lose(sim, "manifest")

        assert (0, 0) == (ask(sim).error_code, status(sim).lost_objects)

        assert (extent_of(before), numbered(18)) == (extent_of(archive_of(sim)), archived(sim))
        assert numbered(20) == offload_all(sim)


def test_a_seal_that_misses_the_manifest_has_it_sealed_anew_and_later_sweeps_succeed():
    with tiered(configs=KEPT) as sim:
        seal(sim)
        lose(sim, "manifest")

        write(sim, *numbered(30, 20))
        sim.until(lambda: archive_of(sim).end == 27)

        restart(sim, URL, SWEEPING)
        swept(sim)
        assert (numbered(27), "") == (archived(sim), status(sim).sweep_problem)


def test_a_lost_index_of_a_partly_offloaded_archive_is_sealed_anew_if_the_disk_has_its_offsets(small_blocks):
    with tiered(options=RARELY, configs=PARTLY_OFFLOADED) as sim:
        before = seal(sim)
        last = manifest.decode("", sim.store.objects[before.manifest.name]).indexes[-1]
        assert (12, 12) == (last.base, partition_of(sim).log.start)
        del sim.store.objects[last.ref.name]

        assert 0 == ask(sim).error_code

        restore(sim)
        assert (extent_of(before), numbered(18)) == (extent_of(archive_of(sim)), copied(sim))


def test_lost_chunks_of_a_partly_offloaded_archive_keep_the_blocks_that_no_disk_has(small_blocks):
    with tiered(options=RARELY, configs=PARTLY_OFFLOADED) as sim:
        before = seal(sim)
        assert numbered(20) == sim.wait(sim.client.values("t"))  # the readers remember the old blocks
        lost = lose(sim, "chunk")

        assert "delete the records below offset 12, but none above" in ask(sim).error_message
        sim.run(3)

        assert (extent_of(before), 1) == (extent_of(archive_of(sim)), archive_of(sim).revision)
        assert 12 == sim.newest.state.backup.lost_offsets[0].end
        sim.store.objects.update(
            {name: data[: len(data) if b" 0" in data else 2 * 170] for name, data in lost.items()}
        )
        assert 0 == ask(sim).error_code
        assert numbered(20) == offload_all(sim)


@pytest.mark.parametrize(("way_out", "start"), [("put back", 0), ("delete", 12)])
def test_a_lost_manifest_of_a_partly_offloaded_archive_is_not_replaced_by_itself(way_out, start):
    with tiered(options=RARELY, configs=PARTLY_OFFLOADED) as sim:
        before = seal(sim)
        lost = lose(sim, "manifest")

        assert "delete the records below offset 12, but none above" in ask(sim).error_message
        sim.run(3)
        assert before == archive_of(sim)

        if way_out == "delete":
            sim.wait(sim.client.delete_records("t", 0, 12))
        else:
            sim.store.objects.update(lost)
        assert (0, numbered(18, start)) == (ask(sim).error_code, archived(sim))
        assert numbered(20, start) == offload_all(sim)


@pytest.mark.parametrize("loss", ["emptied", "deleted", "chunk"])
def test_what_a_former_prefix_has_lost_is_sealed_anew_under_the_new_one(monkeypatch, loss):
    with tiered(options=RARELY, configs=KEPT) as sim:
        seal(sim)
        if loss == "deleted":
            delete_bucket(monkeypatch, URL)
        else:
            lose(sim, "" if loss == "emptied" else loss)

        restart(sim, SECOND)

        assert (0, numbered(18)) == (ask(sim).error_code, copied(sim))
        assert not [
            each for each in parts_of(sim.store.places[SECOND], archive_of(sim)) if "pack" in each.name
        ]


@pytest.mark.parametrize("error", [BucketRefused, BucketUnavailable])
def test_a_former_prefix_that_refuses_or_is_down_has_lost_nothing(monkeypatch, error):
    def fail(bucket, operation, name):
        if bucket.url == URL:
            raise error("not now")

    with tiered(options=RARELY, configs=KEPT) as sim:
        before = seal(sim)
        monkeypatch.setattr(SimBucket, "_before", fail)

        restart(sim, SECOND)

        said = ask(sim, seconds=3).error_message
        assert ("not now" in said, "delete the records" in said) == (True, False)
        assert (before, 0) == (archive_of(sim), status(sim).lost_objects)


def test_after_a_switch_off_a_prefix_that_refuses_is_needed_only_until_earlier_points_expire(monkeypatch):
    def refuse(bucket, operation, name):
        if bucket.url == URL:
            raise BucketRefused("never")

    with tiered(configs=KEPT) as sim:
        seal(sim)
        monkeypatch.setattr(SimBucket, "_before", refuse)
        restart(sim, SECOND)
        ask(sim, seconds=1)
        sim.wait(sim.client.set_config("t", "remote.log.delete.on.disable", "true"))
        for value in "false", "true":
            sim.wait(sim.client.set_config("t", "remote.storage.enable", value))

        assert "only older restore points need them (never)" in ask(sim, seconds=3).error_message

        restart(sim, SECOND, SWEEPING)
        assert numbered(18) == copied(sim)


@pytest.mark.parametrize("kind", ["manifest", ""])
def test_aborted_transactions_stay_aborted(small_blocks, kind):
    with tiered(options=RARELY, configs=KEPT) as sim:
        producer = sim.wait(SimProducer(sim.client, "id").init())
        for first, commit in (0, False), (5, True), (10, False):
            for value in numbered(first + 5, first):
                sim.wait(producer.send("t", 0, value))
            sim.wait(producer.end(commit=commit))
        sim.run(1)
        ask(sim)
        before = sealed_in(sim.store.objects, archive_of(sim))
        lose(sim, kind or "chunk")
        url = URL if kind else SECOND
        restart(sim, url)

        assert (0, 1) == (ask(sim).error_code, archive_of(sim).revision)
        assert (before, True) == (sealed_in(sim.store.places[url], archive_of(sim)), any(before.values()))

"""A bucket that loses objects of archives, or is replaced by an empty one (rule T16)."""

import pytest

from kbroker.bucket import audit, layout, sweep
from kbroker.bucket.archive import manifest
from kbroker.cooperative import sleep
from kbroker.errors import ErrorCode
from tests.sim.backups import RARELY, SWEEPING, ask, status, swept, write
from tests.sim.borrowing import SECOND, restart, restore
from tests.sim.checks.points import point_in
from tests.sim.tiered import archive_of, archived, metric, numbered, offloaded, partition_of, store_of, tiered

pytestmark = pytest.mark.quick

KEPT = {"local.retention.bytes": "-1"}
SIZES = [1, pytest.param(3, marks=pytest.mark.slow)]


def sealed(sim, values):
    write(sim, *values)
    assert 0 == ask(sim).error_code
    sim.run(1)


def first_chunk(sim):
    return next(store_of(sim.store.objects).blocks_of(archive_of(sim))).name


def keep_locally(sim, size):
    sim.wait(sim.client.set_config("t", "local.retention.bytes", str(size)))
    sim.run(2)


def test_backup_now_fails_with_the_offsets_of_a_lost_chunk_until_it_is_put_back():
    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        lost = sim.store.objects.pop(name := first_chunk(sim))

        refused = ask(sim)

        assert (ErrorCode.KAFKA_STORAGE_ERROR, 1) == (refused.error_code, status(sim).lost_objects)
        assert "t-0 lacks offsets 0-8" in status(sim).sweep_problem
        assert status(sim).sweep_problem in refused.error_message
        sim.store.objects[name] = lost
        assert (0, 0, "") == (ask(sim).error_code, status(sim).lost_objects, status(sim).sweep_problem)


@pytest.mark.parametrize(("pause", "code"), [(0, 0), (4, 0), (12, ErrorCode.REQUEST_TIMED_OUT)])
def test_an_audit_that_outlasts_its_client_answers_one_timely_repeat(monkeypatch, pause, code):
    compare = audit.Auditor.compare

    def slowly(auditor, point):
        yield sleep(auditor._context.clock, 3)
        yield from compare(auditor, point)

    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        monkeypatch.setattr(audit.Auditor, "compare", slowly)
        monkeypatch.setattr(audit, "RESULT_SECONDS", 8)
        assert "its objects are still being checked" in ask(sim, seconds=2).error_message
        sim.run(pause)

        assert code == ask(sim, seconds=2).error_code
        assert code != ask(sim, seconds=2).error_code


def stall_deletions(sim, monkeypatch):
    """Wait until a sweep has listed the prefix and is about to delete objects. It goes on once the list is cleared."""
    delete, stalled = sweep.Sweep._delete, []

    def stall(own, names):
        if layout.data_number(names[0]):
            monkeypatch.setattr(sweep.Sweep, "_delete", delete)
            stalled.append(names)
            while stalled:
                yield sleep(own._context.clock, 0.1)
        return (yield from delete(own, names))

    sim.store.objects[layout.data_name(1, 7, "pack")] = b"outdated"
    monkeypatch.setattr(sweep.Sweep, "_delete", stall)
    sim.until(lambda: stalled, what="the sweep's deletions")
    return stalled


def test_backup_now_audits_during_a_sweep_whose_older_listing_then_hides_no_loss(monkeypatch):
    with tiered(options=SWEEPING) as sim:
        sealed(sim, numbered(10))
        stalled = stall_deletions(sim, monkeypatch)
        write(sim, b"more")

        assert (0, 0) == (ask(sim).error_code, status(sim).lost_objects)
        del sim.store.objects[first_chunk(sim)]
        assert (ErrorCode.KAFKA_STORAGE_ERROR, 1) == (ask(sim).error_code, status(sim).lost_objects)

        stalled.clear()
        for _ in range(50):
            sim.run(0.02)
            assert 1 == sim[0].state.backup.lost_objects


def test_a_sweep_waits_for_the_audit_of_an_older_point(monkeypatch):
    listed = audit.Auditor._next_listed

    def late(auditor, objects):
        monkeypatch.setattr(audit.Auditor, "_next_listed", listed)
        yield sleep(auditor._context.clock, 12)
        return (yield from listed(auditor, objects))

    with tiered(options=SWEEPING) as sim:
        sealed(sim, numbered(10))
        swept(sim)
        monkeypatch.setattr(audit.Auditor, "_next_listed", late)
        assert "its objects are still being checked" in ask(sim, seconds=1).error_message

        for _ in range(16):  # later seals replace the manifest that the audit needs
            write(sim, *numbered(3))
            sim.run(1)

        assert [] == [line.text for line in sim.log.lines if "has lost" in line.text]
        assert 0 == ask(sim).error_code


@pytest.mark.parametrize("size", SIZES)
def test_the_leader_puts_a_lost_chunk_back_from_its_log(monkeypatch, size):
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 200)
    monkeypatch.setattr(manifest, "INDEX_BLOCKS", 4)
    with tiered(size, RARELY, KEPT) as sim:
        sealed(sim, numbered(10))
        del sim.store.objects[first_chunk(sim)]

        assert (0, 0) == (ask(sim).error_code, status(sim).lost_objects)

        for each in (extent for entry in point_in(sim.store.objects).entries for extent in entry.extents):
            layout.check(each, sim.store.objects[each.name][each.at :][: each.size])
        keep_locally(sim, 1)
        assert (9, numbered(9)) == (partition_of(sim).log.start, archived(sim))


@pytest.mark.slow
def test_a_sweep_has_a_lost_chunk_put_back():
    with tiered(options=SWEEPING, configs=KEPT) as sim:
        sealed(sim, numbered(10))
        del sim.store.objects[first_chunk(sim)]

        sim.until(lambda: sim[0].lines("lost tiered records put back from the disk"))

        assert (numbered(9), []) == (archived(sim), sim[0].lines("uploaded anew"))


@pytest.mark.parametrize("kind", ["manifest", "chunk"])
def test_local_records_of_a_loss_stay_on_the_disk_until_the_object_is_back(kind):
    with tiered(options=RARELY, configs={"local.retention.bytes": "1000"}) as sim:
        sealed(sim, numbered(10))
        name = first_chunk(sim) if kind == "chunk" else archive_of(sim).manifest.name
        lost = sim.store.objects.pop(name)
        assert (kind == "manifest") == ("--point N --as NAME" in ask(sim).error_message)

        sim.stop(sim[0])
        sim.start(sim[0])
        keep_locally(sim, 1)

        assert (3, 0) == (partition_of(sim).log.start, partition_of(sim).deletion_limits().offloadable.offset)
        assert 0 == metric(sim[0], "evictable_bytes")
        sim.store.objects[name] = lost
        sealed(sim, [])
        assert 9 == partition_of(sim).log.start


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_an_empty_folder_in_place_of_the_bucket_gets_nothing_until_the_bucket_is_back(size):
    with tiered(size) as sim:
        sealed(sim, numbered(10))
        sim.run(2)
        real = dict(sim.store.objects)
        sim.store.objects.clear()
        write(sim, *numbered(20, 10))
        assert "offsets 0-8 of t-0, so nothing is backed up or tiered" in ask(sim).error_message

        (controller := sim.controller()).kill()
        sim.start(controller)
        sim.run(5)

        assert ({}, 1) == (sim.store.objects, status(sim).lost_objects)
        assert "Mount its volume" in status(sim).problem
        sim.store.objects.update(real)
        offloaded(sim)
        sim.run(3)
        found = status(sim)
        assert (numbered(18), 0, "", "") == (
            archived(sim),
            found.lost_objects,
            found.problem,
            found.sweep_problem,
        )


def test_a_bucket_that_goes_during_an_upload_gets_no_point():
    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        write(sim, *numbered(20, 10))
        real = dict(sim.store.objects)
        sim.store.on_stored.append(lambda *_: [sim.store.objects.pop(each, None) for each in real])

        assert "Mount its volume" in ask(sim).error_message
        assert [] == list(filter(layout.point_number, sim.store.objects))


def test_a_prefix_that_was_emptied_for_good_is_left_for_a_new_one():
    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        sim.store.objects.clear()
        assert "a new prefix" in ask(sim).error_message

        restart(sim, SECOND)

        assert "delete the records below offset 9" in ask(sim, seconds=2).error_message
        sim.wait(sim.client.delete_records("t", 0, 9))
        assert (0, 0) == (ask(sim).error_code, status(sim).lost_objects)


def test_sealing_goes_on_after_a_lifecycle_rule_has_deleted_the_points():
    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        for name in list(filter(layout.point_number, sim.store.objects)):
            del sim.store.objects[name]

        sealed(sim, numbered(20, 10))

        assert numbered(18) == archived(sim)


def test_a_partial_restore_without_a_manifest_keeps_the_sealed_records_of_the_local_log():
    with tiered(options=RARELY, configs={"local.retention.bytes": "1000"}) as sim:
        sealed(sim, numbered(10))
        sealed(sim, numbered(11, 10))
        del sim.store.objects[archive_of(sim).manifest.name]

        restore(sim, options={"kbroker.restore.partial.enable": "true"})

        assert (0, numbered(11, 3)) == (ask(sim).error_code, sim.wait(sim.client.values("t")))


def test_the_stop_and_the_next_controller_report_the_loss_that_backup_now_has_found():
    with tiered(options=RARELY) as sim:
        sealed(sim, numbered(10))
        del sim.store.objects[first_chunk(sim)]
        assert "t-0 lacks offsets 0-8" in ask(sim).error_message

        sim.stop(sim[0])

        assert [] == sim[0].lines("last restore point is whole")
        assert "t-0 lacks offsets 0-8" in sim[0].lines("stop without a whole last restore point")[0]
        sim.store.faults["down"] = 1
        sim.start(sim[0])
        sim.run(0.1)
        assert "t-0 lacks offsets 0-8" in status(sim).sweep_problem

"""A cluster with a new prefix borrows its archives, and copies them (rule T11): after a restore, or a changed URL."""

from itertools import cycle, repeat

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.archive import inventory, manifest
from kbroker.bucket.store import BucketRefused
from kbroker.cluster import snapshot
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.errors import ErrorCode, StartError
from kbroker.text.sizes import size_text
from tests.sim.backups import RARELY, SWEEPING, ask, swept, write
from tests.sim.borrowing import SECOND, THIRD, copied, hold_copies, restart, restore, values_of
from tests.sim.tiered import archive_of, numbered, offloaded, partition_of, store_of, tiered
from tests.sim.transactional import SimProducer, read_committed
from tests.sim.world.bucket import URL, SimBucket

PARTIAL = {"kbroker.restore.partial.enable": "true"}


@pytest.fixture
def sim(request):
    """Offsets 0 to 17 are only in the bucket, in two chunks, and 18 and 19 on the disks."""
    with tiered(getattr(request, "param", 1), RARELY) as sim:
        for first in 0, 10:
            write(sim, *numbered(first + 10, first))
            ask(sim)
        offloaded(sim)
        ask(sim)
        for broker in sim.brokers:
            broker.options["kbroker.bucket.interval.ms"] = "1000"
        yield sim


def points_in(objects):
    return [layout.decode_point(name, objects[name]) for name in sorted(objects) if layout.point_number(name)]


def backup_status(sim):
    return sim.controller().node.services.backup.status


@pytest.mark.parametrize("sim", [1, pytest.param(3, marks=pytest.mark.slow)], indirect=True)
def test_a_restore_downloads_the_local_part_and_copies_the_rest_without_touching_its_source(sim):
    source = dict(sim.store.objects)

    restore(sim, options=SWEEPING)

    assert {(0, 18, 20)} == {
        (each.start, each.log.start, each.log.end)
        for each in (broker.node.partitions.hosted("t", 0) for broker in sim.brokers)
    }
    offloaded(sim, *numbered(25, 20))
    swept(sim)
    assert numbered(24) == copied(sim)
    assert source == sim.store.objects


def test_a_restore_takes_the_seals_of_its_point_and_numbers_the_next_points_on(sim):
    write(sim, *numbered(25, 20))
    number = ask(sim).point

    restore(sim)

    assert 24 == archive_of(sim).end
    assert numbered(24) == copied(sim)
    assert number + 1 == points_in(sim.store.places[SECOND])[0].summary.number


def test_backup_now_fails_with_the_bytes_left_until_all_is_copied_and_manifests_go_first(sim):
    release, archive = hold_copies(sim, "chunk"), archive_of(sim)
    restart(sim, SECOND)

    refused = ask(sim, seconds=3)

    assert ErrorCode.REQUEST_TIMED_OUT == refused.error_code
    assert (
        f"{size_text(archive.size)} of tiered records are still to be copied from {URL},"
        in refused.error_message
    )
    assert (archive.size, "the copy is held") == (
        backup_status(sim).borrowed_bytes,
        backup_status(sim).borrow_problem,
    )
    assert archive.manifest.name in sim.store.places[SECOND]
    release()
    assert (0, ()) == (ask(sim).error_code, sim.newest.state.former_urls)
    assert (0, "") == (backup_status(sim).borrowed_bytes, backup_status(sim).borrow_problem)


def test_the_copy_includes_what_only_an_older_point_needs(sim):
    release = hold_copies(sim)
    restart(sim, SECOND)
    sim.run(2)
    sim.wait(sim.client.delete_records("t", 0, 15))
    offloaded(sim, *numbered(25, 20))
    sim.run(2)

    release()

    assert numbered(24, 15) == copied(sim)
    own = sim.store.places[SECOND]
    assert numbered(18) == values_of(inventory.archives_in(points_in(own)[0])[0], own)


@pytest.mark.parametrize("harm", ["missing", "damaged"])
@pytest.mark.parametrize("way_out, start", [("put back", 0), ("delete", 10)])
def test_a_lost_borrowed_object_is_reported_until_it_is_put_back_or_its_records_are_deleted(
    sim, harm, way_out, start
):
    first, *_, last = store_of(sim.store.objects).blocks_of(archive_of(sim))
    data = sim.store.objects.pop(first.name)
    if harm == "damaged":
        sim.store.objects[first.name] = b"?" + data[1:]
    restart(sim, SECOND)

    said = ask(sim, seconds=3).error_message

    assert f"t-0 lacks offsets 0-9 ({URL}/{first.name} is {harm}" in said
    assert "delete the records below offset 10" in said
    assert (1, True) == (backup_status(sim).lost_objects, last.name in sim.store.places[SECOND])
    if way_out == "delete":
        sim.wait(sim.client.delete_records("t", 0, 10))
    else:
        sim.store.objects[first.name] = data
    assert (numbered(18, start), 0) == (copied(sim), backup_status(sim).lost_objects)


@pytest.mark.slow
def test_copies_equal_their_originals_despite_bad_reads_and_a_change_of_controllers(monkeypatch):
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 1)
    monkeypatch.setattr(manifest, "INDEX_BLOCKS", 2)
    with tiered(3) as sim:
        for first in range(0, 40, 10):
            offloaded(sim, *numbered(first + 10, first))
        release = hold_copies(sim, "chunk")
        restart(sim, SECOND)
        sim.until(lambda: sim.controller_now() and sim.controller_now().lines("the copy is held"))
        sim.controller().kill()
        sim.store.faults |= {"flipped bit": 0.25, "down": 0.1}
        release()
        sim.run(30)
        sim.store.faults.clear()

        assert 0 == ask(sim).error_code
        assert numbered(39) == copied(sim)


def shorten_reads(monkeypatch, name, sizes):
    """Truncate the reads of an object to these sizes; None leaves one complete. Return the function that ends this."""
    get, names = SimBucket.get, {name}

    def shortened(bucket, name, at=0, size=None):
        return get(bucket, name, at, size)[: next(sizes) if name in names else None]

    monkeypatch.setattr(SimBucket, "get", shortened)
    return names.clear


def seal_while_borrowing(sim):
    """Return the name of a manifest that only the new prefix has. The copy goes on at the next request."""
    release = hold_copies(sim, "chunk")
    restart(sim, SECOND)
    offloaded(sim, *numbered(25, 20))
    release()
    return archive_of(sim).manifest.name


def test_a_manifest_of_the_own_prefix_that_seemed_damaged_is_sought_there_again(sim, monkeypatch):
    mend = shorten_reads(monkeypatch, seal_while_borrowing(sim), repeat(5))
    sim.until(lambda: sim[0].lines("cannot be copied"))

    mend()

    assert (0, 0) == (ask(sim).error_code, sim[0].state.backup.lost_objects)
    assert numbered(24) == copied(sim)


@pytest.mark.parametrize("is_borrowing", [True, False])
def test_short_reads_that_differ_are_no_loss(sim, monkeypatch, is_borrowing):
    name = seal_while_borrowing(sim) if is_borrowing else archive_of(sim).manifest.name
    mend = shorten_reads(monkeypatch, name, cycle([5, 6]))

    problem = ask(sim).error_message

    assert (0, True) == (sim[0].state.backup.lost_objects, "returned different data" in problem)
    mend()
    assert 0 == ask(sim).error_code


def test_one_short_read_in_a_moved_prefix_is_no_loss(sim, monkeypatch):
    chunk = next(store_of(sim.store.objects).blocks_of(archive_of(sim))).name
    sim.store.places[SECOND] = sim.store.places.pop(URL)
    shorten_reads(monkeypatch, chunk, cycle([5, None]))

    restart(sim, SECOND)

    assert (numbered(18), []) == (copied(sim), sim[0].lines("cannot be copied"))


def test_a_prefix_that_still_borrows_is_restored(sim):
    release = hold_copies(sim)
    restore(sim)
    offloaded(sim, *numbered(25, 20))

    restore(sim, SECOND, THIRD)

    assert (SECOND, URL) == sim.newest.state.former_urls
    release()
    assert numbered(24) == copied(sim, THIRD)


def test_a_prefix_that_was_moved_is_restored(sim):
    sim.store.places[THIRD] = sim.store.places.pop(URL)

    restore(sim, THIRD)

    assert numbered(18) == copied(sim)


def test_a_cluster_follows_its_moved_prefix_without_a_copy(sim):
    hold_copies(sim)
    sim.store.places[SECOND] = sim.store.places.pop(URL)

    restart(sim, SECOND)

    assert numbered(18) == copied(sim)


def test_a_restore_without_a_bucket_borrows_until_it_gets_a_new_prefix(sim):
    source = dict(sim.store.objects)
    restore(sim, url="")
    write(sim, *numbered(25, 20))
    sim.run(3)

    assert ((URL,), 18) == (sim.newest.state.former_urls, partition_of(sim).log.start)
    assert sim[0].lines("unless this is a drill, set kbroker.bucket.url")
    restart(sim, URL, {"kbroker.restore.url": ""})
    assert f"Do not empty {URL}, because" in ask(sim).error_message
    restart(sim, SECOND)
    assert (numbered(24), source) == (copied(sim), sim.store.objects)


def test_a_url_that_is_changed_back_and_forth_loses_nothing(sim):
    release = hold_copies(sim)
    restart(sim, SECOND)
    offloaded(sim, *numbered(25, 20))

    restart(sim, URL)

    assert numbered(24) == copied(sim, URL)
    release()
    restart(sim, THIRD)
    assert numbered(24) == copied(sim, THIRD)
    sim.store.objects.clear()
    restart(sim, URL)
    assert numbered(24) == copied(sim, URL)


@pytest.mark.quick
def test_a_second_url_change_before_the_copy_has_finished_keeps_both_former_prefixes(sim):
    release = hold_copies(sim)
    for url in SECOND, THIRD:
        restart(sim, url)
        sim.until(lambda url=url: sim.newest.state.backup.url == url)
    assert (SECOND, URL) == sim.newest.state.former_urls

    release()

    assert numbered(18) == copied(sim, THIRD)


def test_a_restore_without_a_manifest_needs_allow_partial(sim):
    del sim.store.objects[archive_of(sim).manifest.name]

    with pytest.raises(StartError, match=r"tiered offsets 0-17 of t-0 .* --allow-partial"):
        restore(sim)
    restart(sim, SECOND, PARTIAL)

    [line] = sim[0].lines("records not restored")
    assert "offsets=0-17" in line
    assert "--point N --as NAME" in line
    assert numbered(20, 18) == sim.wait(sim.client.values("t"))
    assert 0 == ask(sim).error_code


def test_a_partial_point_without_the_local_log_goes_on_at_the_end_of_the_archive(sim):
    point = points_in(sim.store.objects)[-1]
    entries = [layout.PartitionEntry(*archive_of(sim).key, lack="it has no leader")]
    point = replace(point, summary=replace(point.summary, flaw="t-0 lacks records"), entries=entries)
    sim.store.objects[layout.point_name(point.summary.number)] = layout.encode_point(point)

    restore(sim, options=PARTIAL)

    assert "offsets=18- " in sim[0].lines("records not restored")[0]
    assert (18, numbered(18)) == (sim.wait(sim.client.produce("t", 0, b"new")), copied(sim))


def test_a_former_prefix_that_refuses_is_not_forgotten(sim):
    name = archive_of(sim).manifest.name

    def refuse(broker, operation, asked):
        if asked == name:
            raise BucketRefused("access denied")

    sim.store.on_request.append(refuse)
    restart(sim, SECOND)

    assert (
        "(access denied). Grant the brokers read access to the former prefix"
        in ask(sim, seconds=3).error_message
    )
    sim.store.on_request.remove(refuse)
    assert numbered(18) == copied(sim)


def test_a_restore_with_suspended_retention_keeps_expired_archives(sim):
    sim.wait(sim.client.set_config("t", "retention.ms", "20000"))
    ask(sim)
    sim[0].kill()
    sim.run(30)

    restore(sim, options={"kbroker.retention.suspended": "true"})
    sim.run(3)

    assert numbered(20) == sim.wait(sim.client.values("t"))
    restart(sim, SECOND, {"kbroker.retention.suspended": "false"})
    sim.until(lambda: archive_of(sim).start == 20)


def test_restored_archives_keep_the_former_default_of_retention(sim):
    restore(sim, options={"log.retention.bytes": "1"})
    sim.run(3)

    assert numbered(18) == copied(sim)


def test_a_restore_takes_neither_the_archive_nor_the_seals_of_a_half_restored_topic(sim):
    write(sim, *numbered(25, 20))
    name = layout.point_name(ask(sim).point)
    point = layout.decode_point(name, sim.store.objects[name])
    state = snapshot.decode(point.state)
    state.configs[0][2][RESTORE_SOURCE] = "1/here"
    sim.store.objects[name] = layout.encode_point(replace(point, state=snapshot.encode(state)))
    assert point.seals

    restore(sim)

    assert ({}, {}, ()) == (sim[0].state.topics, sim[0].state.archives, sim[0].state.former_urls)


def test_a_restored_cluster_hides_borrowed_aborted_records_and_an_open_transaction():
    with tiered() as sim:
        producer = sim.wait(SimProducer(sim.client, "id").init())
        for first, commit in (0, False), (5, True), (10, None):
            for value in numbered(first + 5, first):
                sim.wait(producer.send("t", 0, value))
            if commit is not None:
                sim.wait(producer.end(commit=commit))
        sim.run(4)
        hold_copies(sim)

        restore(sim)
        assert partition_of(sim).log.start > 5
        offloaded(sim, *numbered(20, 15))

        sim.wait(sim.client.read("t"))  # loads the blocks, for which `read_committed` does not wait
        found = sim.wait(read_committed(sim.client, "t", 0))
        assert numbered(10, 5) + numbered(20, 15) == [each.value for each in found]


def test_a_source_whose_name_begins_the_new_prefix_is_warned_of_after_the_copy():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        restore(sim)
        copied(sim)
        restart(sim, SECOND)

        response = ask(sim)

        assert (0, True) == (response.error_code, f"{URL}/ with the trailing slash" in response.warnings[0])
        assert (
            f"Keep the former prefix until `kbroker backup now` and then `kbroker backup verify {SECOND}` have "
            "succeeded. Also make sure that no other cluster reads it"
        ) in response.warnings[0]
        assert response.warnings[0] in sim[0].lines("a former prefix overlaps")[-1]

"""A cluster's prefix after a typo, a return, a copy by hand, an empty mount point and a recovery (rules T27 and T28)."""

import pytest

from kbroker.bucket import layout
from kbroker.bucket.prefix import awaited
from kbroker.cluster import snapshot
from kbroker.errors import ErrorCode
from tests.sim.backups import OPTIONS, RARELY, SWEEPING, ask, backed_up, status, swept, write
from tests.sim.borrowing import SECOND, THIRD, copied, delete_bucket, hold_copies, restart, values_of
from tests.sim.checks.points import point_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.tiered import archive_of, archived, numbered, offloaded, partition_of, store_of, tiered
from tests.sim.world.bucket import URL

pytestmark = pytest.mark.quick

TYPO = "s3://simulated/bakcup"


def make_controller(sim, broker, url):
    """Restart a broker with a URL, and then the controller until that broker is it."""
    sim.stop(broker)
    broker.options["kbroker.bucket.url"] = url
    sim.start(broker)
    while (controller := sim.controller()) is not broker:
        sim.stop(controller)
        sim.start(controller)


@pytest.mark.parametrize(
    ("responded", "live", "expected"),
    [([0, 1, 2], [0, 1, 2], []), ([0, 1], [0, 1], []), ([0, 1], [0, 1, 2], [2]), ([0], [0], [1, 2])],
)
def test_a_change_waits_for_all_live_brokers_and_for_a_majority_of_the_voters(responded, live, expected):
    assert expected == awaited(responded, live=live, voters=[0, 1, 2])


@pytest.mark.slow
@pytest.mark.parametrize("is_missing", [False, True])
def test_a_controller_with_a_typo_leaves_the_prefix_as_it_is_until_the_typo_is_corrected(
    monkeypatch, is_missing
):
    if is_missing:
        delete_bucket(monkeypatch, TYPO)
    with tiered(3) as sim:
        offloaded(sim, *numbered(10))
        make_controller(sim, odd := sim.others(sim.controller())[0], TYPO)
        write(sim, *numbered(20, 10))

        assert (
            f"keeps its prefix {URL} until all brokers are configured with {TYPO}" in ask(sim).error_message
        )
        progress = sim.newest.state.backup
        assert (URL, 0, {}) == (progress.url, progress.lost_objects, sim.store.places[TYPO])

        make_controller(sim, odd, URL)
        assert (0, numbered(18)) == (ask(sim).error_code, archived(sim))


@pytest.mark.slow
def test_a_typo_does_not_become_the_first_prefix_of_a_new_cluster():
    with SimCluster(3, voters=3, options=OPTIONS) as sim:
        for broker, url in zip(sim.brokers, (URL, SECOND, THIRD), strict=True):
            broker.options["kbroker.bucket.url"] = url
        sim.start()

        assert "has another kbroker.bucket.url" in ask(sim).error_message
        assert ("", False) == (sim.newest.state.backup.url, any(sim.store.places.values()))


@pytest.mark.slow
def test_the_prefix_changes_once_the_last_live_broker_has_the_new_url():
    with tiered(3) as sim:
        offloaded(sim, *numbered(10))
        sim.stop(sim[0])
        for broker in sim[1], sim[2]:
            assert URL == sim.newest.state.backup.url
            sim.stop(broker)
            broker.options["kbroker.bucket.url"] = SECOND
            sim.start(broker)

        assert numbered(9) == copied(sim)


def test_a_cluster_returns_to_the_prefix_that_it_left_and_borrows_what_it_has_sealed_since():
    with tiered(options=SWEEPING) as sim:
        offloaded(sim, *numbered(10))
        restart(sim, SECOND)
        offloaded(sim, *numbered(20, 10))
        copied(sim)
        left = dict(sim.store.places[SECOND])

        restart(sim, URL)

        assert numbered(18) == copied(sim, URL)
        offloaded(sim, *numbered(30, 20))
        swept(sim)
        assert (0, numbered(27), left) == (ask(sim).error_code, archived(sim), sim.store.places[SECOND])


def test_a_sweep_after_a_return_keeps_the_objects_of_the_points_behind_the_gap():
    with tiered(options=RARELY) as sim:
        ask(sim)
        sim.store.on_request.append(
            lambda *request: request[1] == "create" and stored.append(sim[0].copy_disk())
        )
        stored = []
        ask(sim)  # the cluster below never adopts this point, and gives its number to one with seals
        sim[0].kill()
        sim[0].restore(stored[0])
        sim[0].options["kbroker.bucket.url"] = ""
        sim.start()
        write(sim, *numbered(10))
        restart(sim, SECOND)
        assert 0 == ask(sim).error_code
        sim.store.faults["down"] = 1
        restart(sim, URL)
        sim.run(40)
        sim.store.faults.clear()
        first = ask(sim).point
        sim.wait(sim.client.delete_records("t", 0, 9))

        restart(
            sim, URL, {"kbroker.bucket.interval.ms": "1000", **SWEEPING, "kbroker.bucket.keep.ms": "30000"}
        )
        swept(sim)

        assert 0 < sim.newest.state.backup.floor < first
        [archive] = snapshot.decode(point_in(sim.store.objects, first).state).archives
        assert numbered(9) == values_of(archive, sim.store.objects)


def test_a_cluster_does_not_return_to_a_prefix_where_a_copy_of_it_has_written_since():
    with tiered(options=RARELY) as sim:
        ask(sim)
        twin = sim[0].copy_disk()
        restart(sim, SECOND)
        ask(sim)
        original = sim[0].copy_disk()
        for disk in twin, original:
            sim[0].kill()
            sim[0].restore(disk)
            restart(sim, URL)
            said = ask(sim).error_message

        assert "is used by a copy or an earlier state of this cluster" in said


@pytest.mark.parametrize("kind", ["chunk", "manifest"])
def test_a_damaged_object_of_a_prefix_that_was_copied_by_hand_is_copied_again(kind):
    with tiered(options=RARELY) as sim:
        write(sim, *numbered(10))
        ask(sim)
        archive = archive_of(sim)
        name = (
            archive.manifest.name
            if kind == "manifest"
            else next(store_of(sim.store.objects).blocks_of(archive)).name
        )
        sim.store.places[SECOND] = sim.store.objects | {name: b"?" + sim.store.objects[name][1:]}

        restart(sim, SECOND)

        point = point_in(sim.store.places[SECOND], ask(sim).point)
        assert () == snapshot.decode(point.state).former_urls
        assert numbered(9) == values_of(archive, sim.store.places[SECOND])


def test_an_empty_mount_point_gets_nothing_before_the_first_seal():
    with tiered(options=RARELY) as sim:
        ask(sim)
        real = dict(sim.store.objects)
        sim.store.objects.clear()
        write(sim, *numbered(10))

        assert ("Mount its volume" in ask(sim).error_message, {}) == (True, sim.store.objects)

        sim.store.objects.update(real)
        assert (0, numbered(9)) == (ask(sim).error_code, archived(sim))


@pytest.mark.parametrize("cluster", [tiered, backed_up])
def test_a_prefix_is_filled_anew_if_it_has_lost_only_points_or_nothing_is_tiered(cluster):
    with cluster(options=RARELY) as sim:
        write(sim, b"unsealed")
        ask(sim)
        for name in [each for each in sim.store.objects if cluster is backed_up or layout.point_number(each)]:
            del sim.store.objects[name]

        assert [ask(sim).point] == point_numbers(sim.store.objects)


@pytest.mark.parametrize("cluster", [tiered, backed_up])
def test_points_that_come_back_while_their_prefix_is_filled_anew_are_still_the_clusters(cluster):
    with cluster(options=RARELY) as sim:
        write(sim, *numbered(10))
        last = ask(sim).point
        away = {
            name: sim.store.objects.pop(name)
            for name in map(layout.point_name, point_numbers(sim.store.objects))
        }

        def put_back(broker, operation, name):
            if not sim.newest.state.backup.token:
                sim.store.objects.update(away)

        sim.store.on_request.append(put_back)

        assert (0, last + 1) == ((response := ask(sim)).error_code, response.point)
        assert away.keys() <= sim.store.objects.keys()


def test_nothing_is_copied_into_an_empty_mount_point():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        release = hold_copies(sim)
        restart(sim, SECOND, RARELY)
        ask(sim, seconds=1)

        sim.store.places[SECOND].clear()
        release()
        sim.run(20)

        assert ({}, (URL,)) == (sim.store.places[SECOND], sim.newest.state.former_urls)


def test_a_deleted_bucket_holds_the_sealed_records_on_the_disk_until_it_is_back(monkeypatch):
    with tiered(configs={"local.retention.bytes": "-1"}) as sim:
        write(sim, *numbered(10))
        ask(sim)
        bring_back = delete_bucket(monkeypatch, URL)

        assert (ErrorCode.KAFKA_STORAGE_ERROR, 1) == (ask(sim).error_code, status(sim).lost_objects)
        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.run(5)
        assert (0, True) == (partition_of(sim).log.start, "there is no bucket" in status(sim).problem)

        bring_back()
        offloaded(sim)
        assert 0 == status(sim).lost_objects


@pytest.mark.parametrize("is_emptied", [False, True])
def test_a_recovered_cluster_changes_nothing_under_the_old_prefix_and_asks_for_a_new_one(is_emptied):
    with tiered(options=SWEEPING) as sim:
        offloaded(sim, *numbered(10))
        sim.stop(sim[0])
        assert sim[0].recover().needs_new_prefix
        real = dict(sim.store.objects)
        if is_emptied:
            sim.store.objects.clear()

        restart(sim, URL)
        write(sim, *numbered(20, 10))
        sim.run(8)

        assert ({} if is_emptied else real) == sim.store.objects
        assert "Set kbroker.bucket.url to a new, empty prefix" in status(sim).problem
        sim.store.objects.update(real)
        restart(sim, SECOND)
        offloaded(sim)
        assert numbered(18) == copied(sim)
        restart(sim, URL)
        assert ("is used by" in ask(sim).error_message, real) == (True, sim.store.objects)


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_a_broker_that_starts_without_the_url_logs_its_value(size):
    with tiered(size) as sim:
        ask(sim)
        sim.stop(sim[0])
        sim[0].options["kbroker.bucket.url"] = ""

        sim.start(sim[0])

        [line] = sim[0].lines("the cluster has a backup, but this broker has no bucket")
        assert f"kbroker.bucket.url={URL}," in line

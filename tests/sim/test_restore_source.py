"""A restored cluster whose brokers are restarted with the configuration of the lost cluster."""

from contextlib import contextmanager

import pytest

from tests.sim.backups import OPTIONS, ask, backed_up, saved, write
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL

NEW, THIRD = "s3://simulated/002-backup", "s3://simulated/003-backup"
WARNING = "kbroker.bucket.url is ignored"


@contextmanager
def restored(size, url):
    with backed_up(size) as source:
        write(source, b"a")
        saved(source)
    options = OPTIONS | {"kbroker.restore.url": URL, "kbroker.bucket.url": url}
    with SimCluster(size, voters=0 if size == 1 else size, options=options) as sim:
        sim.store.objects.update(source.store.objects)
        sim.start()
        assert not url or (0, url) == outcome(sim)
        yield sim
        assert source.store.objects == sim.store.objects


def restart(sim, url):
    sim.stop()
    for broker in sim.brokers:
        broker.options |= {"kbroker.restore.url": "", "kbroker.bucket.url": url}
    sim.start()


def outcome(sim):
    response = ask(sim)
    return response.error_code, response.url


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_the_backup_stays_at_the_new_prefix_and_the_suggested_url_ends_the_warning(size):
    with restored(size, NEW) as sim:
        restart(sim, URL)
        if size > 1:
            sim.stop(sim[2])
            sim[2].wipe()
            sim.start()
        write(sim, b"b")

        assert (0, NEW) == outcome(sim)
        assert 2 == max(
            each.end for each in sim.controller().node.services.backup._scheduler.points.newest.entries
        )
        assert f"set kbroker.bucket.url={NEW}" in sim[0].lines(WARNING)[0]
        restart(sim, NEW)
        assert ((0, NEW), 1) == (outcome(sim), len(sim[0].lines(WARNING)))


def test_a_restored_cluster_can_still_move_to_another_prefix():
    with restored(1, NEW) as sim:
        restart(sim, THIRD)
        assert (0, THIRD) == outcome(sim)

        restart(sim, URL)

        assert (0, THIRD) == outcome(sim)


def test_a_cluster_that_never_had_its_own_prefix_has_no_backup():
    with restored(1, "") as sim:
        restart(sim, URL)

        assert (True, []) == (ask(sim).error_code != 0, sim[0].lines(WARNING))

"""Brokers without `kbroker.bucket.url` that join a cluster with a backup."""

import pytest

from kbroker.errors import StartError
from tests.sim.backups import OPTIONS, backed_up, saved, write
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL

pytestmark = pytest.mark.slow

NO_BUCKET = {"kbroker.bucket.url": ""}


def test_a_new_broker_without_a_bucket_is_not_registered_until_it_has_the_url():
    with backed_up(3) as sim:
        new = sim.add_broker(NO_BUCKET)

        with pytest.raises(
            StartError, match=f"Set kbroker.bucket.url to .* on broker {sim.controller().id}$"
        ):
            sim.start(new)
        assert new.id not in sim.newest.state.brokers

        new.options["kbroker.bucket.url"] = URL
        sim.start(new)
        sim.wait(sim.client.create_topic("u", replicas=[[new.id]]))
        write(sim, b"one", topic="u")
        saved(sim)


def test_a_founder_without_a_bucket_is_refused_before_the_first_backup():
    with SimCluster(3, options=OPTIONS) as sim:
        sim[2].options |= NO_BUCKET

        with pytest.raises(StartError, match="this new broker has no bucket"):
            sim.start()

        sim.start(sim[0], sim[1])
        assert {0, 1} == set(sim.newest.state.brokers)


def test_a_backup_is_turned_off_one_broker_at_a_time_and_new_brokers_then_need_no_bucket():
    with backed_up(3) as sim:
        saved(sim)
        for broker in sim.brokers:
            sim.stop(broker)
            broker.options |= NO_BUCKET
            sim.start(broker)

        sim.start(sim.add_broker(NO_BUCKET))

        assert (URL, 4) == (sim.newest.state.backup.url, len(sim.newest.state.unfenced))

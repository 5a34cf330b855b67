"""The `failure` of DescribeBackup, for which `kbroker doctor` fails."""

import pytest

from kbroker.bucket.scheduler import SLOW_BACKUP_SECONDS
from kbroker.bucket.store import BucketRefused
from tests.sim.backups import OPTIONS, backed_up, saved, status, write
from tests.sim.cluster import SimCluster


def test_an_outage_is_a_failure_from_the_second_backup_until_a_backup_succeeds():
    with backed_up() as sim:
        for _ in range(2):
            saved(sim)
            assert "" == status(sim).failure
            sim.store.faults["down"] = 1
            write(sim, b"a")

            sim.until(lambda: sim[0].node.services.backup.status.problem)
            assert "" == status(sim).failure
            sim.run(5)
            assert "is down or full" in status(sim).failure

            sim.store.faults.clear()


@pytest.mark.slow
def test_a_leader_that_cannot_upload_is_a_failure():
    with backed_up(3) as sim:
        other = sim.others(sim.controller())[0]
        sim.wait(sim.client.create_topic("u", replicas=[[other.id]]))
        saved(sim)

        def deny(broker, operation, name):
            if broker == other.name:
                raise BucketRefused("access is denied")

        sim.store.on_request.append(deny)
        write(sim, b"a", topic="u")
        sim.run(10)

        assert f"u-0 is not backed up: broker {other.id}: access is denied" == status(sim).failure


@pytest.mark.slow
def test_a_partition_without_a_leader_is_no_failure():
    with backed_up(3, replicas=[[2], [0]]) as sim:
        write(sim, b"a")
        saved(sim)
        sim.stop(sim[2])

        for _ in range(4):
            write(sim, b"b", partition=1)
            sim.run(3)

        assert (True, "") == (bool(status(sim).problem), status(sim).failure)


def test_a_first_backup_that_is_still_running_is_no_failure():
    with SimCluster(1, voters=0, options=OPTIONS) as sim:
        sim.store.request_seconds = 1e6
        sim.start()

        sim.run(SLOW_BACKUP_SECONDS + 5)

        assert (True, "") == ("a backup is in progress" in status(sim).problem, status(sim).failure)

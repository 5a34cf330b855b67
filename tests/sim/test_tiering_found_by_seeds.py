"""Failures that random runs and kills of brokers with tiered topics have found, each as an aimed test."""

from collections import Counter

from kbroker.bucket.sender import REQUESTS_MAX
from kbroker.protocol.messages.own import CreateRestorePointRequest
from tests.sim.backups import RARELY, accept_loss, ask, write
from tests.sim.checks.archives import ArchiveCheck, Ledger, sealed_in
from tests.sim.checks.points import point_in
from tests.sim.tiered import archived, elect_uncleanly, numbered, offloaded, tiered
from tests.sim.transactional import Scene
from tests.sim.world.bucket import URL


def test_a_deletion_during_a_seal_does_not_make_aborted_records_committed_in_that_point():
    with tiered(1, RARELY) as sim:
        ask(sim)
        producer = Scene(sim).producer()
        sim.wait(producer.send("t", 0, b"aborted"))
        sim.wait(producer.end(commit=False))
        write(sim, *numbered(12, 2))
        backup = sim.spawn(sim.new_client("operator").ask(sim[0], CreateRestorePointRequest(timeout_ms=8000)))
        requests, pool = sim.store.requests, sim[0].threads.pool("bucket-send", REQUESTS_MAX)
        pool.delay = lambda: 0.2
        sim.until(lambda: requests[-1][1] == "get" and requests[-1][2].endswith(".chunk"))

        sim.wait(sim.client.delete_records("t", 0, 7))
        point = point_in(sim.store.objects, sim.wait(backup).point)

        flags = [each for seal in point.seals for each in sealed_in(sim.store.objects, seal.archive).items()]
        assert b"aborted" not in [record.value for record, is_aborted in flags if not is_aborted]
        ask(sim)
        assert numbered(10, 7) == archived(sim)


def test_the_hint_after_a_lost_folder_warns_that_a_deletion_would_take_the_archive(monkeypatch):
    # A version before 0.19 did not ask for the partition's end, and so did not save the new start offset at once.
    monkeypatch.setattr("kbroker.node.lost_partitions._unknown_ends", lambda *_: [])
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        sim.stop()
        sim[0].remove("t-0")
        sim.start()
        accept_loss(sim)
        write(sim, b"after")

        sim[0].kill()
        sim.start()

        [line] = sim[0].lines("logs begin above their saved start offset")
        assert "Do not use DeleteRecords on a tiered topic" in line
        assert [*numbered(9), b"after"] == sim.wait(sim.client.values("t"))


def test_a_restore_needs_no_room_for_the_offloaded_part_of_a_chunk():
    values = [bytes([number]) * 100_000 for number in range(60)]
    with tiered(1, RARELY, {"internal.segment.bytes": "250000"}) as sim:
        ask(sim)
        write(sim, *values)
        ask(sim)
        offloaded(sim)
        ask(sim)
        sim[0].kill()
        sim[0].wipe()
        sim[0].disk.capacity = 4_000_000
        sim[0].options |= {"kbroker.restore.url": URL, "kbroker.bucket.url": f"{URL}-2"}

        sim.start()

        assert values == sim.wait(sim.client.values("t"))


def test_a_former_leader_that_wins_an_unclean_election_serves_nothing_below_its_successors_deletion():
    """The former leader has another record at a deleted offset, which the check must not report as a loss."""
    configs = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    with tiered(5, configs=configs, replicas=[[3, 4]]) as sim:
        former, successor, ledger = sim[3], sim[4], Ledger("t")
        ArchiveCheck(sim, URL, {"t": ledger}, Counter())
        write(sim, b"on both replicas")
        sim.stop(successor)
        write(sim, b"only on the former leader")
        ledger.may_fork = True
        elect_uncleanly(sim, former, successor)
        write(sim, b"deleted")
        ledger.deletable = 2
        sim.wait(sim.client.delete_records("t", 0, 2))
        ledger.deleted = 2

        ledger.may_fork = True
        elect_uncleanly(sim, successor, former)
        write(sim, b"new")

        assert b"only on the former leader" == former.records("t", 0)[1]
        assert [b"new"] == sim.wait(sim.client.values("t"))

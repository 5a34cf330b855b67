"""Readers of aborted transactions that span three segments, while the brokers keep almost none in memory."""

import pytest

from kbroker.errors import KafkaError
from kbroker.server import fetch_sessions
from tests.sim import damaged
from tests.sim.backups import backed_up
from tests.sim.tiered import TIERED, archive_of, partition_of
from tests.sim.transactional import Scene
from tests.support.transactions import Writer, all_aborted, tiny_pages

SMALL = {"internal.segment.bytes": "600"}
COMPACTED = SMALL | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}


@pytest.fixture(autouse=True)
def tiny():
    with tiny_pages():
        yield


def transact(scene, name):
    """Abort a transaction that spans three segments, and short ones within it. Return the committed values."""
    sim, long, short, committed = scene.sim, scene.producer("long"), scene.producer("short"), []
    bases = set()
    for number in range(6):
        value = b"%s %d" % (name, number)
        for commit in (True, False):  # an aborted record has the key of a committed one
            sim.wait(short.send("t", 0, value if commit else b"aborted", key=value))
            sim.wait(short.end(commit=commit))
        sim.wait(long.send("t", 0, b"aborted", key=value))
        bases.add(partition_of(sim).log.segments[-1].base)
        committed.append(value)
    sim.wait(long.end(commit=False))
    assert len(bases) >= 3
    return committed


async def abort_one(writer):
    writer.send(99)
    writer.abort(99)


@pytest.mark.parametrize("config", [SMALL, COMPACTED, TIERED], ids=["plain", "compacted", "tiered"])
def test_a_replay_has_exactly_the_committed_records_after_a_truncation_and_a_restart(config):
    options = {"transaction.state.log.num.partitions": "1"}
    with backed_up(3, options, config=config) as sim:
        scene = Scene(sim)
        expected = transact(scene, b"first")
        assert expected == scene.committed()

        former = sim.leader_of("t")
        log = partition_of(sim).log
        sim.isolate(former)
        lost_from, writer = log.end, Writer(log, partition_of(sim).leader_epoch)
        for _ in range(7):  # the leader alone gets these, and turns them into pages
            sim.wait(former.process.create_task(abort_one(writer)))
            sim.run(0.05)
        assert log.transactions.pages[-1].last_marker > lost_from
        sim.until(lambda: any(each.node.partitions.hosted("t", 0).is_leader for each in sim.others(former)))
        sim.heal()
        expected += transact(scene, b"second")
        sim.run(5)
        assert former.node.partitions.hosted("t", 0).log.truncations
        assert expected == scene.committed()

        for clean in (True, False):
            scene.restart(clean=clean)
            expected += transact(scene, b"clean" if clean else b"unclean")
            sim.run(3)
            for broker in [None] if config is TIERED else sim.brokers:
                assert expected == scene.committed(at=broker)

        log = partition_of(sim).log
        assert (config is COMPACTED) == bool(log.compacted_to)
        assert (config is TIERED) == (log.start > lost_from and archive_of(sim).end > lost_from)
        assert not any(each.node.directory.health.damaged for each in sim.brokers)


def test_a_replay_of_a_compacted_log_has_the_committed_records_if_each_response_ends_at_an_abort(monkeypatch):
    monkeypatch.setattr(fetch_sessions, "ABORTED_MAX", 1)
    monkeypatch.setattr(fetch_sessions, "PARTITION_ABORTS_MIN", 1)
    with backed_up(config=COMPACTED) as sim:
        scene = Scene(sim)
        expected = transact(scene, b"first")
        sim.until(lambda: partition_of(sim).log.compacted_to)
        expected += transact(scene, b"second")

        assert expected == scene.committed()


def test_a_leader_whose_index_vanishes_is_repaired_and_shows_no_aborted_record():
    with backed_up(3, config=SMALL) as sim:
        scene = Scene(sim)
        expected = transact(scene, b"first")
        leader = sim.leader_of("t")
        leader.remove(leader.files("t-0/*.txnindex")[0])

        assert [] == scene.committed()  # a consumer gets no records and no error until another replica leads
        assert leader.lines("log damaged")
        sim.run(10)
        assert expected == scene.committed()
        assert expected == scene.committed(at=leader)


@pytest.mark.slow
def test_a_replica_whose_repair_waits_is_healed_only_once_its_damaged_index_is_deleted():
    with backed_up(3, config=SMALL | {"min.insync.replicas": "3"}) as sim:
        transact(Scene(sim), b"first")
        leader, log = sim.leader_of("t"), partition_of(sim).log
        bases = [each.base for each in log.segments]
        leader.remove(damaged.segment(bases[2], "txnindex"))

        async def read():
            with pytest.raises(KafkaError, match="is missing"):
                all_aborted(log)

        sim.wait(leader.process.create_task(read()))
        sim.until(lambda: leader.lines("repair waits"))

        for start, is_damaged in (bases[1], True), (bases[3], False):
            sim.wait(sim.client.delete_records("t", 0, start))
            sim.run(3)
            assert (start, is_damaged) == (log.start, bool(damaged.view(sim).condition))


def test_nothing_is_sealed_while_the_index_is_missing():
    with backed_up(config=TIERED | {"remote.log.copy.disable": "true", "local.retention.bytes": "-2"}) as sim:
        scene = Scene(sim)
        expected = transact(scene, b"first")
        sim[0].remove(sim[0].files("t-0/*.txnindex")[0])
        sim.wait(sim.client.set_config("t", "remote.log.copy.disable", "false"))
        sim.wait(sim.client.set_config("t", "local.retention.bytes", "1"))
        sim.until(lambda: sim[0].lines("records not tiered"))
        assert 0 == archive_of(sim).end

        scene.restart(clean=True)
        sim.until(lambda: len(partition_of(sim).log.segments) == 1)

        assert expected == scene.committed()

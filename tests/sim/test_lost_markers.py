"""A leader that has lost the markers of sealed transactions writes them anew (rule T32)."""

from collections import defaultdict

import pytest

from kbroker.protocol.markers import is_abort
from kbroker.protocol.messages import fetch
from kbroker.protocol.messages.own import ReuseOffsetsRequest
from kbroker.protocol.records import decode_records, split_batches
from tests.sim.backups import RARELY, ask
from tests.sim.borrowing import SECOND, restart
from tests.sim.tiered import archive_of, lose_folder, numbered, partition_of, tiered
from tests.sim.transactional import Scene

KEPT = {"local.retention.bytes": "-1"}
UNCLEAN = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}


def by_markers(sim):
    """Return the values that their markers commit, as in a mirror's copy. Those of an open transaction count as None."""
    offset, begun, values = 0, defaultdict(list), {}
    while offset < partition_of(sim).high_watermark:
        wanted = fetch.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = fetch.FetchRequest(
            max_wait_ms=500, topics=[fetch.FetchTopic(topic="t", partitions=[wanted])]
        )
        data = sim.wait(sim.client.ask(sim.leader_of("t"), request, 12)).responses[0].partitions[0]
        for batch in split_batches(memoryview(data.records)):
            offset = batch.next_offset
            if batch.is_control:
                ended = begun.pop(batch.producer_id, [])
                values |= {} if is_abort(batch.view) else {each.offset: each.value for each in ended}
            else:
                begun[batch.producer_id] += decode_records(batch)
    values |= {each.offset: None for records in begun.values() for each in records}
    return [values[each] for each in sorted(values)]


def send(sim, producer, *values):
    for value in values:
        sim.wait(producer.send("t", 0, value))


def seal_within(sim, producer, *, commit):
    """End a transaction of four records, of which three are sealed without its marker."""
    send(sim, producer, *numbered(4))
    sim.wait(producer.end(commit=commit))
    sim.run(0.5)
    assert (0, 3) == (ask(sim).error_code, archive_of(sim).end)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("commit", [True, False])
def test_after_a_lost_folder_the_producers_next_marker_does_not_decide_its_sealed_records(commit, version):
    with tiered(options=RARELY) as sim:
        seal_within(sim, producer := Scene(sim).producer(version=version), commit=commit)
        lose_folder(sim)

        send(sim, producer, b"next")
        sim.wait(producer.end(commit=not commit))

        assert (numbered(3) if commit else [b"next"]) == Scene(sim).committed() == by_markers(sim)


@pytest.mark.quick
def test_a_lost_abort_marker_directly_after_the_archive_is_rewritten_as_an_abort():
    with tiered(options=RARELY) as sim:
        producer = Scene(sim).producer()
        send(sim, producer, b"x" * 500)  # The marker does not fit into the same segment.
        sim.wait(producer.end(commit=False))
        sim.run(0.5)
        assert (0, 1) == (ask(sim).error_code, archive_of(sim).end)
        lose_folder(sim)

        send(sim, producer, b"next")
        sim.wait(producer.end(commit=True))

        assert [b"next"] == Scene(sim).committed() == by_markers(sim)


@pytest.mark.parametrize("copied", [0, 4], ids=["a log that restarts", "a log that goes on"])
@pytest.mark.parametrize("commit", [True, False])
def test_a_recovered_log_gets_its_markers_without_a_request_to_the_bucket(commit, copied):
    with tiered(options=RARELY, configs=KEPT) as sim:
        ask(sim)
        send(sim, producer := Scene(sim).producer(), *numbered(copied))
        copy = sim[0].copy_disk()
        send(sim, producer, *numbered(4, copied))
        sim.wait(producer.end(commit=commit))
        sim.run(0.5)
        ask(sim)
        sim[0].kill()
        sim[0].restore(copy)
        sim[0].recover()
        sim.store.faults["down"] = 1.0

        restart(sim, SECOND)

        sim.until(lambda: partition_of(sim).is_leader)
        sim.store.faults.clear()
        assert numbered(max(copied, 3)) * commit == Scene(sim).committed() == by_markers(sim)


@pytest.mark.slow
@pytest.mark.parametrize("gives_up", [False, True])
def test_an_unclean_leader_that_lacks_only_a_marker_waits_for_the_bucket_and_writes_no_other(gives_up):
    with tiered(5, RARELY, configs=KEPT | UNCLEAN, replicas=[[3, 4]]) as sim:
        lost, kept = Scene(sim).producer("lost"), Scene(sim).producer("kept")
        send(sim, lost, *numbered(2))
        send(sim, kept, *numbered(4, 2))
        sim.wait(kept.end(commit=True))
        send(sim, kept, b"aborted")
        sim.stop(sim[4])
        sim.wait(lost.end(commit=True))
        sim.wait(kept.end(commit=False))
        sim.run(0.5)
        assert (0, 3) == (ask(sim).error_code, min(archive_of(sim).end, 3))
        sim.store.faults["down"] = 1.0
        sim[3].kill()
        sim.start(sim[4])
        partition = sim[4].node.partitions.hosted("t", 0)
        sim.until(lambda: partition.tier.waits_for)

        if gives_up:
            sim.wait(sim.client.ask(sim[4], ReuseOffsetsRequest()))
        else:
            sim.store.faults.clear()

        sim.until(lambda: partition.is_leader)
        sim.run(0.5)
        assert [*([None] * 2 if gives_up else numbered(2)), *numbered(4, 2), None] == by_markers(sim)

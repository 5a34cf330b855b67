"""Reads from archives: rules T12 to T16."""

import asyncio
from contextlib import contextmanager

import pytest

from kbroker.bucket.archive import manifest
from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages import list_offsets as listing
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import build_batch, record, split_batches
from kbroker.server import fetch_sessions
from kbroker.tiering import cache, finder, reads
from tests.sim.backups import write
from tests.sim.client import records_in
from tests.sim.runs.sharers import GROUP, SimSharer
from tests.sim.tiered import (
    archive_of,
    elect_uncleanly,
    numbered,
    offloaded,
    partition_of,
    store_of,
    tiered,
    two_replicas,
)
from tests.sim.transactional import Scene, read_committed
from tests.support.load_caches import cached_bytes
from tests.support.raw_share import REJECT, TAKES_LETTERS, configure_request, letters_to
from tests.support.transactions import Writer

SHARING = {"share.coordinator.state.topic.num.partitions": "1", "offsets.topic.num.partitions": "1"}
TP = "t", 0


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    """A block has up to two records, and an index three blocks."""
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 400)
    monkeypatch.setattr(manifest, "INDEX_BLOCKS", 3)


@pytest.fixture
def sim():
    """The offsets 0 to 17 are only in the bucket, and 18 and 19 only on the disk."""
    with tiered(1, SHARING) as sim:
        offloaded(sim, *numbered(20))
        yield sim


def request_for(offsets, last_epoch=-1, partition_bytes=1 << 20, **fields):
    wanted = [
        FetchPartition(
            partition=index,
            fetch_offset=offset,
            partition_max_bytes=partition_bytes,
            last_fetched_epoch=last_epoch,
        )
        for index, offset in offsets.items()
    ]
    topics = [FetchTopic(topic="t", partitions=wanted)] if wanted else []
    return FetchRequest(topics=topics, **{"max_wait_ms": 500, "min_bytes": 1} | fields)


def ask(sim, request, version, at=None):
    return sim.wait(sim.client.ask(at or sim.leader_of("t"), request, version))


def fetch(sim, offset, at=None, **fields):
    return ask(sim, request_for({0: offset}, **fields), 12, at).responses[0].partitions[0]


def outcome(data):
    return E(data.error_code), [each.offset for each in records_in(data.records)]


def listed(sim, timestamp, **fields):
    """Return offset and leader epoch, or the error."""
    topic = listing.ListOffsetsTopic(name="t", partitions=[listing.ListOffsetsPartition(timestamp=timestamp)])
    request = listing.ListOffsetsRequest(replica_id=-1, topics=[topic], **fields)
    [found] = ask(sim, request, 11).topics[0].partitions
    return E(found.error_code) if found.error_code else (found.offset, found.leader_epoch)


def epoch_end(sim, epoch):
    topic = listing.OffsetForLeaderTopic(
        topic="t", partitions=[listing.OffsetForLeaderPartition(leader_epoch=epoch)]
    )
    [found] = ask(sim, listing.OffsetForLeaderEpochRequest(topics=[topic]), 4).topics[0].partitions
    return E(found.error_code) if found.error_code else (found.leader_epoch, found.end_offset)


def counters(sim):
    return sim.leader_of("t").node.partitions.tiering.counters


def blocks(sim):
    return list(store_of(sim.store.objects).blocks_of(archive_of(sim)))


@contextmanager
def hanging(sim):
    gate = sim.leader_of("t").threads.pools["archive-blocks"].results
    gate.hold()
    yield gate
    gate.release()


def write_at(sim, *batches):
    """Write batches with these timestamps."""
    for times in batches:
        batch = build_batch([record(b"x" * (100 // len(times)), timestamp=each) for each in times])
        sim.wait(sim.client.produce_batch(*TP, batch))


def sharer(sim, **options):
    request = configure_request(GROUP, **{"auto_offset_reset": "earliest"} | options)
    sim.wait(sim.client.call(request, lambda response: response.responses[0]))
    member = SimSharer(sim.new_client("anne"), "anne")

    async def join():
        while not await member.client.retry(lambda: member.heartbeat("t")):
            await asyncio.sleep(0.5)

    sim.wait(join())
    return member


def acquired(sim, member):
    async def take():
        offsets = []
        while some := await member.fetch(TP, sim.leader_of("t"), wait_ms=2000):
            offsets += some
        return offsets

    return sim.wait(take())


# -- Fetch


def test_a_consumer_reads_the_archive_and_then_the_log_and_each_object_is_loaded_once(sim):
    assert numbered(20) == sim.wait(sim.client.values("t"))

    count = len(blocks(sim))
    assert count + count // 3 + 1 == counters(sim).loads


def test_a_seek_loads_one_block_and_a_reader_in_sequence_gets_those_of_the_next_index_ahead(sim):
    _, second, third, fourth, *_ = blocks(sim)
    fetch(sim, second.base)
    sim.run(0.5)
    assert 3 == counters(sim).loads  # manifest, index, block

    fetch(sim, third.base, min_bytes=0)
    sim.run(0.5)
    fetch(sim, third.base)
    sim.run(0.5)

    with hanging(sim):
        assert fetch(sim, fourth.base).records


def test_a_fetch_without_a_wait_still_waits_half_a_second_for_its_block(sim):
    assert (E.NONE, [5]) == outcome(fetch(sim, 5, max_wait_ms=0, min_bytes=0))

    began = sim.now
    with hanging(sim):
        assert (E.NONE, []) == outcome(fetch(sim, 15, max_wait_ms=0, min_bytes=0))
    assert 0.5 == pytest.approx(sim.now - began, abs=0.1)


def test_a_fetch_keeps_to_its_size_limit_and_does_not_wait_for_more_than_a_block(sim):
    base, began = next(each.base for each in blocks(sim) if each.end - each.base == 2), sim.now

    assert (E.NONE, [base, base + 1]) == outcome(fetch(sim, base, min_bytes=10_000, max_wait_ms=5000))
    assert (E.NONE, [base]) == outcome(fetch(sim, base, partition_bytes=1))
    assert (E.NONE, [base + 1]) == outcome(fetch(sim, base + 1))
    assert sim.now < began + 1


def test_only_offsets_below_the_start_are_out_of_range_while_the_bucket_is_down(sim):
    sim.wait(sim.client.delete_records(*TP, 5))
    sim.store.faults["down"] = 1

    assert (E.OFFSET_OUT_OF_RANGE, []) == outcome(fetch(sim, 4))
    assert (E.NONE, []) == outcome(waited := fetch(sim, 5, max_wait_ms=3000))
    assert 5 == waited.log_start_offset
    assert (E.NONE, [18, 19]) == outcome(fetch(sim, 18))
    assert [5, 18, 17, 18] == [listed(sim, each)[0] for each in (-2, -4, -5, -6)]

    sim.store.faults.clear()
    assert numbered(20, 5) == sim.wait(sim.client.values("t"))


@pytest.mark.slow
def test_a_follower_sends_a_reader_of_tiered_records_to_the_leader():
    with tiered(3) as sim:
        offloaded(sim, *numbered(8))
        sim.run(2)

        assert (E.NOT_LEADER_OR_FOLLOWER, []) == outcome(fetch(sim, 5, sim[0], rack_id="a"))
        assert (E.NONE, [6, 7]) == outcome(fetch(sim, 6, sim[0], rack_id="a"))
        assert (E.NONE, [5]) == outcome(fetch(sim, 5, rack_id="a"))
        assert (E.NOT_LEADER_OR_FOLLOWER, []) == outcome(fetch(sim, 5, sim[0]))
        assert (E.NONE, [6, 7]) == outcome(fetch(sim, 6, sim[0]))


def test_a_session_gets_its_local_partition_while_a_load_outlasts_its_requests():
    with tiered(replicas=[[0], [0]]) as sim:
        offloaded(sim, *numbered(4))
        write(sim, b"local", partition=1)
        with hanging(sim) as gate:
            first = ask(sim, request_for({0: 2, 1: 0}, session_epoch=0), 12)
            second = ask(sim, request_for({1: 1}, session_id=first.session_id, session_epoch=1), 12)
            assert 1 == len(gate.waiting)
        third = ask(sim, request_for({}, session_id=first.session_id, session_epoch=2), 12)

        assert [(E.NONE, []), (E.NONE, [0])] == list(map(outcome, first.responses[0].partitions))
        assert [] == second.responses
        assert [(E.NONE, [2])] == list(map(outcome, third.responses[0].partitions))


def test_a_lost_object_is_still_an_error_if_the_local_log_is_damaged(sim):
    del sim.store.objects[blocks(sim)[0].name]
    partition_of(sim).log.mark_damaged()

    assert (E.KAFKA_STORAGE_ERROR, []) == outcome(fetch(sim, 0))


@pytest.mark.parametrize("is_damaged", [False, True], ids=["missing", "damaged"])
@pytest.mark.parametrize("kind", ["chunk", "manifest"])
def test_a_lost_object_is_an_error_after_the_wait_and_is_read_once_it_is_back(sim, kind, is_damaged):
    name = blocks(sim)[0].name if kind == "chunk" else archive_of(sim).manifest.name
    data, began = sim.store.objects.pop(name), sim.now
    if is_damaged:
        sim.store.objects[name] = bytes(len(data))

    assert [(E.KAFKA_STORAGE_ERROR, [])] * 6 == [outcome(fetch(sim, 0)) for _ in range(6)]
    assert began + 3 <= sim.now
    assert 3 == counters(sim).errors
    assert E.KAFKA_STORAGE_ERROR == listed(sim, 0)
    assert 1 == len(sim[0].lines("tiered records unreadable"))

    sim.store.objects[name] = data
    assert numbered(20) == sim.wait(sim.client.values("t"))


@pytest.mark.slow
@pytest.mark.parametrize(("partitions", "readers"), [(100, 1), (10, 50)])
def test_readers_of_many_partitions_all_finish_within_small_budgets(monkeypatch, partitions, readers):
    monkeypatch.setattr(reads, "BLOCKS_BYTES_MAX", 4 * cache.ENTRY_BYTES_MIN)
    monkeypatch.setattr(reads, "MANIFESTS_BYTES_MAX", cache.ENTRY_BYTES_MIN)
    monkeypatch.setattr(finder, "EXCERPTS_BYTES_MAX", 20_000)
    monkeypatch.setattr(finder, "EXCERPT_BYTES_MAX", 0)
    caches = []

    def new_cache(*arguments, **options):
        caches.append(cache.LoadCache(*arguments, **options))
        return caches[-1]

    monkeypatch.setattr(reads, "LoadCache", new_cache)

    async def read(client, first):
        values = {(first + index) % partitions: [] for index in range(partitions)}
        while offsets := {index: len(each) for index, each in values.items() if len(each) < 4}:
            response = await client.ask(sim[0], request_for(offsets), 12)
            for data in response.responses[0].partitions:
                values[data.partition_index] += [each.value for each in records_in(data.records)]
            assert 2 == len(caches)
            assert cached_bytes(*caches) <= 5 * cache.ENTRY_BYTES_MIN
        return list(values.values())

    with tiered(replicas=[[0]] * partitions) as sim:
        for index in range(partitions):
            write(sim, *numbered(4), partition=index)
        for index in range(partitions):
            offloaded(sim, partition=index)

        for task in [sim.spawn(read(sim.new_client(f"reader-{each}"), each)) for each in range(readers)]:
            assert [numbered(4)] * partitions == sim.wait(task)


def test_manifests_larger_than_their_budget_are_read(monkeypatch):
    monkeypatch.setattr(reads, "MANIFESTS_BYTES_MAX", 1)
    with tiered() as sim:
        offloaded(sim, *numbered(20))

        assert numbered(20) == sim.wait(sim.client.values("t"))
        assert 0 == listed(sim, 0)[0]


def test_the_brokers_rate_limits_the_loads(sim):
    sim.wait(sim.client.set_config("", "remote.log.manager.fetch.max.bytes.per.second", "1000", kind=4))
    began = sim.now

    assert numbered(20) == sim.wait(sim.client.values("t"))
    assert archive_of(sim).size / 1000 == pytest.approx(sim.now - began, abs=0.7)


def test_consumers_and_share_groups_skip_aborted_records_whose_markers_are_in_later_blocks():
    with tiered(1, SHARING) as sim:
        producer, kept = Scene(sim).producer(), []
        for commit in (False, True, False):
            offsets = [sim.wait(producer.send(*TP, value)) for value in numbered(5)]
            sim.wait(producer.end(commit=commit))
            kept += offsets * commit
        sim.run(0.5)
        offloaded(sim, *numbered(4))
        kept += range(18, 22)

        assert kept == acquired(sim, sharer(sim, isolation_level="read_committed"))
        assert kept == [each.offset for each in sim.wait(read_committed(sim.client, "t"))]


@pytest.mark.quick
def test_a_response_lists_an_aborted_transaction_that_begins_with_its_last_record():
    with tiered() as sim:
        producer = Scene(sim).producer()
        sim.wait(producer.send(*TP, b"aborted"))
        sim.wait(producer.end(commit=False))
        offloaded(sim, *numbered(4))
        assert partition_of(sim).log.start > 0

        data = fetch(sim, 0, isolation_level=1, partition_bytes=1)

        assert (E.NONE, [0]) == outcome(data)
        assert [0] == [each.first_offset for each in data.aborted_transactions]


def test_a_read_of_a_block_ends_at_the_limit_of_aborted_transactions(monkeypatch):
    monkeypatch.setattr(manifest, "BLOCK_BYTES_MAX", 4000)
    monkeypatch.setattr(fetch_sessions, "ABORTED_MAX", 2)
    monkeypatch.setattr(fetch_sessions, "PARTITION_ABORTS_MIN", 1)
    with tiered(configs={"internal.segment.bytes": "2000"}) as sim:
        partition = partition_of(sim)

        async def transact():
            writer = Writer(partition.log, partition.leader_epoch)
            writer.send(1)
            for _ in range(5):
                writer.send(2)
                writer.abort(2)
            writer.abort(1)

        sim.wait(sim[0].process.create_task(transact()))
        offloaded(sim, *numbered(12))
        assert partition.log.start >= 12

        responses = [fetch(sim, offset, isolation_level=1) for offset in (0, 5, 9)]

        assert [5, 9, 12] == [split_batches(memoryview(each.records))[-1].next_offset for each in responses]
        assert [[1, 3, 0], [5, 7, 0], [9, 0]] == [
            [aborted.first_offset for aborted in each.aborted_transactions] for each in responses
        ]
        assert numbered(12) == [each.value for each in sim.wait(read_committed(sim.client, "t"))]


# -- gaps


@pytest.mark.parametrize("later", [0, 1, 7], ids=["empty log", "before the log", "within the archive"])
def test_readers_skip_a_gap_behind_the_archive(sim, later):
    partition_of(sim).restart_restored(30)
    if later:
        offloaded(sim, *numbered(later))
    offsets = [*range(18), *range(30, 30 + later)]

    assert offsets == [each.offset for each in sim.wait(sim.client.read("t"))]
    assert offsets == acquired(sim, sharer(sim))
    assert 0 == listed(sim, -2)[0]
    assert (later < 7) == len(sim[0].lines("readers skip offsets"))


def test_consumers_get_no_emptied_batches_and_pass_the_gaps_of_a_log_that_was_compacted():
    compacted = {
        "remote.storage.enable": "false",
        "cleanup.policy": "compact",
        "min.cleanable.dirty.ratio": "0",
    }
    with tiered(1, SHARING, compacted) as sim:
        producer = Scene(sim).producer()
        for key in b"a", b"b":
            write(sim, *numbered(4), key=key)
            for value in numbered(4):
                sim.wait(producer.send(*TP, value, key=key))
            sim.wait(producer.end(commit=False))
        # Compaction keeps the header of a producer's last batch.
        last = record(b"last", key=b"c", timestamp=sim.client.now_ms)
        sim.wait(
            sim.client.produce_batch(
                *TP, build_batch([last], producer_id=77, producer_epoch=0, base_sequence=0)
            )
        )
        write(sim, *numbered(8), key=b"c")
        sim.run(3)
        sim.wait(sim.client.set_config("t", "cleanup.policy", "delete"))
        before = sim.wait(sim.client.read("t"))
        sim.wait(sim.client.set_config("t", "remote.storage.enable", "true"))
        offloaded(sim)
        stored = b"".join(map(store_of(sim.store.objects).read_block, blocks(sim)))
        assert any(each.is_emptied for each in split_batches(memoryview(stored)))

        assert before == sim.wait(sim.client.read("t"))
        for offset in range(archive_of(sim).end):
            batches = split_batches(memoryview(fetch(sim, offset).records))
            assert offset < batches[-1].next_offset
            assert all(each.count or (len(batches), each.producer_id) == (1, -1) for each in batches)


# -- times and epochs


def test_before_the_first_seal_nothing_is_tiered_and_the_start_is_pending():
    with tiered(configs={"internal.segment.bytes": "10000"}) as sim:
        assert [(-1, -1), (0, 0)] == [listed(sim, -5), listed(sim, -6)]
        write(sim, *numbered(3))
        sim.wait(sim.client.delete_records(*TP, 2))

        assert [(-1, -1), (2, 0)] == [listed(sim, -5), listed(sim, -6)]


def test_the_last_tiered_offset_outlasts_the_deletion_of_its_record_without_an_epoch():
    with tiered() as sim:
        offloaded(sim, *numbered(6))
        assert [(2, 0), (3, 0)] == [listed(sim, -5), listed(sim, -6)]

        for start in (3, 5):
            sim.wait(sim.client.delete_records(*TP, start))
            assert [(2, -1), (start, 0)] == [listed(sim, -5), listed(sim, -6)]

        sim.stop(sim[0])
        sim.start(sim[0])
        assert (2, -1) == listed(sim, -5)


def test_searches_by_time_cover_the_archive_but_not_its_deleted_records():
    with tiered() as sim:
        write_at(sim, [10], [90], [20], [30, 50, 40], [70], [15], [70], [25], [35], [60])
        offloaded(sim)

        assert [0, 1, 1, -1, 1] == [listed(sim, each)[0] for each in (0, 11, 90, 91, -3)]
        sim.wait(sim.client.delete_records(*TP, 2))
        assert [2, 4, 6, -1, 6] == [listed(sim, each)[0] for each in (0, 31, 51, 71, -3)]
        sim.wait(sim.client.delete_records(*TP, 9))
        assert [9, 11, 11] == [listed(sim, each)[0] for each in (0, 36, -3)]


def test_a_search_finds_a_record_that_leaves_the_disk_meanwhile_and_none_that_is_deleted():
    with tiered() as sim:
        write_at(sim, [10], [50], [20], [60])
        offloaded(sim)
        with hanging(sim) as gate:
            search = sim.spawn(sim.new_client("searcher").list_offset(*TP, 50, at=sim[0]))
            sim.until(lambda: gate.waiting)
            sim.wait(sim.client.delete_records(*TP, 2))
            offloaded(sim, *numbered(4))

        assert 3 == sim.wait(search)


def test_only_a_search_that_needs_the_bucket_times_out_without_it(sim):
    since = sim.client.now_ms
    write(sim, b"new")
    sim.store.faults["down"] = 1

    assert E.REQUEST_TIMED_OUT == listed(sim, 0, timeout_ms=2000)
    assert [20, 20] == [listed(sim, since)[0], listed(sim, -3)[0]]


@pytest.mark.slow
def test_leader_epochs_before_the_local_log_come_from_the_manifest():
    with tiered(3) as sim:
        epochs = []
        for replicas in [1, 0, 2], [0, 2, 1], [2, 1, 0]:
            sim.wait(sim.client.reassign(*TP, replicas))
            sim.wait(sim.client.elect_preferred(*TP))
            offloaded(sim, *numbered(4))
            epochs.append(partition_of(sim).leader_epoch)
        first, second, third = epochs
        sim.store.faults["down"] = 1
        assert (0, -1) == listed(sim, -2)
        assert [E.KAFKA_STORAGE_ERROR, (third, 12)] == [epoch_end(sim, first), epoch_end(sim, third)]
        assert (E.NONE, []) == outcome(fetch(sim, 9, last_epoch=first))
        sim.store.faults.clear()

        assert [(first, 4), (second, 8), (third, 12)] == [epoch_end(sim, each) for each in epochs]
        assert [(0, first), (0, first), (8, third)] == [listed(sim, each) for each in (-2, 0, -5)]
        assert 4 in outcome(fetch(sim, 4, last_epoch=first))[1]
        assert 4 == fetch(sim, 5, last_epoch=first).diverging_epoch.end_offset


# -- share groups


@pytest.mark.parametrize("reset", ["earliest", pytest.param("by_duration:PT1H", marks=pytest.mark.slow)])
def test_a_share_group_discards_no_record_while_the_bucket_is_down(sim, reset):
    member = sharer(sim, auto_offset_reset=reset)
    sim.store.faults["down"] = 1
    assert [] == acquired(sim, member)
    sim.run(0 if reset == "earliest" else 26)
    sim.store.faults.clear()

    assert list(range(20)) == acquired(sim, member)


@pytest.mark.slow
def test_a_share_group_goes_on_after_its_leaders_log_is_restarted_at_the_archives_end():
    with two_replicas(SHARING) as sim:
        offloaded(sim, *numbered(10, 2))
        member = sharer(sim)
        assert acquired(sim, member)

        elect_uncleanly(sim, sim[3], sim[4])

        assert sim[4].lines("log restarted at its archive's end")
        assert list(range(9)) == acquired(sim, member)


def test_a_share_fetch_gets_an_error_for_a_lost_object(sim):
    del sim.store.objects[blocks(sim)[0].name]

    assert E.KAFKA_STORAGE_ERROR == Scene(sim).error_of(sharer(sim).fetch(TP, sim[0], wait_ms=2000))


def test_a_dead_letter_waits_for_its_record_which_has_left_the_disk(sim):
    sim.wait(sim.client.create_topic("dlq.t", config=TAKES_LETTERS))
    member = sharer(sim, **letters_to("dlq.t"))
    acquired(sim, member)
    offloaded(sim, *numbered(24, 20))
    sim.store.faults["down"] = 1
    sim.wait(member.acknowledge(TP, sim[0], {19: REJECT}))
    sim.run(7)
    assert [] == sim.wait(sim.client.values("dlq.t"))

    sim.store.faults.clear()
    sim.until(lambda: partition_of(sim, "dlq.t").high_watermark)
    assert numbered(20, 19) == sim.wait(sim.client.values("dlq.t"))

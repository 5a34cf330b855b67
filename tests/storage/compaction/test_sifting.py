"""A consumer is sent no batch that compaction has emptied, whichever version or broker has compacted the log."""

from random import Random

import pytest

from kbroker.protocol.markers import COMMIT, Marker, build_marker
from kbroker.protocol.records import HEADER_BYTES, RecordBatch, build_batch, record, split_batches
from kbroker.storage import sifting
from kbroker.storage.compaction.records import empty_batch
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.scan import NotCached
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, config, region_bytes

EMPTIED, MARKER = "an emptied batch", "an emptied marker"


def log_of(*kinds, segment_bytes=1 << 20):
    """Return a log with one batch at each offset: an emptied one, or one with a value of that many bytes."""
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    log = broker.directory.log(TP, TOPIC_ID, config(cleanup_policy=("compact",), segment_bytes=segment_bytes))
    for offset, kind in enumerate(kinds):
        if kind == MARKER:
            raw = build_marker(Marker(COMMIT, 0), producer_id=7, producer_epoch=0, now_ms=1000)
        else:
            raw = build_batch([record(bytes(0 if kind == EMPTIED else kind), key=b"k", timestamp=1000)])
        if kind in (EMPTIED, MARKER):
            raw = empty_batch(RecordBatch(memoryview(raw)))
        batch = RecordBatch(memoryview(bytearray(raw)))
        batch.stamp(offset, 0)
        log.append_fetched(batch)
    broker.settle()
    return log


def sift(log, offset, *, max_bytes=1 << 20, min_one=True, wait=True):
    region = log.read(offset, up_to=log.end, max_bytes=max_bytes, min_one=min_one)
    return sifting.sift(log, region, up_to=log.end, max_bytes=max_bytes, min_one=min_one, wait=wait)


def batches_in(sifted):
    records = sifted.records
    return split_batches(memoryview(region_bytes(records) if isinstance(records, Region) else records))


def offsets_in(sifted):
    return [each.base_offset for each in batches_in(sifted)]


def test_one_response_has_the_batches_around_emptied_ones():
    assert [1, 4, 6] == offsets_in(sift(log_of(MARKER, 10, EMPTIED, EMPTIED, 10, MARKER, 10, EMPTIED), 0))


def test_a_consumer_reaches_the_end_behind_an_emptied_marker_by_a_header_that_is_no_marker():
    [last] = batches_in(sift(log_of(10, EMPTIED, MARKER), 1))

    assert (3, 0, -1, True) == (last.next_offset, last.attributes, last.producer_id, last.crc_ok)


def test_a_consumer_passes_thousands_of_emptied_batches_in_several_responses():
    log = log_of(*[EMPTIED] * 2500, 10)

    [header] = batches_in(sift(log, 0))

    assert (0, [2500]) == (header.count, offsets_in(sift(log, header.next_offset)))


def test_a_batch_that_does_not_fit_behind_emptied_ones_waits_for_the_next_response():
    assert sift(log_of(EMPTIED, 500), 0, max_bytes=200, min_one=False) is None


def test_long_runs_without_emptied_batches_are_not_copied():
    log = log_of(*[50_000] * 3, EMPTIED, 10, 10)

    before, behind = sift(log, 0), sift(log, 4)

    assert ([0, 1, 2], Region, True) == (offsets_in(before), type(before.records), before.is_full)
    assert ([4, 5], Region, False) == (offsets_in(behind), type(behind.records), behind.is_full)


def test_one_read_goes_through_a_limited_number_of_small_batches():
    log = log_of(*[1] * (sifting.HEADERS_MAX + 1))

    first = sift(log, 0)

    assert ([*range(sifting.HEADERS_MAX)], True) == (offsets_in(first), first.is_full)


def test_the_offsets_of_a_damaged_header_skip_no_records():
    log = log_of(EMPTIED, 10, 10)
    path = log.segments[0].paths[0]
    file, data = log.segments[0].file, bytearray(log.context.disk.read(path))
    data[26] = 2  # the last offset delta
    file.truncate(0)
    file.append([bytes(data)])

    assert [False, True, True] == [each.crc_ok for each in batches_in(sift(log, 0))]


def test_headers_that_are_not_cached_are_left_to_a_thread_or_to_the_next_response(monkeypatch):
    log = log_of(*[50_000] * 6)
    file, cached = log.segments[0].file, [HEADER_BYTES]
    read_into = type(file).read_into

    def read_cached(self, view, at, *, wait=True):
        if not wait and at + len(view) > cached[0]:
            raise BlockingIOError
        cached[0] = max(cached[0], at + len(view))
        return read_into(self, view, at)

    monkeypatch.setattr(type(file), "read_into", read_cached)
    with pytest.raises(NotCached) as raised:
        sift(log, 0, wait=False)
    raised.value.load()

    assert [0, 1, 2] == offsets_in(sift(log, 0, wait=False))


@pytest.mark.parametrize("seed", range(10))
def test_a_consumer_gets_each_batch_with_records_once_and_an_empty_one_only_alone(seed):
    random = Random(seed)
    kinds = []
    for _ in range(12):
        kinds += [random.choice([EMPTIED, MARKER, 10, 5000, 70_000, 140_000])] * random.choice([1, 1, 2, 5])
    kinds += [EMPTIED] * random.choice([0, 40]) + [10] * random.randrange(2)
    log, offset, found = log_of(*kinds, segment_bytes=400_000), 0, []

    while offset < log.end:
        batches = batches_in(sift(log, offset, max_bytes=random.choice([1, 300, 100_000, 1 << 20])))
        assert offset < batches[-1].next_offset
        assert all(
            each.crc_ok and not each.is_control and (each.count or len(batches) == 1) for each in batches
        )
        found += [each.base_offset for each in batches if each.count]
        offset = batches[-1].next_offset

    assert [at for at, kind in enumerate(kinds) if isinstance(kind, int)] == found

"""A consumer whose records are not in the page cache holds up no other client. Real sockets and threads."""

import errno
import threading

import pytest

from kbroker.cooperative import SLICE
from kbroker.errors import ErrorCode
from kbroker.protocol.frames import decode_response
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from kbroker.server.handlers.fetch import READ_AT_ONCE
from kbroker.storage.segments.segment import RECENT_BATCHES
from tests.node.slow_disk import SLOW, SMALL, VERSION, WAIT_S, serve, until
from tests.support.cycles import cyclic_garbage
from tests.support.memory_disk import MemoryFile

WARM = SLOW + 1


class PageCache:
    """Has of partition SLOW only what was read since `cached` was cleared. Other reads are the disk's operation "read"."""

    def __init__(self, monkeypatch):
        self.cached = []
        self.keeps_what_threads_read = True
        self.error = None
        read_into, loop_thread = MemoryFile.read_into, threading.current_thread()

        def read(file, view, at, *, wait=True):
            if f"/orders-{SLOW}/" in file.path and not any(at in each for each in self.cached):
                if not wait:
                    raise BlockingIOError
                if self.error:
                    raise self.error
                file._disk.operation("read", file.path)
                if self.keeps_what_threads_read or threading.current_thread() is loop_thread:
                    self.cached.append(range(at, at + len(view)))
            return read_into(file, view, at)

        monkeypatch.setattr(MemoryFile, "read_into", read)


@pytest.fixture
def cache(monkeypatch):
    return PageCache(monkeypatch)


async def fill(client, size=SMALL):
    """Write so many batches that the first ones are found by their headers."""
    for _ in range(2 * RECENT_BATCHES + 1):
        client.send(size)
        await client.acknowledged_offset()


def fetch(client, *partitions, **options):
    wanted = [
        FetchPartition(partition=each, fetch_offset=0, partition_max_bytes=1 << 20) for each in partitions
    ]
    options = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1} | options
    client.send_request(FetchRequest(topics=[FetchTopic(topic="orders", partitions=wanted)], **options))


async def fetched(client):
    """Return a response's session id, and its partitions by number."""
    frame = await client.reader.readexactly(int.from_bytes(await client.reader.readexactly(4)))
    response = decode_response(FetchResponse, VERSION, memoryview(frame))[1]
    partitions = [each for topic in response.responses for each in topic.partitions]
    return response.session_id, {each.partition_index: each for each in partitions}


@pytest.mark.parametrize("size", [SMALL, 30_000])
def test_a_hanging_read_of_old_records_delays_no_other_answer_and_gives_no_empty_one(cache, size):
    async def story(node, disk, clients):
        await fill(clients[SLOW], size)
        disk.slow = "read"
        fetch(clients[SLOW], SLOW, max_bytes=2 * size + 200)
        await until(lambda: disk.hangs.is_set() or disk.slow_on_the_loop)

        await clients[WARM].write_and_read(SMALL)
        disk.released.set()

        _, responses = await fetched(clients[SLOW])
        assert clients[SLOW].values[0] in bytes(responses[SLOW].records)
        assert 0 == disk.slow_on_the_loop

    serve(story)


def test_a_fetch_of_very_many_partitions_loads_cold_headers_in_a_thread(cache):
    async def story(node, disk, clients):
        await fill(clients[SLOW])
        disk.slow = "read"
        fetch(clients[SLOW], SLOW, *range(100, 100 + SLICE))
        await until(lambda: disk.hangs.is_set() or disk.slow_on_the_loop)
        disk.released.set()

        _, responses = await fetched(clients[SLOW])
        assert clients[SLOW].values[0] in bytes(responses[SLOW].records)
        assert 0 == disk.slow_on_the_loop

    serve(story)


@pytest.mark.parametrize("others", [0, READ_AT_ONCE, SLICE])
def test_a_cold_partition_keeps_its_turn_in_a_fetch_of_any_size_and_leaves_no_garbage(cache, others):
    async def story(node, disk, clients):
        for each in SLOW, WARM:
            await fill(clients[each])

        with cyclic_garbage() as garbage:
            fetch(clients[SLOW], SLOW, WARM, *range(100, 100 + others))
            _, responses = await fetched(clients[SLOW])

        assert [SLOW] == [number for number, data in responses.items() if data.records]
        assert 2 + others == len(responses)
        assert set() == garbage & {"_Fetch", "ReadResult", "NotCached"}

    serve(story)


@pytest.mark.parametrize("epoch", [2, -1], ids=["goes on", "ends"])
def test_a_fetch_whose_session_is_taken_during_a_load_is_answered(cache, epoch):
    async def story(node, disk, clients):
        await fill(clients[SLOW])
        fetch(clients[SLOW], WARM, session_epoch=0)
        session, _ = await fetched(clients[SLOW])
        disk.slow = "read"
        fetch(clients[SLOW], SLOW, session_id=session, session_epoch=1)
        await until(disk.hangs.is_set)
        disk.slow = None  # only the thread's read hangs

        fetch(clients[WARM], WARM + 1, session_id=session, session_epoch=epoch)
        await fetched(clients[WARM])

        if epoch == -1:
            disk.released.set()
        _, responses = await fetched(clients[SLOW])
        assert ([] if epoch == -1 else [SLOW]) == [
            number for number, data in responses.items() if data.records
        ]

    serve(story)


def test_a_fetch_that_has_waited_loads_cold_headers_in_a_thread(cache):
    async def story(node, disk, clients):
        await fill(clients[SLOW])
        fetch(clients[WARM], SLOW, min_bytes=50_000, max_bytes=1 << 20, max_wait_ms=2000 * WAIT_S)
        await until(lambda: cache.cached)
        await clients[SLOW].write_and_read(SMALL)
        cache.cached.clear()
        disk.slow = "read"
        clients[SLOW].send(50_000)
        await until(lambda: disk.hangs.is_set() or disk.slow_on_the_loop)
        disk.released.set()

        _, responses = await fetched(clients[WARM])
        assert all(value in bytes(responses[SLOW].records) for value in clients[SLOW].values)
        assert 0 == disk.slow_on_the_loop

    serve(story)


@pytest.mark.parametrize("order", [(SLOW, WARM), (WARM, SLOW)])
def test_cold_and_warm_partitions_of_a_session_take_turns_in_the_order_of_the_request(cache, order):
    async def story(node, disk, clients):
        for each in order:
            await fill(clients[each])
        session, served = 0, []
        for epoch in range(4):
            cache.cached.clear()
            fetch(clients[SLOW], *order, session_id=session, session_epoch=epoch)
            session, responses = await fetched(clients[SLOW])
            served += [number for number, data in responses.items() if data.records]

        assert [*order, *order] == served

    serve(story)


@pytest.mark.parametrize("more_arrives", [True, False])
def test_a_cold_fetch_below_its_min_bytes_waits_for_records_or_for_its_time(cache, more_arrives):
    async def story(node, disk, clients):
        await fill(clients[SLOW])
        wait_ms = 2000 * WAIT_S if more_arrives else 10
        fetch(clients[WARM], SLOW, min_bytes=50_000, max_bytes=1 << 20, max_wait_ms=wait_ms)
        await until(lambda: cache.cached)
        if more_arrives:
            clients[SLOW].send(50_000)

        _, responses = await fetched(clients[WARM])
        assert all(value in bytes(responses[SLOW].records) for value in clients[SLOW].values)

    serve(story)


def test_a_fetch_is_answered_although_loaded_headers_leave_the_page_cache_at_once(cache):
    async def story(node, disk, clients):
        await fill(clients[SLOW])
        cache.keeps_what_threads_read = False

        await clients[SLOW].check_record_at(0)

    serve(story)


def test_a_failed_read_of_cold_headers_is_an_error_of_that_partition_alone(cache):
    async def story(node, disk, clients):
        for each in SLOW, WARM:
            await fill(clients[each])
        cache.error = OSError(errno.EMFILE, "Too many open files")

        fetch(clients[SLOW], SLOW, WARM)

        _, responses = await fetched(clients[SLOW])
        assert ErrorCode.KAFKA_STORAGE_ERROR == responses[SLOW].error_code
        assert clients[WARM].values[0] in bytes(responses[WARM].records)

    serve(story)


def test_a_full_response_reads_no_headers_of_further_partitions(cache):
    async def story(node, disk, clients):
        for each in SLOW, WARM:
            await fill(clients[each])

        fetch(clients[WARM], WARM, SLOW)
        await fetched(clients[WARM])

        assert [] == cache.cached

    serve(story)

"""A log whose writes or syncs hang delays no answer about another log. Real sockets and threads, a disk in memory."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from uuid import UUID

import pytest

from kbroker.cluster.commands import CreateTopics, NewTopic
from kbroker.config import Settings
from kbroker.errors import ErrorCode
from kbroker.net.loop import LoopClock, new_loop
from kbroker.net.threads import LoopThreads
from kbroker.node.node import Node
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from kbroker.protocol.records import build_batch, record
from kbroker.storage.flushing import write_threads
from kbroker.storage.log_writer import QUEUED_BYTES_MAX, SLOW_WRITE_SECONDS
from kbroker.turn import Turn
from tests.support.long import long_except
from tests.support.memory_disk import MemoryDisk

pytestmark = pytest.mark.slow

WAIT_S = 60
VERSION = 9
SMALL, MEDIUM, LARGE = 100, 30_000, 600_000
PARTITIONS = 12
SLOW = 0


class SlowDisk(MemoryDisk):
    """One kind of operation on the segments of partition SLOW hangs until `released` is set.

    In the loop's thread it is only slow, and is counted: there it would hang the test.
    """

    def __init__(self):
        super().__init__()
        self.slow = None
        self.hangs, self.released = threading.Event(), threading.Event()
        self.slow_on_the_loop = 0
        self._loop_thread = threading.current_thread()

    def operation(self, what, path):
        if what == self.slow and f"/orders-{SLOW}/" in path and path.endswith(".log"):
            if threading.current_thread() is self._loop_thread:
                self.slow_on_the_loop += 1
                time.sleep(2 * SLOW_WRITE_SECONDS)
            else:
                self.hangs.set()
                self.released.wait(2 * WAIT_S)
        super().operation(what, path)

    def release(self):
        self.slow = None
        self.released.set()


class Client:
    """A connection that writes to one partition and reads from it."""

    def __init__(self, streams, partition, chance):
        self.reader, self.writer = streams
        self._partition = partition
        self._chance = chance
        self.values = []  # all that were sent

    def send_request(self, request):
        self.writer.write(b"".join(encode_request(request, VERSION, 1, "test")))

    async def _response(self, kind):
        frame = await self.reader.readexactly(int.from_bytes(await self.reader.readexactly(4)))
        return decode_response(kind, VERSION, memoryview(frame))[1].responses[0]

    def send(self, size, acks=-1, timeout_ms=WAIT_S * 1000, **producer):
        self.values.append(self._chance.randbytes(size))
        batch = build_batch([record(self.values[-1], timestamp=int(time.time() * 1000))], **producer)
        data = PartitionProduceData(index=self._partition, records=batch)
        topic = TopicProduceData(name="orders", partition_data=[data])
        self.send_request(ProduceRequest(acks=acks, timeout_ms=timeout_ms, topic_data=[topic]))

    async def acknowledged_offset(self, error=ErrorCode.NONE):
        [answer] = (await self._response(ProduceResponse)).partition_responses
        assert error == answer.error_code
        return answer.base_offset

    async def check_record_at(self, offset):
        wanted = FetchPartition(partition=self._partition, fetch_offset=offset, partition_max_bytes=1)
        topic = FetchTopic(topic="orders", partitions=[wanted])
        self.send_request(FetchRequest(max_wait_ms=WAIT_S * 1000, min_bytes=1, max_bytes=1, topics=[topic]))
        [answer] = (await self._response(FetchResponse)).partitions
        assert self.values[offset] in bytes(answer.records)

    async def write_and_read(self, size):
        self.send(size)
        assert len(self.values) - 1 == await self.acknowledged_offset()
        await self.check_record_at(len(self.values) - 1)


def serve(story, *, seed=0, segment_bytes=1 << 30):
    """Run `story(node, disk, clients)` with a client for each partition, then stop the broker cleanly."""
    turn, disk, chance = Turn(), SlowDisk(), random.Random(seed)
    loop, net = new_loop(turn)

    async def main():
        threads, clients = LoopThreads(net), []
        options = {"listeners": "PLAINTEXT://127.0.0.1:0", "node.id": "1", "log.dirs": "/data"}
        settings = Settings.load(options | {"log.segment.bytes": str(segment_bytes)})
        node = Node(
            settings, net=net, turn=turn, clock=LoopClock(loop), threads=threads, disk=disk, random=chance
        )
        await node.start()
        try:
            await node.propose(CreateTopics([NewTopic("orders", UUID(int=7), [(1,)] * PARTITIONS)]))
            for partition in range(PARTITIONS):
                streams = await asyncio.open_connection("127.0.0.1", node.endpoints[0].port)
                clients.append(Client(streams, partition, chance))
            await asyncio.wait_for(story(node, disk, clients), WAIT_S)
        finally:
            disk.release()
            await node.stop()
            threads.stop()
            for client in clients:
                client.writer.transport.abort()

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(main())
    assert disk.exists("/data/.kafka_cleanshutdown")


async def until(condition):
    while not condition():
        await asyncio.sleep(0.001)


@pytest.mark.parametrize("seed", long_except(range(8), 0, 1))
@pytest.mark.parametrize("operation", ["append", "sync"])
def test_a_hanging_write_or_sync_of_one_log_delays_no_answer_about_the_others(operation, seed):
    chance = random.Random(seed)
    sizes = [LARGE if operation == "append" else chance.choice([SMALL, LARGE])]
    sizes += chance.choices([SMALL, MEDIUM, LARGE], k=12)

    async def story(node, disk, clients):
        disk.slow = operation
        slow, others = clients[SLOW], clients[1:]
        for size in sizes:
            slow.send(size)
            some = chance.sample(others, chance.randint(1, len(others)))
            await asyncio.gather(
                *(each.write_and_read(*chance.choices([SMALL, MEDIUM, LARGE], [10, 3, 1])) for each in some)
            )
            await until(disk.hangs.is_set)
        assert (0, 0) == (disk.slow_on_the_loop, node.partitions.get("orders", SLOW).high_watermark)

        disk.release()

        assert list(range(len(sizes))) == [await slow.acknowledged_offset() for _ in sizes]
        for offset in range(len(sizes)):
            await slow.check_record_at(offset)

    serve(story, seed=seed, segment_bytes=chance.choice([1 << 20, 1 << 30]))


def test_small_writes_leave_the_loop_after_one_was_slow():
    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(SMALL)
        await clients[SLOW].acknowledged_offset()

        clients[SLOW].send(SMALL)
        await until(disk.hangs.is_set)
        await clients[1].write_and_read(SMALL)

        assert 1 == disk.slow_on_the_loop

    serve(story)


@pytest.mark.parametrize("acks", [0, -1])
def test_a_producer_is_not_read_from_while_its_log_is_behind(acks):
    async def story(node, disk, clients):
        disk.slow = "append"
        partition = node.partitions.get("orders", SLOW)
        for _ in range(30):
            clients[SLOW].send(LARGE, acks)
        await until(lambda: partition.is_congested(LARGE))
        for _ in range(50):
            await clients[1].write_and_read(SMALL)

        assert partition.log.size < QUEUED_BYTES_MAX + 3 * LARGE
        disk.release()
        await until(lambda: partition.high_watermark == 30)

    serve(story)


def test_large_batches_of_all_logs_wait_while_the_backlog_is_full(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        clients[1].send(LARGE)
        for _ in range(50):
            await clients[2].write_and_read(SMALL)

        assert 0 == node.partitions.get("orders", 1).log.end
        disk.release()
        assert 0 == await clients[1].acknowledged_offset()

    serve(story)


def test_a_batch_that_waits_beyond_its_time_out_is_refused_and_not_appended(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        clients[1].send(LARGE, timeout_ms=1)

        assert -1 == await clients[1].acknowledged_offset(ErrorCode.REQUEST_TIMED_OUT)
        disk.release()
        clients[1].send(SMALL)
        assert 0 == await clients[1].acknowledged_offset()

    serve(story)


def test_the_batch_behind_one_that_timed_out_at_a_congested_log_is_to_be_retried(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        async def send(sequence, size, error=ErrorCode.NONE, **how):
            clients[1].send(size, producer_id=7, producer_epoch=0, base_sequence=sequence, **how)
            return await clients[1].acknowledged_offset(error)

        await send(0, SMALL)
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        await send(1, LARGE, ErrorCode.REQUEST_TIMED_OUT, timeout_ms=1)
        disk.release()

        await send(2, SMALL, ErrorCode.NOT_ENOUGH_REPLICAS)
        assert [1, 2] == [await send(1, LARGE), await send(2, SMALL)]

    serve(story)


def test_small_batches_do_not_overtake_one_that_waits_for_a_roll():
    async def story(node, disk, clients):
        disk.slow = "append"
        partition = node.partitions.get("orders", SLOW)
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        assert not partition.is_congested(SMALL)

        clients[SLOW].send(LARGE)
        await until(lambda: partition.is_congested(SMALL))
        disk.release()

        assert [0, 1] == [await clients[SLOW].acknowledged_offset() for _ in range(2)]
        assert not partition.is_congested(SMALL)

    serve(story, segment_bytes=1 << 20)


def test_a_stop_in_the_middle_of_large_requests_is_clean():
    async def story(node, disk, clients):
        for client in clients * 4:
            client.send(LARGE)
        await clients[0].acknowledged_offset()

    serve(story)

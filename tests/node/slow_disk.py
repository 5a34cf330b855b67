"""A node with real sockets and threads, on a disk in memory where the operations of one partition hang."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from uuid import UUID

from kbroker.cluster.commands import CreateTopics, NewTopic
from kbroker.config import Settings
from kbroker.errors import ErrorCode
from kbroker.net.loop import LoopClock, new_loop
from kbroker.net.threads import LoopThreads
from kbroker.node.node import Node
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from kbroker.protocol.messages.produce import (
    ProduceResponse,
)
from kbroker.protocol.records import build_batch, record
from kbroker.storage.log_writer import SLOW_WRITE_SECONDS
from kbroker.turn import Turn
from tests.support.memory_disk import MemoryDisk
from tests.support.raw_client import produce_request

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
        self.send_request(
            produce_request("orders", batch, partition=self._partition, acks=acks, timeout_ms=timeout_ms)
        )

    async def acknowledged_offset(self, error=ErrorCode.NONE):
        [response] = (await self._response(ProduceResponse)).partition_responses
        assert error == response.error_code
        return response.base_offset

    async def check_record_at(self, offset):
        wanted = FetchPartition(partition=self._partition, fetch_offset=offset, partition_max_bytes=1)
        topic = FetchTopic(topic="orders", partitions=[wanted])
        self.send_request(FetchRequest(max_wait_ms=WAIT_S * 1000, min_bytes=1, max_bytes=1, topics=[topic]))
        [response] = (await self._response(FetchResponse)).partitions
        assert self.values[offset] in bytes(response.records)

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

"""Registries without HTTP, whose reads and writes a test takes step by step."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.net.loop import LoopClock
from kbroker.registry import changes
from kbroker.registry.audit import Auditor
from kbroker.registry.model import Content
from kbroker.registry.registration import Submission
from kbroker.registry.service import Registry
from kbroker.registry.store import Store
from kbroker.registry.topic import SchemaTopic
from kbroker.security.audit import AuditLog, writer_of

TOPIC = "_schemas"
AT_ONCE = {
    "cleanup.policy": "compact",
    "segment.ms": 1,
    "min.cleanable.dirty.ratio": 0,
    "delete.retention.ms": 0,
}


class HeldTopic(SchemaTopic):
    """A topic whose next append can be held back, as by a paused process or a slow network."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.is_waiting, self.may_send = asyncio.Event(), asyncio.Event()
        self.may_send.set()
        self.dies = False

    async def append(self, records, producer):
        self.is_waiting.set()
        await self.may_send.wait()
        await super().append(records, producer)
        if self.dies:
            raise asyncio.CancelledError


class Instance(Registry):
    def __init__(self, cluster, topic):
        super().__init__(Store(HeldTopic(cluster, topic)))
        self.cluster = cluster

    async def register(self, subject, submission):
        log = AuditLog(writer_of("off"), node_id=None, clock=LoopClock(asyncio.get_running_loop()))
        auditor = Auditor(log, "POST", "User:ANONYMOUS", "127.0.0.1", None)
        return await super().register(subject, submission, auditor)

    async def add(self, subject, schema):
        version = await self.register(subject, Submission(Content("AVRO", schema)))
        return version.number, version.id

    async def hold(self, work):
        """Begin a change, and return its task once it has decided and is about to send."""
        self.store.topic.may_send.clear()
        self.store.topic.is_waiting.clear()
        task = asyncio.create_task(work)
        await self.store.topic.is_waiting.wait()
        return task

    async def release(self, task, *, dies=False):
        self.store.topic.dies = dies
        self.store.topic.may_send.set()
        await asyncio.wait([task])
        return None if dies else task.result()

    async def delete(self, subject, *, permanent=False):
        await self.store.catch_up()
        return await self.store.write(
            lambda state: changes.delete_subject(state, subject, permanent=permanent)
        )

    async def live(self):
        state = await self.store.catch_up()
        return {(each.subject, each.number): each.id for each in state.all_versions() if not each.is_deleted}


@asynccontextmanager
async def instances(broker, topic=TOPIC):
    """Yield a function that starts another instance."""
    async with AsyncExitStack() as stack:

        async def start():
            host, port = broker.bootstrap_servers.split(",")[0].split(":")
            cluster = await stack.enter_async_context(Cluster([Address(host, int(port))]))
            instance = Instance(cluster, topic)
            stack.callback(instance.close)
            await instance.store.load()
            return instance

        yield start

"""Registries in the test's process: with HTTP, or without it so that a test can step through reads and writes."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.settings import ClientSettings
from kbroker.net.loop import LoopClock
from kbroker.registry import changes
from kbroker.registry.audit import Auditor
from kbroker.registry.model import Content
from kbroker.registry.registration import Submission
from kbroker.registry.server import serving
from kbroker.registry.service import Registry
from kbroker.registry.site import Site
from kbroker.registry.store import Store
from kbroker.registry.topic import SchemaTopic
from kbroker.security.audit import AuditLog, writer_of
from kbroker.web.listening import listen
from tests.support.raw_client import address_of
from tests.support.registry import Api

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


async def beside(broker, test, site=None, sasl=None, topic="_schemas"):
    """Run `test(api)` on a thread, beside a registry in this process, where a test can change its limits."""
    settings = ClientSettings((Address(*address_of(broker.bootstrap_servers)),), sasl=sasl)
    with listen("127.0.0.1", 0, "the registry") as listener:
        async with serving(site or Site(), settings, listener, topic=topic):
            await asyncio.to_thread(test, Api(Site().url(listener.getsockname()[1])))

"""`BrokerThread`: one run of a broker, from startup to shutdown, in a thread with its own event loop and `Node`.

The thread normally runs in the broker process (`host`). After `Broker.call`, it runs in the test process.

Most operations are those of `Operations`, with an `InsideClient`. The methods in `DIRECT` use the broker's state and
handlers instead, because nearly every test calls them, and the client would make such a test much slower.
"""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import CancelledError
from functools import partial
from typing import TYPE_CHECKING, Any

from kbroker.client.admin.isolation import READ_COMMITTED, aborted_batches, level_of
from kbroker.client.errors import raise_error
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config import Settings
from kbroker.config.units import without_units
from kbroker.errors import DiskFailed, NotLoaded
from kbroker.model import host_port
from kbroker.net.loop import LoopClock, new_loop
from kbroker.net.threads import LoopThreads
from kbroker.node.node import Node
from kbroker.observe import logs
from kbroker.protocol.messages.topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    DeleteTopicsRequest,
    DeleteTopicState,
)
from kbroker.protocol.record import Record
from kbroker.protocol.records import decode_records, split_batches
from kbroker.protocol.wire import Message
from kbroker.replication.partition import Partition
from kbroker.server.call import Call
from kbroker.server.handlers.topics import handle_create_topics, handle_delete_topics
from kbroker.storage.files.disk import RealDisk
from kbroker.testing.isolation import Bookmark, first_offset
from kbroker.testing.messages import CALL_SECONDS_MAX, Hidden, Page
from kbroker.testing.text import NOT_RUNNING
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.server.recent_uses import RecentUses
    from kbroker.testing.faults.script import Script
    from kbroker.testing.inside_client import InsideClient
    from kbroker.testing.runner import Runner

logger = logs.get_logger("testing")

TIMEOUT_MS = int(CALL_SECONDS_MAX * 1000)
# The longest time that `finish_turn` waits. An event loop iteration takes milliseconds, so this limit only keeps a
# stuck loop from blocking the collection of log lines.
TURN_SECONDS_MAX = 1.0
# `records` reads a partition in chunks of this size, so that the broker can serve clients between the chunks.
READ_BYTES = 1 << 20
LOAD_PAUSE_SECONDS = 0.002
# The operations that are methods of `BrokerThread`.
DIRECT = frozenset(
    {
        "address",
        "apply",
        "bookmarks",
        "create_topic",
        "create_user",
        "delete_topics",
        "ends",
        "hidden",
        "records",
        "topics",
    }
)


class BrokerThread:
    """A running broker. The constructor returns once the broker is ready, and it cannot be restarted after `end`."""

    def __init__(self, config: Mapping[str, str], given: Iterable[str], script: Script | None = None) -> None:
        """Start the broker with `config`. With `script`, the broker injects that script's faults.

        `given` lists the options that the test set. A warning is logged for those that have no effect.
        """
        self._interceptor = None
        if script is not None:
            from kbroker.testing.faults.interceptor import Interceptor

            self._interceptor = Interceptor(script)
        settings = Settings.load(config)
        named = set(given)
        ignored = [words for words in settings.ignored if words.split()[0] in named]
        if ignored:
            logger.warning("options without effect here", options=", ".join(ignored))
        self._node: Node
        self._turn = Turn()
        self._loop, self._net = new_loop(self._turn)
        self._stopping = asyncio.Event()
        self._killed = False
        self._runner: Runner | None = None
        self._ready = threading.Event()  # set when startup has succeeded or failed
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(settings,), name="kbroker", daemon=True)
        self._thread.start()
        served = self._ready.wait(CALL_SECONDS_MAX)
        if not served or self._failure is not None:
            self.end(killed=True)
            raise self._failure or TimeoutError(f"the broker did not start within {CALL_SECONDS_MAX:.0f} s")

    def _run(self, settings: Settings) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._serve(settings))
        except BaseException as error:  # noqa: BLE001 - raised by the constructor or by the next call
            self._failure = error
        finally:
            self._ready.set()

    async def _serve(self, settings: Settings) -> None:
        threads = LoopThreads(self._net)
        try:
            node = self._node = Node(
                settings,
                net=self._net,
                turn=self._turn,
                clock=LoopClock(self._loop),
                threads=threads,
                disk=RealDisk(),
                random=random.SystemRandom(),
                on_failure=self._stopping.set,
                interceptor=self._interceptor,
            )
            await node.start()
            self._ready.set()
            await self._stopping.wait()
            if self._killed:
                node.abandon()
            else:
                await node.stop()
            if node.failure is not None:
                raise node.failure
        finally:
            threads.stop()

    def end(self, *, killed: bool) -> None:
        """Shut the broker down cleanly, or abruptly if `killed`, and wait for its thread to exit.

        If the broker had failed, raise its error, unless that error is `DiskFailed`.
        """
        self._killed = killed
        try:
            self._loop.call_soon_threadsafe(self._stopping.set)
        except RuntimeError:
            pass  # the loop has already closed, and `_failure` has the reason
        self._thread.join(CALL_SECONDS_MAX)
        if self._thread.is_alive():
            raise TimeoutError(f"the broker did not stop within {CALL_SECONDS_MAX:.0f} s")
        if self._failure is not None and not isinstance(self._failure, DiskFailed):
            raise self._failure

    # -- use. If the broker has failed, these methods raise its error.

    @property
    def serves(self) -> bool:
        """Whether the broker is running. False once its disk has failed, even if its thread is still alive."""
        return self._thread.is_alive() and self._node.failure is None

    def address(self) -> tuple[str, int]:
        """Return the `host:port` address for clients, and the port as a number."""
        at = self._node.endpoints[0]
        if not self.serves:
            raise self._ended()
        return host_port(at.host or "localhost", at.port), at.port

    def finish_turn(self) -> None:
        """Wait at most one second for the event loop to finish its current iteration."""
        ended = threading.Event()
        try:
            self._loop.call_soon_threadsafe(ended.set)
        except RuntimeError:  # the loop has closed
            return
        ended.wait(TURN_SECONDS_MAX)

    def call(self, work: Callable[[Node], Any]) -> Any:
        """Run `work(node)` in the broker's thread and return its result."""

        async def inside() -> Any:
            result = work(self._node)
            return await result if isinstance(result, Coroutine) else result

        if not self.serves:
            raise self._ended()
        called = inside()
        try:
            future = asyncio.run_coroutine_threadsafe(called, self._loop)
        except RuntimeError:  # the loop has just closed
            called.close()
            raise self._ended() from None
        try:
            return future.result(CALL_SECONDS_MAX)
        except CancelledError:
            raise self._ended() from None
        except TimeoutError:
            if future.done():
                raise  # `work` itself raised the TimeoutError
            future.cancel()
            raise TimeoutError(f"the broker did not answer within {CALL_SECONDS_MAX:.0f} s") from None

    def _ended(self) -> BaseException:
        failure = self._node.failure or self._failure
        if isinstance(failure, DiskFailed):
            # Each caller gets a new exception, because raising the same one again would lengthen its traceback.
            return DiskFailed(*failure.args)
        return failure or RuntimeError(NOT_RUNNING)

    def perform(self, method: str, *arguments: Any) -> Any:
        """Run an operation, and return its result."""
        if method in DIRECT:
            return getattr(self, method)(*arguments)
        if self._runner is None:
            from kbroker.testing.operations import Operations
            from kbroker.testing.runner import Runner

            self._runner = Runner(
                lambda: Operations(self._client()), lambda work: self.call(lambda _: work())
            )
        return self._runner.perform(method, *arguments)

    def create_topic(self, name: str, partitions: int, config: Mapping[str, str]) -> None:
        """Create a topic. Raises KafkaError if the broker rejects the request."""
        configs = [
            CreatableTopicConfig(name=option, value=value) for option, value in without_units(config).items()
        ]
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, configs=configs)
        request = CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_MS)
        response = self._ask(handle_create_topics, request, 7)
        raise_error(response.topics[0])

    def delete_topics(self, names: list[str] | None) -> None:
        """Delete the named topics. If `names` is None, delete all topics, including the internal ones."""
        if names is None:
            names = self.call(lambda node: sorted(node.cluster.state.topics))
        if not names:
            return
        topics = [DeleteTopicState(name=name) for name in names]
        request = DeleteTopicsRequest(topics=topics, timeout_ms=TIMEOUT_MS)
        response = self._ask(handle_delete_topics, request, 6)
        for result in response.responses:
            raise_error(result)

    def _ask(self, handler: Callable[..., Any], request: object, version: int) -> Any:
        call = _call(version)
        return self.call(
            lambda node: node.services.driver.respond(call, handler(node.services, call, request))
        )

    def topics(self) -> list[str]:
        """Return the names of all topics but the internal ones."""
        return self.call(lambda node: sorted(node.cluster.state.topics.keys() - INTERNAL_TOPICS))  # type: ignore[no-any-return]

    def records(
        self, topic: str, partition: int | None, isolation: str, since: Bookmark | None
    ) -> Iterator[Page]:
        """Yield the records visible to consumers, as (partition, records) chunks.

        Raises KeyError if the topic or partition does not exist.
        """
        decided = level_of(isolation) == READ_COMMITTED
        spans = self.call(lambda node: _readable(node, topic, partition, since, decided=decided))
        for there, offset, end in spans:
            while offset < end:
                part = self.call(partial(_loaded_part, partition=there, offset=offset, decided=decided))
                if part is None:
                    break
                page: list[Record] = []
                view, transactions = part
                batches = split_batches(view)
                aborted = aborted_batches(batches, transactions)
                for batch in batches:
                    if not batch.is_control and batch.base_offset not in aborted:
                        page += [record for record in decode_records(batch) if offset <= record.offset < end]
                    following = batch.next_offset
                offset = following
                yield there.tp.partition, page

    def bookmarks(self, topics: list[str]) -> dict[str, Bookmark]:
        """Return the id and the end offsets of each of these topics that exists."""

        def read(node: Node) -> dict[str, Bookmark]:
            known = node.cluster.state.topics
            return {name: _ends(node, name, None, decided=False) for name in topics if name in known}

        found: dict[str, Bookmark] = self.call(read)
        return found

    def ends(self, topic: str, partition: int | None, isolation: str) -> Bookmark:
        """Return the offsets at which `records` would stop now. They are 0 for the partitions that it would skip."""
        decided = level_of(isolation) == READ_COMMITTED
        found: Bookmark = self.call(lambda node: _ends(node, topic, partition, decided=decided))
        return found

    def hidden(self, topic: str, partition: int | None, since: Bookmark | None) -> list[Hidden]:
        """Return the partitions in which an open transaction hides records after the bookmark."""

        def find(node: Node) -> list[Hidden]:
            return [
                (there.tp.partition, there.last_stable_offset, end)
                for there, first, end in _readable(node, topic, partition, since, decided=False)
                if max(first, there.last_stable_offset) < end
            ]

        found: list[Hidden] = self.call(find)
        return found

    def apply(self, paths: list[str], registry_url: str | None, environment: dict[str, str]) -> None:
        """Apply the `kbroker apply` files at `paths`. `registry_url` is the schema registry for their schemas."""
        from kbroker.testing.applying import apply_file

        apply_file(self._client(), paths, registry_url, environment, is_inside=True)

    def create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        """Create a SCRAM user with its ACLs."""
        from kbroker.testing.user_creation import create_user

        create_user(self._client(), name, password, acls)

    def _client(self) -> InsideClient:
        from kbroker.client.connection import Address
        from kbroker.testing.inside_client import InsideClient, respond

        if not self.serves:
            raise self._ended()
        at = self._node.endpoints[0]
        caller = _Test(at.listener)

        async def ask(request: Message, version: int) -> Any:
            if asyncio.get_running_loop() is self._loop:
                return await respond(self._node, caller, request, version)
            # `apply` and `create_user` have their own event loop, so that their work does not block the broker.
            return self.call(lambda node: respond(node, caller, request, version))

        return InsideClient(Address(at.host or "localhost", at.port), ask)


def _readable(
    node: Node, topic: str, only: int | None, since: Bookmark | None, *, decided: bool
) -> list[tuple[Partition, int, int]]:
    """Return each partition of a topic, or partition `only`, with the offsets at which reading starts and ends.

    Reading starts at the bookmark `since`, if it applies. The end is the last stable offset if `decided` is set,
    and the high watermark otherwise.
    """
    there = node.cluster.state.topics.get(topic)
    if there is None:
        raise KeyError(f"there is no topic {topic!r}")
    found = []
    for index in range(len(there.partitions)) if only is None else (only,):
        partition = node.partitions.get(topic, index)
        if partition is None:
            raise KeyError(f"topic {topic!r} has no partition {index}")
        end = partition.last_stable_offset if decided else partition.high_watermark
        found.append((partition, max(partition.start, first_offset(since, there.id.hex, index)), end))
    return found


def _ends(node: Node, topic: str, only: int | None, *, decided: bool) -> Bookmark:
    ends = [end for _, _, end in _readable(node, topic, only, None, decided=decided)]
    return node.cluster.state.topics[topic].id.hex, [0] * (only or 0) + ends


async def _loaded_part(
    node: Node, *, partition: Partition, offset: int, decided: bool
) -> tuple[memoryview, list[tuple[int, int]]] | None:
    """Call `_part`, and retry while tiered records are loaded from the bucket. `BrokerThread.call` limits the wait."""
    while True:
        try:
            return _part(node, partition=partition, offset=offset, decided=decided)
        except NotLoaded as missing:
            if missing.is_lost:
                raise missing.error() from None
        await asyncio.sleep(LOAD_PAUSE_SECONDS)


def _part(
    node: Node, *, partition: Partition, offset: int, decided: bool
) -> tuple[memoryview, list[tuple[int, int]]] | None:
    """Read complete batches, starting with the batch that contains `offset`. Return None if there are none.

    With `decided`, stop at the last stable offset, and also return the aborted transactions as (producer id, first
    offset) pairs.
    """
    if node.partitions.get(*partition.tp) is not partition:
        raise KeyError(f"there is no topic {partition.tp.topic!r}")  # deleted since the read began
    offset = max(offset, partition.start)
    region = partition.read(offset, READ_BYTES, at_least_one=True, decided=decided)
    if region is None:
        return None
    view = memoryview(bytearray(region.size))
    aborted = partition.aborted_in(offset, region) if decided else []
    region.skip(region.file.read_into(view, region.at))
    return view, [(each.producer_id, each.first) for each in aborted]


def _call(version: int) -> Call:
    return Call(version, _TEST)


class _Test:
    """A stand-in for the client connection, for requests that the test's helper methods pass directly to handlers."""

    principal = "User:ANONYMOUS"
    client_id: str | None = "kbroker.testing"
    ip = "127.0.0.1"
    software = ("", "")
    uses: RecentUses | None = None
    members: list[tuple[str, str]] | None = None
    has_used_acks_0: bool = False
    has_sent_api_versions_v0: bool = False
    number: int = 0

    def __init__(self, listener: str = "PLAINTEXT") -> None:
        self.listener = listener


_TEST = _Test()

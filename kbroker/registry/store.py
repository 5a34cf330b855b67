"""`Store`: keeps a `State` up to date with the topic, and appends a change only if no other writer appended first."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from typing import TypeVar

from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST
from kbroker.client.errors import ClientError, OtherCluster
from kbroker.client.producing.batch_sender import TOO_LARGE
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe.logs import get_logger
from kbroker.protocol.records import RecordBatch
from kbroker.registry.changes import Change
from kbroker.registry.errors import Code, Refusal
from kbroker.registry.model import LENIENT, LENIENT_POLICIES, POLICIES, STRICT, WITHOUT_EFFECT
from kbroker.registry.records import Record
from kbroker.registry.registration import FLOOR_COMMAND
from kbroker.registry.replay import Origin, Replay, origin_of
from kbroker.registry.state import State
from kbroker.registry.topic import SchemaTopic

T = TypeVar("T")

# How long a request waits to read or write the topic. It then fails with error 50002, although its write may still
# succeed.
WAIT_SECONDS_MAX = 10.0
# The interval for polling the topic's end. A schema that another instance permanently deleted can be served for this
# long.
FOLLOW_SECONDS = 1.0
# A write is based on a read of the topic that is at most this old. A competing write is detected by its producer id,
# which works only while the broker still remembers that id.
FRESH_SECONDS = 0.5
# The pause after an empty fetch, and the longest random backoff of a writer that has lost two races.
PAUSE_SECONDS = 0.02
# The interval between checks of the topic's configs.
UPKEEP_SECONDS = 10.0
FOREIGN_WARNING_SECONDS = 600.0

logger = get_logger("registry")


class Store:
    """The schemas and settings that one registry instance has in memory, with the reader and the writer of its topic."""

    def __init__(self, topic: SchemaTopic) -> None:
        self.topic = topic
        self.batches: Counter[Origin] = Counter()  # batches read since the first load, by origin
        self.appends_lost = 0
        self.losses = 0  # how often the topic lost records that this instance had read
        self._replay = Replay(0)
        self._last_batch_bytes = 0
        self._must_load = True
        self._reading, self._writing = asyncio.Lock(), asyncio.Lock()
        self._reads_begun = self._reads_done = 0
        self._read_at = self._warned_at = self._kept_up_at = -inf
        self._awaited: dict[
            int, list[Record] | None
        ] = {}  # maps the offset of our pending append to the records that were read there

    @property
    def state(self) -> State:
        """The state as of the last read. It may change, or be replaced, at each `await`.

        If the topic has lost records, this is the state from before the loss until they have been written back.
        """
        replay = self._replay
        return replay.write_backs[0].known if replay.write_backs else replay.state

    # -- Reading the topic

    async def load(self) -> None:
        """Create the topic or check its layout, and read all of it. Raises ClientError and KafkaError."""
        await self._catch_up()

    async def catch_up(self) -> State:
        """Return the state with every change that any instance has acknowledged before this call."""
        async with self._for_a_request():
            await self._catch_up()
        if self._replay.write_backs:
            await self._repair()
        return self.state

    async def histories(self) -> list[str]:
        """Return the restores and recoveries of the topic's cluster, the oldest first."""
        async with self._for_a_request():
            return await self.topic.histories()

    async def follow(self) -> None:
        """Read the changes of other instances, repair the topic and check its configs, until cancelled."""
        was_failing = was_refused = False
        while True:
            if time.monotonic() > self._kept_up_at + UPKEEP_SECONDS and not was_failing:
                self._kept_up_at = time.monotonic()
                await self.topic.keep_up()
            await asyncio.sleep(FOLLOW_SECONDS)
            try:
                if self.topic.is_login_refused:
                    await self.topic.log_in_again()
                if was_failing or self._must_load or await self._has_moved():
                    await self._catch_up()
                if self._replay.write_backs or self._replay.repairs():
                    await self._repair()
            except (KafkaError, ClientError, Refusal) as error:
                # Log an unrelated cluster even during an outage that was already logged, because it needs an operator.
                is_refused = isinstance(error, OtherCluster)
                if not was_failing or (is_refused and not was_refused):
                    logger.warning("topic cannot be followed", topic=self.topic.name, reason=error)
                was_failing, was_refused = True, was_refused or is_refused
            else:
                if was_failing:
                    logger.info("topic is followed again", topic=self.topic.name)
                was_failing = was_refused = False

    def expect_deletion(self) -> None:
        """Do not write the schemas back after the topic's next deletion. Used when a test resets its broker."""
        self._replay.expect_deletion()

    async def _has_moved(self) -> bool:
        # Read periodically anyway, because a replaced log may have the same start and end offsets.
        if time.monotonic() > self._read_at + UPKEEP_SECONDS:
            return True
        start, end = await self.topic.offset(EARLIEST), await self.topic.offset(LATEST)
        return start > self._replay.start or end != self._replay.offset

    async def _catch_up(self) -> None:
        """Read to the end. Callers that arrive during a read share the next one."""
        needed = self._reads_begun + 1
        async with self._reading:
            if self._reads_done >= needed:
                return
            self._reads_begun += 1
            began_at = time.monotonic()
            self._must_load = self._must_load or not await self._read_on()
            if self._must_load:
                await self._load()
                self._must_load = False
            self._reads_done, self._read_at = self._reads_begun, began_at

    async def _read_on(self) -> bool:
        """Read the new batches. Return False if the log no longer matches what was read before, and must be reloaded."""
        replay = self._replay
        try:
            end = await self.topic.offset(LATEST)
            while True:
                fetched = await self.topic.fetch(replay.last_base_offset, extra_bytes=self._last_batch_bytes)
                batches = replay.unread(fetched.batches)
                if batches is None or end < replay.offset:
                    return False
                # Each fetch begins with the last known batch. The next batch did not fit into the response behind it,
                # so fetch that batch directly.
                if not batches and replay.offset < end:
                    fetched = await self.topic.fetch(replay.offset)
                    batches = replay.without_gaps(fetched.batches)
                    if batches is None:
                        return False
                for batch in batches:
                    self._note(self._take(replay, batch, fetched.aborted), batch)
                self._log_skipped(replay)
                if replay.offset >= end:
                    return fetched.start <= replay.start
                # A fetch can be empty because of a quota, or an open transaction of a tool that mirrors the topic.
                if not batches:
                    await asyncio.sleep(PAUSE_SECONDS)
        except KafkaError as error:
            if error.code not in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.OFFSET_OUT_OF_RANGE):
                raise
            return False

    async def _load(self) -> None:
        """Reload the topic from its start.

        The previous state serves known ids meanwhile, and any records that the topic has lost are scheduled to be
        written back.
        """
        await self.topic.prepare()
        former = self._replay if self._reads_done else None
        if former is None:
            await self.topic.require_compaction()
        replay = Replay(await self.topic.offset(EARLIEST), former)
        end = await self.topic.offset(LATEST)
        while replay.offset < end:
            fetched = await self.topic.fetch(replay.offset)
            for batch in fetched.batches:
                self._take(replay, batch, fetched.aborted)
            if not fetched.batches:
                await asyncio.sleep(PAUSE_SECONDS)
        self._log_skipped(replay)
        self._replay = replay
        if former is not None and replay.succeed(former):
            self.losses += 1
            self._kept_up_at = -inf
            logger.error(
                "topic has lost records",
                topic=self.topic.name,
                offsets=f"{replay.start}..{replay.offset}",
                was=f"{former.start}..{former.offset}",
                action="this instance still has the schemas in memory, and writes them back to the topic",
            )
        else:
            self._log_state("topic loaded")

    def _log_state(self, event: str) -> None:
        state, topic = self.state, self.topic.name
        subjects, ids = state.counts()
        logger.info(event, topic=topic, subjects=subjects, schemas=ids)
        if state.needs_floor:
            logger.error(
                "no new id is given out",
                topic=topic,
                reason="the topic has lost records, so the registry cannot tell which schema ids are already "
                "in use",
                highest_known=state.highest_id,
                fix=FLOOR_COMMAND,
            )
        documents = [state.document(key) or {} for key in state.document_keys()]
        for name, instead in WITHOUT_EFFECT.items():
            if any(each.get(name) for each in documents):
                logger.warning("a stored config has no effect", topic=topic, config=name, reason=instead)
        for policy in sorted(
            {str(each.get("compatibilityPolicy", STRICT)) for each in documents} - {*POLICIES}
        ):
            logger.warning(
                "a stored compatibility policy is not supported",
                topic=topic,
                policy=policy,
                applied=LENIENT if policy in LENIENT_POLICIES else STRICT,
            )
        if ambiguous := state.ambiguous_ids():
            logger.warning(
                "ids name several schemas",
                topic=topic,
                count=len(ambiguous),
                first=",".join(map(str, ambiguous[:10])),
                effect="each id resolves to its first schema, unless the request specifies a subject",
            )

    def _take(self, replay: Replay, batch: RecordBatch, aborted: set[int]) -> Origin:
        origin = origin_of(batch, is_aborted=batch.base_offset in aborted)
        records = replay.take(batch, origin)
        self._last_batch_bytes = batch.size
        if origin is Origin.PLACED and batch.base_offset in self._awaited:
            self._awaited[batch.base_offset] = records
        return origin

    def _note(self, origin: Origin, batch: RecordBatch) -> None:
        self.batches[origin] += 1
        if origin is Origin.MISPLACED:
            logger.warning("misplaced batch ignored", topic=self.topic.name, offset=batch.base_offset)
        elif origin is Origin.FOREIGN and time.monotonic() > self._warned_at + FOREIGN_WARNING_SECONDS:
            self._warned_at = time.monotonic()
            logger.warning(
                "another kind of registry writes to the topic",
                topic=self.topic.name,
                offset=batch.base_offset,
                risk="one id may refer to two schemas",
                fix="stop the other registry, or set the mode to READONLY until it has stopped",
            )

    def _log_skipped(self, replay: Replay) -> None:
        if skipped := replay.take_skipped():
            offset, reason = skipped[0]
            logger.warning(
                "records skipped", topic=self.topic.name, count=len(skipped), first=offset, reason=reason
            )

    # -- Writing to the topic

    async def write(self, decide: Callable[[State], Change[T]]) -> T:
        """Append the change that `decide` returns for the current state. Decide again if another writer wins the race.

        Call `catch_up` first, because a refusal or a change without records is not checked against a newer state.
        """
        async with self._for_a_request(), self._writing:
            losses = 0
            while True:
                if time.monotonic() > self._read_at + FRESH_SECONDS or self._must_load:
                    await self._catch_up()
                if repairs := self._repairs():
                    if await self._append(repairs):
                        continue
                else:
                    change = decide(self.state)
                    if not change.records or await self._append(change.records):
                        return change.result
                self.appends_lost += 1
                losses += 1
                # Back off for a random time, so that competing writers do not keep colliding.
                if losses > 1:
                    await asyncio.sleep(random.uniform(0, PAUSE_SECONDS))
                    await self._catch_up()

    async def _repair(self) -> None:
        await self.write(lambda _: Change([], None))

    def _repairs(self) -> list[Record]:
        was_writing_back = bool(self._replay.write_backs)
        repairs = self._replay.repairs()
        if was_writing_back and not self._replay.write_backs:
            self._log_state("lost records written back")
        return repairs

    async def _append(self, records: list[Record]) -> bool:
        """Append records at the offset up to which the topic was read. Return whether they were stored at that offset."""
        offset = self._replay.offset
        self._awaited = {offset: None}
        await self.topic.append(records, self._replay.next_producer())
        await self._catch_up()
        return self._awaited.pop(offset) == records

    @asynccontextmanager
    async def _for_a_request(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                yield
        except TimeoutError:
            why = f" ({self.topic.trouble})" if self.topic.trouble else ""
            words = f"The topic {self.topic.name} was not ready within {WAIT_SECONDS_MAX:g} s{why}. Try again"
            raise Refusal(Code.TIMED_OUT, words) from None
        except (KafkaError, ClientError) as error:
            if isinstance(error, KafkaError) and error.code in TOO_LARGE:
                words = (
                    f"The record is too large for the topic {self.topic.name}. Raise its max.message.bytes"
                )
                raise Refusal(Code.TOO_LARGE, words) from None
            raise Refusal(Code.STORE_FAILED, f"Error in the backend data store: {error}") from None

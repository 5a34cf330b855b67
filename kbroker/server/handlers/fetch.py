"""Fetch: read a consumer's partitions, and wait if they have too few records. Records are sent as file regions.

When a Fetch is answered
------------------------
A request reads when it arrives, and again whenever one of its partitions moves: its high watermark, log start or role
changes. It is answered after the first read for which one of these is true (`_Fetch.is_enough`):

- The read has found `min_bytes` of records.
- Waiting would add nothing, because some partition's records end at one of the request's byte limits, at the limit of
  aborted transactions, or with a closed segment or a block of tiered records.
- The client must act: a partition has an error, a diverging epoch, or a replica nearer to the client.
- The time is over. `max_wait_ms` counts from the first read that found too little, and is capped at a minute.
  A request without partitions does not wait, and a request to a broker that is about to stop waits only briefly.

Three cases differ:

- A read that needs batch headers from the disk is repeated when a thread has loaded them, even after `max_wait_ms`.
- When the session's next request arrives on another connection, the waiting one is answered at once with the available
  records.
- When over 1,000 partitions of a session move at once, a request that began with few is answered without records,
  because it cannot pause while it reads. The client's next request can pause, and reads them.

A damaged batch does not end the wait, and for some clients an emptied last batch does not either. `fetch_sessions`
explains what each client gets for them when the response is due.

A tiered partition returns no records while a block of its records is loading from the bucket, and moves when the block
arrives. A lost block is reported only after the wait has expired, because clients retry at once. A request that has no
other records waits at least half a second for such a block.

A client that exceeds its quota is answered at the usual time, but without records, and gets them with its next request. The
client still gets the tiered records whose load from the bucket was already charged to its quota. If the quota denies a
load, the read does not wait (`quotas/loads.py`).

Stages
------
1. Follow: the request's partitions and offsets enter its `FetchSession`, where they are *ready*, which means to be read.
2. Read the ready partitions. A partition without records is watched for changes, and is ready again when it moves.
3. Wait for a move or for the end of the time, and go back to 2. `ReadStep` has the timer, and calls `look`.
4. Respond: charge the quota, and add the partitions that the response must name although they have no records.

A request is *large* if it names, or has to read, more partitions than one step of `cooperative` allows.
The usual request finds enough records in a few partitions, and `handle_fetch` calls stages 1, 2 and 4 directly. Any other
request runs the generator `_Fetch.serve`, which yields counts of work items, or a negative number to wait. It has two
runners:

- `begin` and `look` run it from one wait to the next without a pause, because a `Job` would slow every waiting consumer.
- `as_job` runs it with pauses, if the request is large or its first read takes longer than a step.

Invariants
----------
- One request at a time uses a session. A job reserves it, so that another request finds none and opens a new one.
- While a request waits for records, each of its partitions is watched, or has moved and will be read in this turn.
- A partition counts as sent only when it is in a response, so a read can be dropped and repeated.
- Every request ends in `_Fetch.end`, which leaves no timer and no reference cycle.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kbroker.cooperative import STEP_SECONDS, Awaited, Steps, Work, is_large, slices
from kbroker.errors import KafkaError
from kbroker.net.responses import Encoded, Slot
from kbroker.observe import logs
from kbroker.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, ForgottenTopic
from kbroker.protocol.wire import compile_builder
from kbroker.replication.partition import Partition
from kbroker.server.call import Call, Pause
from kbroker.server.fetch_decoder import AnyPartition, AnyRequest, AnyTopic
from kbroker.server.fetch_responses import FIRST_WITH_TOPIC_IDS, PartitionFetchResponse, TopicKey, plain_frame
from kbroker.server.fetch_sessions import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    NO_SESSION,
    FetchSession,
    ReadResult,
    SessionPartition,
    WaitingRequest,
)
from kbroker.server.handlers.leader_hints import LeaderHints
from kbroker.server.quotas.loads import RequestMeter
from kbroker.server.read_step import Reader, ReadStep
from kbroker.server.services import Services

logger = logs.get_logger("server")

# While a request waits on more partitions than this, the broker stops reading from its connection, as Kafka does. A
# connection may have `net.responses.PENDING_REQUESTS_MAX` smaller requests waiting, whose state takes about 10 MB.
WAITING_PARTITIONS_MAX: Final = 100
# The longest wait for records while this broker shuts down. @platformatic/kafka switches to a new leader only after a
# successful response, which must arrive before this broker stops.
LEAVING_WAIT_MS_MAX: Final = 500
# The number of partitions to read between two checks of the clock. It is small because each partition's log may have to be
# opened first.
READ_AT_ONCE: Final = 50
READ_COMMITTED: Final = 1
# The minimum wait for a block of tiered records, like Kafka's remote.fetch.max.wait.ms. A client that fetches without a
# wait could mistake an empty response for the end of the log.
LOAD_WAIT_MS: Final = 500

# The generator `_Fetch.serve` normally yields the amount of work that it has done. It yields `_FOR_RECORDS` to wait for new
# records, and `_FOR_HEADERS` to wait for batch headers from the disk. If resumed too early, it yields the same value again.
_FOR_RECORDS: Final = -1
_FOR_HEADERS: Final = -2

Topics = dict[TopicKey, FetchableTopicResponse]

_response_of: Final = compile_builder(FetchResponse, "session_id", "responses")
_topic_by_name: Final = compile_builder(FetchableTopicResponse, "topic", "partitions")
_topic_by_id: Final = compile_builder(FetchableTopicResponse, "topic_id", "partitions")


def handle_fetch(
    services: Services, call: Call, request: AnyRequest
) -> FetchResponse | Slot | Steps[FetchResponse]:
    """Fetch: v4-18.

    Returns complete batches below the high watermark. The first batch is sent even if it exceeds the limits (KIP-74). A
    client over its quota gets an empty response with a throttle time (KIP-219). A read_committed client gets records up
    to the last stable offset, and the aborted transactions among them.
    v7 sessions (KIP-227) · v9 leader epochs (KIP-320) · v11 reads at followers (KIP-392) · v12 flexible,
    divergence (KIP-595) · v13 topic ids (KIP-516) · v15 replica state · v16 node endpoints (KIP-951)
    """
    try:
        session = _session_of(services, call, request)
    except KafkaError as error:
        return FetchResponse(error_code=error.code, session_id=NO_SESSION, responses=[])
    fetch = _Fetch(services, call, request, session)
    items = len(session.ready)
    for topic in request.topics:
        items += 1 + len(topic.partitions)
    for forgotten in request.forgotten_topics_data:
        items += 1 + len(forgotten.partitions)
    if is_large(items):
        return fetch.as_job(fetch.serve(None), request)
    try:
        for topic in request.topics:
            fetch.follow(topic, topic.partitions)
        for forgotten in request.forgotten_topics_data:
            fetch.forget(forgotten, forgotten.partitions)
        fetch.admit()
        found = fetch.read_at_once()
        if found is None or not fetch.is_enough(found):
            return fetch.begin(fetch.serve(found))
        for _ in fetch.respond(found):
            pass
    except BaseException:
        fetch.end()
        raise
    fetch.end()
    return fetch.take_response()


def _session_of(services: Services, call: Call, request: AnyRequest) -> FetchSession:
    """Return the request's existing, new or single-use fetch session. The caller adds the request's partitions to it."""
    sessions = services.sessions
    with_ids = call.version >= FIRST_WITH_TOPIC_IDS
    epoch = request.session_epoch
    if epoch in (FINAL_EPOCH, INITIAL_EPOCH):
        if request.session_id != NO_SESSION:
            sessions.close(request.session_id, call.access)
        session = sessions.open(call.access) if epoch == INITIAL_EPOCH and request.topics else None
        session = session or FetchSession(NO_SESSION, call.access)
    else:
        session = sessions.use(request.session_id, epoch, by_id=with_ids, access=call.access)
        # The session's previous request may still be waiting on another connection. Answer it now to free the session.
        if session.on_ready is not None:
            session.on_ready.respond_now()
    return session


def waiting_fetches(partition: Partition) -> list[tuple[Call, SessionPartition, float]]:
    """Return each Fetch that waits for the partition's records, with its session entry and the time its wait began."""
    found = []
    for entry in partition.watchers():
        if isinstance(entry, SessionPartition) and isinstance(fetch := entry.session.on_ready, _Fetch):
            since = None if fetch._step is None else fetch._step.waiting_since()
            if since is not None:
                found.append((fetch._call, entry, since))
    return found


class _Fetch(WaitingRequest, Reader):
    """The state of one Fetch until its response. It copies a few fields instead of keeping the possibly large request."""

    __slots__ = (
        "_by_id",
        "_call",
        "_frame",
        "_has_moved",
        "_incremental",
        "_max_bytes",
        "_meter",
        "_min_bytes",
        "_pause",
        "_response",
        "_services",
        "_session",
        "_slot",
        "_step",
        "_wait_ms",
        "_waiting",
        "_woken",
    )

    def __init__(self, services: Services, call: Call, request: AnyRequest, session: FetchSession) -> None:
        self._services = services
        self._call = call
        self._session = session
        self._max_bytes = min(request.max_bytes, services.settings.fetch_max_bytes)
        self._min_bytes = request.min_bytes
        if services.quotas.active:
            quota = services.quotas.fetch_bytes_max(call)
            if quota is not None:
                self._max_bytes = min(self._max_bytes, quota)
        self._by_id = call.version >= FIRST_WITH_TOPIC_IDS
        self._wait_ms = request.max_wait_ms
        if services.partitions.is_leaving:
            self._wait_ms = min(self._wait_ms, LEAVING_WAIT_MS_MAX)
        self._incremental = request.session_epoch > INITIAL_EPOCH
        replica = request.replica_state
        replica_id = request.replica_id if replica is None else replica.replica_id
        session.set_reader(request.rack_id, replica_id, call)
        session.set_isolation(decided_only=request.isolation_level == READ_COMMITTED)
        # Set from the start of `serve` until `end`.
        self._step: ReadStep | None = None
        # Whether a partition has changed since the last read began.
        self._has_moved = False
        # Measures loads from the bucket for the quota. Created when a read first reaches tiered records.
        self._meter: RequestMeter | None = None
        # `respond` stores its result either as a message or as an encoded frame.
        self._response: FetchResponse | None = None
        self._frame: Encoded | None = None
        # `_slot`, `_waiting` and `_pause` are used only by a request that waits in `begin` and `look`, not in `as_job`.
        self._slot: Slot | None = None
        # The suspended `serve` generator.
        self._waiting: Work[None] | None = None
        # Stops reads from the connection while a request with many partitions waits.
        self._pause: Pause | None = None
        # The event that `as_job` waits on. `look` completes it to resume the request.
        self._woken: Awaited[None] | None = None

    def serve(self, found: ReadResult | None) -> Work[None]:
        """Read and wait until there are enough records, and then respond. `found` is the first read's result, if any."""
        step = self._step = ReadStep(self._services, self, self._wait_ms)
        self._session.set_waiting(self)
        if found is None:
            found = yield from self._read_in_steps(step)
        if found.is_loading and not found.size:
            step.wait_at_least(LOAD_WAIT_MS)
        while not (step.is_over or self.is_enough(found)):
            # Release the result before waiting, because it may contain copies of records.
            found = None
            step.wait_for_records()
            while not step.is_over and (not self._has_moved or self._still_lacks_bytes()):
                yield _FOR_RECORDS
            if step.is_over and not self._incremental:
                self._session.mark_all_ready()
            found = self.read_at_once() or (yield from self._read_in_steps(step))
        # A full (non-incremental) response must list all partitions, including unchanged ones.
        if not self._incremental and len(found.responses) < len(self._session.entries):
            self._session.mark_all_ready()
            found = self.read_at_once() or (yield from self._read_in_steps(step))
        yield from self.respond(found)

    def is_enough(self, found: ReadResult) -> bool:
        """Return whether `found` justifies responding before the wait has expired."""
        if found.is_loading and not found.size:
            return found.failed
        return found.size >= self._min_bytes or found.is_full or found.failed or self._wait_ms <= 0

    # -- updating the session's partitions

    def follow(self, topic: AnyTopic, partitions: Sequence[AnyPartition]) -> None:
        """Add these partitions to the fetch session, or update their fetch offsets."""
        session, key = self._session, topic.topic_id if self._by_id else topic.topic
        for partition in partitions:
            session.follow(key, partition)

    def forget(self, topic: ForgottenTopic, partitions: list[int]) -> None:
        """Remove these partitions from the fetch session."""
        session, key = self._session, topic.topic_id if self._by_id else topic.topic
        for index in partitions:
            session.forget(key, index)

    def admit(self) -> None:
        """Cache the session for later requests if there is room, and disable waiting if it has no partitions."""
        if not self._session.entries:
            self._wait_ms = 0
        sessions = self._services.sessions
        sessions.admit(self._session)
        observer = sessions.observer
        if observer is not None:
            observer(self._call, self._session)

    def _follow_in_steps(self, request: AnyRequest) -> Work[None]:
        for topic in request.topics:
            asked: list[AnyPartition] = list(topic.partitions)
            for partitions in slices(asked):
                self.follow(topic, partitions)
                yield len(partitions)
            yield 1
        for forgotten in request.forgotten_topics_data:
            for indexes in slices(forgotten.partitions):
                self.forget(forgotten, indexes)
                yield len(indexes)
            yield 1
        self.admit()

    # -- reading

    def read_at_once(self) -> ReadResult | None:
        """Read the session's ready partitions. Return None if there are too many, or batch headers must be loaded first."""
        session = self._session
        if len(session.ready) > READ_AT_ONCE:
            return None
        self._has_moved = False
        found, entries = ReadResult(), list(session.ready)
        self._read(entries, found, wait=False)
        if found.not_cached:
            session.undo_read(entries, found, 0)
            return None
        return found

    def _read_in_steps(self, step: ReadStep) -> Work[ReadResult]:
        """Read the session's ready partitions in slices. If a slice's batch headers are not cached, load them and retry."""
        session, found = self._session, ReadResult()
        self._has_moved = False
        for entries in slices(list(session.ready)):
            responses_before = len(found.responses)
            while True:
                count = 1 if step.waits else READ_AT_ONCE
                for at in range(0, len(entries), count):
                    some = entries[at : at + count]
                    self._read(some, found, wait=step.waits)
                    yield len(some)
                if not found.not_cached:
                    break
                step.load(session.undo_read(entries, found, responses_before))
                while step.is_loading:
                    yield _FOR_HEADERS
                entries = [entry for entry in entries if entry in session.ready]  # the session may have ended
            step.read_whole()
        return found

    def _read(self, entries: list[SessionPartition], found: ReadResult, *, wait: bool) -> None:
        """Read the partitions `entries` into `found`. If the request may have to wait, also watch them for changes."""
        partitions, step = self._services.partitions, self._step
        is_last = self._wait_ms <= 0 or (step is not None and step.is_over)
        self._session.read(
            entries,
            found,
            partitions,
            self._max_bytes,
            incremental=self._incremental,
            wait=wait,
            is_last=is_last,
            requester=self,
        )
        if self._session.ready and not self.is_enough(found):
            for entry in entries:
                entry.watch()

    def load_meter(self) -> RequestMeter:
        """Return the meter that charges this request's loads from the bucket to the client's quota."""
        if self._meter is None:
            self._meter = RequestMeter(self._services.quotas, self._call)
        return self._meter

    def _still_lacks_bytes(self) -> bool:
        """Read only the partitions that have changed, and return whether the request certainly has to keep waiting.

        Without this check, each small Produce would cause a read of every partition that has records.
        """
        if self._min_bytes <= 1:
            return False
        found, moved = self._session.split_ready()
        if not found.size or len(moved) > READ_AT_ONCE:
            return False
        self._has_moved = False
        self._read(moved, found, wait=False)
        return not (found.take_not_cached() or self.is_enough(found))

    # -- responding

    def respond(self, found: ReadResult) -> Work[None]:
        """Build the response from a complete read, as an encoded frame if possible, or else as a message."""
        services, session, slot = self._services, self._session, self._slot
        session.note_topics(self._call)
        if services.quotas.active and not (
            services.quotas.fetched(self._call, found.size)
            if self._meter is None
            else self._charge_tiered(found)
        ):
            if (
                not self._incremental
            ):  # A session cannot start with an empty response. The client will open another.
                services.sessions.close(session.id)
                session.detach()
            self._response = _response_of(session.id, [])
            return
        if session.unsent_changes:
            yield from session.add_unsent_changes(found, services.partitions, self)
        if slot is not None and self._by_id and slot.takes_encoded():
            self._frame = plain_frame([data for _, data in found.responses], session.id, slot.correlation_id)
            if self._frame is not None:
                session.mark_sent(found.responses)
                return
        topics: Topics = {}
        for responses in (
            slices(found.responses) if len(found.responses) > READ_AT_ONCE else (found.responses,)
        ):
            self._add(topics, responses)
            yield len(responses)
        response = self._response = _response_of(session.id, list(topics.values()))
        if found.failed:
            LeaderHints(services, self._call.listener).add_to_fetch(response, self._call.version)

    def _charge_tiered(self, found: ReadResult) -> bool:
        """Charge a read of tiered records to the quota, and drop local records if the client is throttled.

        Return False if the response has nothing left to send.
        """
        regions = [data.archived_region() for _, data in found.responses]
        archived = [each for each in regions if each is not None]
        if self.load_meter().fetched(archived, found.size, is_loading=found.is_loading):
            return True
        for _, data in found.responses:
            if data.archived_region() is None:
                data.drop_records()
        return bool(archived) or found.failed

    def _add(self, topics: Topics, responses: list[tuple[SessionPartition, PartitionFetchResponse]]) -> None:
        """Add `responses` to the response's `topics`, and record in the session that they were sent."""
        for entry, data in responses:
            key = entry.topic
            topic = topics.get(key)
            if topic is None:
                topic = topics[key] = (_topic_by_id if self._by_id else _topic_by_name)(key, [])
            topic.partitions.append(data.message())
        self._session.mark_sent(responses)

    def take_response(self) -> FetchResponse:
        """Return the message that `respond` built, and drop the reference to it."""
        response, self._response = self._response, None
        assert response is not None
        return response

    # -- running `serve`

    def begin(self, serving: Work[None]) -> FetchResponse | Slot | Steps[FetchResponse]:
        """Run `serve` until it finishes or has to wait.

        Continue in `as_job` if that takes longer than `STEP_SECONDS`, or if batch headers must be loaded while more than
        `READ_AT_ONCE` partitions are ready.
        """
        session, clock = self._session, self._services.clock
        until = clock.monotonic() + STEP_SECONDS
        for items in serving:
            if items == _FOR_RECORDS or (items == _FOR_HEADERS and len(session.ready) <= READ_AT_ONCE):
                self._waiting = serving
                if len(session.entries) > WAITING_PARTITIONS_MAX:
                    self._pause = Pause(self._call.connection, times=0)
                slot = self._slot = Slot(self.end)
                return slot
            if items == _FOR_HEADERS or clock.monotonic() > until:
                return self.as_job(serving, None)
        self.end()
        return self.take_response()

    def look(self) -> None:
        """Resume `serve` after a partition has changed, batch headers were loaded, or the wait has expired."""
        serving, slot = self._waiting, self._slot
        if serving is None or slot is None:
            return None if self._woken is None else self._woken(None)
        self._waiting = None
        if len(self._session.ready) > READ_AT_ONCE and is_large(len(self._session.ready)):
            serving = self.respond(ReadResult())
        for items in serving:
            if items < 0:
                self._waiting = serving
                return None
        frame, self._frame = self._frame, None
        self.end()
        return slot.fill(self.take_response()) if frame is None else slot.fill_encoded(frame)

    def as_job(self, serving: Work[None], request: AnyRequest | None) -> Steps[FetchResponse]:
        """Run `serve` in steps, so that the event loop can serve other requests in between.

        If `request` is not None, first apply its partitions to the session.
        """
        sessions, session = self._services.sessions, self._session
        session_id = session.id
        sessions.reserve(session)
        try:
            if request is not None:
                yield from self._follow_in_steps(request)
                # Release the large request before waiting.
                request = None
            for items in serving:
                if items >= 0:
                    yield items
                    continue
                if items == _FOR_RECORDS:
                    self._call.pause().drop_frame()
                self._woken = Awaited()
                yield from self._woken
            # The session ends with this request. Stop watching its partitions in slices here, because `end` would do that
            # without yielding.
            if session.id == NO_SESSION:
                for entries in slices(list(session.entries.values())):
                    for entry in entries:
                        entry.unwatch()
                    yield len(entries)
            return self.take_response()
        except BaseException:
            session.detach()
            raise
        finally:
            self.end()
            sessions.release(session_id, session)

    def ready(self) -> None:
        """Schedule another read at the end of this event loop turn, because a partition has changed."""
        self._has_moved = True
        if self._step is not None:
            self._step.ready()

    def respond_now(self) -> None:
        """Respond now with the available records, even if that blocks on the disk. The next request needs the session."""
        if self._step is not None:
            self._step.hurry()

    def failed(self, error: BaseException) -> None:
        """Close the connection after `look` has raised an exception, so that the client does not wait forever."""
        logger.exception("fetch failed", error)
        slot = self._slot
        if slot is not None:
            self.end()
            slot.fail(error)

    def end(self) -> None:
        """Release the session and the connection, whether or not a response was built."""
        session, step = self._session, self._step
        if step is not None:
            step.end()
            session.set_waiting(None)
            self._step = self._slot = self._waiting = self._woken = None
        if session.id == NO_SESSION:
            session.end()
        if self._pause is not None:
            self._pause.end()

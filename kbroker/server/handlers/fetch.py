"""Fetch: records out, as regions of files, at once or when something arrives."""

from __future__ import annotations

from typing import Final

from kbroker.cooperative import STEP_SECONDS, Awaited, Steps, Work, is_large, slices
from kbroker.errors import KafkaError
from kbroker.net.responses import Encoded, Slot
from kbroker.observe import logs
from kbroker.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
)
from kbroker.server.call import Call, Pause
from kbroker.server.fetch_answers import FIRST_WITH_TOPIC_IDS, PartitionAnswer, TopicKey, plain_frame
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
from kbroker.server.read_step import Reader, ReadStep
from kbroker.server.services import Services

logger = logs.get_logger("server")

# While a request waits for more partitions than these, its connection is not read from, as in Kafka: of smaller ones a
# connection may have net.responses.UNANSWERED_MAX, some 10 MB of what they follow.
WAITING_PARTITIONS_MAX: Final = 100
# Partitions that are read between two looks at the clock: each may have to be opened first.
READ_AT_ONCE: Final = 50
READ_COMMITTED: Final = 1


Topics = dict[TopicKey, FetchableTopicResponse]
Begun = tuple[ReadResult, list[SessionPartition]]  # what is found, and the partitions that are not read yet


def handle_fetch(
    services: Services, call: Call, request: FetchRequest
) -> FetchResponse | Slot | Steps[FetchResponse]:
    """Fetch: v4-18.

    Whole batches below the high watermark, at once if there are `min_bytes` or an error, else when they arrive or
    after `max_wait_ms`, a minute at most. The first batch goes out even if it is larger than the limits (KIP-74).
    A request does not wait for `min_bytes` once a partition's records end at a size limit or with a closed segment.
    A client beyond its quota gets an empty answer with the time to wait, and the same records afterwards (KIP-219).
    read_committed: up to the last stable offset, with the aborted transactions in what is sent.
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
        return fetch.in_slices(request)
    try:
        for topic in request.topics:
            fetch.follow(topic, topic.partitions)
        for forgotten in request.forgotten_topics_data:
            fetch.forget(forgotten, forgotten.partitions)
        fetch.admit()
        if len(session.ready) <= READ_AT_ONCE:
            found = fetch.read_ready(wait=False)
        else:
            found, unread = fetch.read_for_a_step()
            if unread or found.not_cached:
                return fetch.in_slices(None, (found, unread))
        if found.not_cached or not fetch.is_enough(found):
            return fetch.wait(found)
        return fetch.answer(found)
    except BaseException:
        fetch.abandon()
        raise


def _session_of(services: Services, call: Call, request: FetchRequest) -> FetchSession:
    """Return the session that this request goes on in, opens, or is; it does not follow yet what the request says."""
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
        # the request before still waits, on another connection: it answers now
        if session.on_ready is not None:
            session.on_ready.answer_now()
    return session


class _Fetch(WaitingRequest, Reader):
    """One request while it is looked at and, perhaps, waits. Keeps nothing of the request but a few numbers: it may be
    large, and name a partition many times.

    Each decision is one method. A small request takes the short way through them, `in_slices` the one with pauses.
    """

    __slots__ = (
        "_by_id",
        "_call",
        "_incremental",
        "_max_bytes",
        "_min_bytes",
        "_pause",
        "_services",
        "_session",
        "_slot",
        "_step",
        "_wait_ms",
    )

    def __init__(self, services: Services, call: Call, request: FetchRequest, session: FetchSession) -> None:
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
        self._incremental = request.session_epoch > INITIAL_EPOCH
        replica = request.replica_state
        session.set_reader(request.rack_id, request.replica_id if replica is None else replica.replica_id)
        session.set_isolation(decided_only=request.isolation_level == READ_COMMITTED)
        self._slot: Slot | None = None
        self._step: ReadStep | None = None  # while a small request waits
        self._pause: Pause | None = None  # its connection is not read from meanwhile

    # -- what is followed

    def follow(self, topic: FetchTopic, partitions: list[FetchPartition]) -> None:
        """Follow these partitions of a topic, or go on in them."""
        session, key = self._session, topic.topic_id if self._by_id else topic.topic
        for partition in partitions:
            session.follow(key, partition)

    def forget(self, topic: ForgottenTopic, partitions: list[int]) -> None:
        """Follow these partitions of a topic no more."""
        session, key = self._session, topic.topic_id if self._by_id else topic.topic
        for index in partitions:
            session.forget(key, index)

    def admit(self) -> None:
        """Keep the session for later requests, if there is room. Without partitions there is nothing to wait for."""
        if not self._session.entries:
            self._wait_ms = 0
        self._services.sessions.admit(self._session)

    # -- what is found, and whether it is an answer

    def read_ready(self, *, wait: bool) -> ReadResult:
        """Look at what the ready partitions have now."""
        return self._session.read_ready(
            self._services.partitions, self._max_bytes, incremental=self._incremental, wait=wait
        )

    def read_for_a_step(self) -> Begun:
        """Read ready partitions until a step's time is over. Return what they have, and those that are left."""
        found, ready, clock = ReadResult(), list(self._session.ready), self._services.clock
        until = clock.monotonic() + STEP_SECONDS
        for at in range(0, len(ready), READ_AT_ONCE):
            if clock.monotonic() > until:
                return found, ready[at:]
            self._read_some(ready[at : at + READ_AT_ONCE], found, wait=False)
        return found, []

    def is_enough(self, found: ReadResult) -> bool:
        """Tell whether the request is answered with this, and does not wait, or no longer."""
        return found.size >= self._min_bytes or found.failed or found.is_full or self._wait_ms <= 0

    def _still_lacks_bytes(self) -> bool:
        """Read only the partitions that have moved, and watch them again if the request surely has to wait on.

        Else each small Produce would cost a read of every partition that has records below `min_bytes`.
        """
        if self._min_bytes <= 1:
            return False
        found, moved = self._session.split_ready()
        if not found.size or len(moved) > READ_AT_ONCE:
            return False
        self._read_some(moved, found, wait=False)
        if found.not_cached or self.is_enough(found):
            return False
        for entry in moved:
            entry.watch()
        return True

    def _is_partial(self, found: ReadResult) -> bool:
        """Tell whether partitions are missing: a full answer names all of them, not only the ready ones."""
        return not self._incremental and len(found.answers) < len(self._session.entries)

    def _mark_all_ready(self) -> None:
        """Look next at whatever goes into the answer."""
        if not self._incremental:
            self._session.mark_all_ready()

    # -- the answer

    def answer(self, found: ReadResult) -> FetchResponse:
        """Return the response with what was found."""
        return self._message(found) if self._complete(found) else self._throttled_response()

    def _complete(self, found: ReadResult) -> bool:
        """Charge the quota, and add the partitions that have only new offsets. False: the client is beyond its quota."""
        quotas = self._services.quotas
        if quotas.active and not quotas.fetched(self._call, found.size):
            return False
        self._session.add_unsent_changes(found, self._services.partitions)
        return True

    def _message(self, found: ReadResult) -> FetchResponse:
        topics: Topics = {}
        self._add(topics, found.answers)
        return self._response(topics, found)

    def _plain_frame(self, found: ReadResult) -> Encoded | None:
        """Return the encoded response to a request that has waited. None: that takes a message."""
        slot, session = self._slot, self._session
        if slot is None or not self._by_id or not slot.takes_encoded():
            return None
        frame = plain_frame([data for _, data in found.answers], session.id, slot.correlation_id)
        if frame is not None:
            session.mark_sent(found.answers)
            if session.id == NO_SESSION:
                session.end()
        return frame

    def _add(self, topics: Topics, answers: list[tuple[SessionPartition, PartitionAnswer]]) -> None:
        """Put these answers into the response, and remember what the reader knows then."""
        for entry, data in answers:
            key = entry.topic
            topic = topics.get(key)
            if topic is None:
                topic = topics[key] = (
                    FetchableTopicResponse(topic=key, partitions=[])
                    if isinstance(key, str)
                    else FetchableTopicResponse(topic_id=key, partitions=[])
                )
            topic.partitions.append(data.message())
        self._session.mark_sent(answers)

    def _response(self, topics: Topics, found: ReadResult) -> FetchResponse:
        session = self._session
        if session.id == NO_SESSION:
            session.end()
        response = FetchResponse(session_id=session.id, responses=list(topics.values()))
        if found.failed:
            LeaderHints(self._services, self._call.listener).add_to_fetch(response, self._call.version)
        return response

    def _throttled_response(self) -> FetchResponse:
        """Return an empty response: the client has to wait, and everything stays to be found.

        A session goes on, but one that would have begun with this answer; the client asks for it again.
        """
        session = self._session
        if not self._incremental or session.id == NO_SESSION:
            self._services.sessions.close(session.id)
            session.end()
            session.detach()
        return FetchResponse(session_id=session.id, responses=[])

    # -- waiting

    def wait(self, found: ReadResult) -> Slot:
        """Answer when the partitions have enough, one of them fails, or the time is over."""
        slot = self._slot = Slot(self.abandon)
        step = self._step = ReadStep(self._services, self, self._wait_ms)
        self._session.set_waiting(self)
        if len(self._session.entries) > WAITING_PARTITIONS_MAX:
            self._pause = Pause(self._call.connection, times=0)
        self._go_on_waiting(step, found)
        return slot

    def _go_on_waiting(self, step: ReadStep, found: ReadResult) -> None:
        if found.not_cached:
            step.load(found.not_cached.values())
        else:
            self._session.watch_ready()
            step.wait_for_records()

    def ready(self) -> None:
        """Look again: a partition moved."""
        if self._step is not None:
            self._step.ready()

    def look(self) -> None:
        """Read again, and answer if that is enough."""
        step = self._step
        assert step is not None
        if is_large(len(self._session.ready)):  # they stay ready, and the next request reads them with pauses
            return self._finish(ReadResult())
        if step.is_over:
            self._mark_all_ready()
        elif self._still_lacks_bytes():
            return step.wait_for_records()
        found = self.read_ready(wait=step.waits)
        is_enough = step.is_over or self.is_enough(found)
        if is_enough and not found.not_cached and self._is_partial(found):
            self._mark_all_ready()
            found = self.read_ready(wait=step.waits)
        if is_enough and not found.not_cached:
            self._finish(found)
        else:
            self._go_on_waiting(step, found)

    def answer_now(self) -> None:
        """Answer with what is there, even from the disk: the next request needs the session."""
        if self._slot is None:
            return
        try:
            self._mark_all_ready()
            self._finish(ReadResult() if is_large(len(self._session.ready)) else self.read_ready(wait=True))
        except Exception as error:  # noqa: BLE001 - a door: another connection's request calls this
            self.failed(error)

    def _finish(self, found: ReadResult) -> None:
        response: FetchResponse | Encoded
        if self._complete(found):
            response = self._plain_frame(found) or self._message(found)
        else:
            response = self._throttled_response()
        later = self._stop_waiting()
        if later is not None:
            if isinstance(response, FetchResponse):
                later.fill(response)
            else:
                later.fill_encoded(response)
        self._resume_connection()

    def _stop_waiting(self) -> Slot | None:
        later, self._slot = self._slot, None
        self._session.set_waiting(None)
        if self._step is not None:
            self._step.end()
            self._step = None
        return later

    def abandon(self) -> None:
        """Let go of the session: the connection ended, or looking broke, and nobody gets an answer."""
        self._stop_waiting()
        if self._session.id == NO_SESSION:
            self._session.end()
        self._resume_connection()

    def _resume_connection(self) -> None:
        if self._pause is not None:
            self._pause.end()

    def failed(self, error: BaseException) -> None:
        """End the connection, which would wait for ever: looking broke. The turn goes on."""
        later = self._slot
        self.abandon()
        if later is not None:
            logger.exception("fetch failed", error)
            later.fail(error)

    # -- of very many partitions: with pauses, between which nobody else has the session

    def in_slices(self, request: FetchRequest | None, begun: Begun | None = None) -> Steps[FetchResponse]:
        """Do all of a request, or the rest of one that has begun to read.

        A request that comes with the same session meanwhile finds none, and begins anew.
        """
        services, session = self._services, self._session
        session_id = session.id
        services.sessions.reserve(session)
        waiter = _SessionWaiter(services, self._wait_ms)
        try:
            if request is not None:
                yield from self._follow_many(request)
            found = yield from self._read_many(waiter, begun)
            request = None  # it is large, and this may wait
            if not self.is_enough(found):
                self._call.pause().drop_frame()
                found = yield from self._wait_for_many(waiter)
            return (yield from self._answer_many(found))
        except BaseException:
            session.end()
            session.detach()
            raise
        finally:
            waiter.step.end()
            services.sessions.release(session_id, session)

    def _follow_many(self, request: FetchRequest) -> Work[None]:
        for topic in request.topics:
            for partitions in slices(topic.partitions):
                self.follow(topic, partitions)
                yield len(partitions)
            yield 1
        for forgotten in request.forgotten_topics_data:
            for indexes in slices(forgotten.partitions):
                self.forget(forgotten, indexes)
                yield len(indexes)
            yield 1
        self.admit()

    def _read_many(self, waiter: _SessionWaiter, begun: Begun | None = None) -> Steps[ReadResult]:
        found, unread = begun or (ReadResult(), list(self._session.ready))
        step = waiter.step
        for ready in list(slices(unread)) or [unread]:
            for at in range(0, len(ready), READ_AT_ONCE):
                some = ready[at : at + READ_AT_ONCE]
                self._read_some(some, found, wait=False)
                yield len(some)
            while found.not_cached:
                cold = found.take_not_cached()
                waiter.looked = Awaited()
                step.load(cold.values())
                yield from waiter.looked
                for entry in cold:
                    self._read_some([entry], found, wait=step.waits)
                    yield 0
            step.read_whole()
        return found

    def _read_some(self, entries: list[SessionPartition], found: ReadResult, *, wait: bool) -> None:
        partitions = self._services.partitions
        self._session.read_some(
            entries, found, partitions, self._max_bytes, incremental=self._incremental, wait=wait
        )

    def _wait_for_many(self, waiter: _SessionWaiter) -> Steps[ReadResult]:
        session, step = self._session, waiter.step
        step.wait_for_records()
        session.set_waiting(waiter)
        try:
            while True:
                waiter.moved = Awaited()
                for ready in slices(list(session.ready)):
                    for entry in ready:
                        entry.watch()
                    yield len(ready)
                # behind that: what moved in between was not watched
                found = yield from self._read_many(waiter)
                if self.is_enough(found):
                    break
                if not step.is_over:
                    yield from waiter.moved
                while not step.is_over and self._still_lacks_bytes():
                    waiter.moved = Awaited()
                    yield from waiter.moved
                if step.is_over:
                    break
        finally:
            session.set_waiting(None)
        if step.is_over or self._is_partial(found):
            self._mark_all_ready()
            found = yield from self._read_many(waiter)
        return found

    def _answer_many(self, found: ReadResult) -> Work[FetchResponse]:
        session, services = self._session, self._services
        if services.quotas.active and not services.quotas.fetched(self._call, found.size):
            return self._throttled_response()
        if session.unsent_changes:  # as `add_unsent_changes`
            for answers in slices(found.answers):
                for entry, _ in answers:
                    session.unsent_changes.pop(entry, None)
                yield len(answers)
            for unsent in slices(list(session.unsent_changes)):
                session.add_changed(unsent, found, services.partitions)
                yield len(unsent)
            session.unsent_changes.clear()
        topics: Topics = {}
        for answers in slices(found.answers):
            self._add(topics, answers)
            yield len(answers)
        if session.id == NO_SESSION:
            for entries in slices(list(session.entries.values())):
                for entry in entries:
                    entry.unwatch()
                yield len(entries)
        return self._response(topics, found)


class _SessionWaiter:
    """A large request that waits. It awaits `moved` for records, and `looked` for a load of batch headers."""

    __slots__ = ("looked", "moved", "step")

    def __init__(self, services: Services, wait_ms: int) -> None:
        self.moved: Awaited[None] = Awaited()
        self.looked: Awaited[None] = Awaited()
        self.step = ReadStep(services, self, wait_ms)

    def ready(self) -> None:
        """Look again: a partition moved."""
        self.moved(None)

    def answer_now(self) -> None:
        """Look for the last time."""
        self.step.time_over()

    def look(self) -> None:
        """Let the request's work go on."""
        self.looked(None)
        if self.step.is_over:
            self.moved(None)

    def failed(self, error: BaseException) -> None:
        """Log an error of `look`."""
        logger.exception("fetch failed", error)

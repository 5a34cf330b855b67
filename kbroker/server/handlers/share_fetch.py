"""ShareFetch: acquires records for a member of a share group, at once or when some become available."""

from __future__ import annotations

from functools import partial
from itertools import islice

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError, LogDamaged, NotLoaded
from kbroker.net.responses import Slot
from kbroker.observe import logs
from kbroker.protocol.messages.share_fetch import (
    AcquiredRecords,
    ShareFetchableTopicResponse,
    ShareFetchRequest,
    ShareFetchResponse,
    SharePartitionData,
)
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.fetch_sessions import INITIAL_EPOCH
from kbroker.server.handlers.leader_hints import LeaderHints
from kbroker.server.handlers.share_acknowledge import NO_LEADER, Acknowledging, Outcomes, member_of
from kbroker.server.quotas.loads import RequestMeter
from kbroker.server.read_step import WAIT_MS_MAX, ReadStep
from kbroker.server.recent_uses import READ_TOPIC
from kbroker.server.services import Services
from kbroker.server.share_sessions import PARTITIONS_MAX, FollowedPartition, ShareSession, too_many_partitions
from kbroker.share.partition import Delivery, SharePartition
from kbroker.share.stored import ShareKey
from kbroker.storage.segments.scan import NotCached

logger = logs.get_logger("server")

# Values of `share_acquire_mode`.
BATCH_OPTIMIZED, RECORD_LIMIT = range(2)
# The most partitions that one call of `_ShareFetch.look` reads. The call takes a few milliseconds if all their logs have to
# be opened. The next call reads the remaining partitions.
PARTITIONS_PER_LOOK = 200
DAMAGE_MESSAGE = (
    "The partition's next batch is damaged. If no replica is intact, `kbroker consume` prints the command that moves the "
    "group past the damage. See docs/bad-disk.md#if-the-partition-has-one-replica"
)


def handle_share_fetch(
    services: Services, call: Call, request: ShareFetchRequest
) -> Work[ShareFetchResponse | Slot]:
    """ShareFetch: v1-2.

    Applies the acknowledgements, and then acquires about `max_records` from the session's partitions. The response waits
    for both steps. Only a partition's leader serves it. The `batch_size` hint is ignored, and adjacent records with the
    same delivery count form one range. A record's last delivery attempt gets a response of its own, so that a consumer
    crash archives no other record.
    v2 a strict limit of records (KIP-1206), renewing locks (KIP-1222)
    """
    try:
        session = _session_of(services, call, request)
    except KafkaError as error:
        return _refusal(services, request, error)
    fetch = _ShareFetch(services, call, request, session)
    if request.share_session_epoch == INITIAL_EPOCH:
        yield len(session.entries)
    yield from Acknowledging(services, call, session, fetch.acknowledged).apply(request)
    # Another request of this session may have started to wait while this handler yielded.
    session.end_wait()
    fetch.begin()
    return fetch.slot


def _session_of(services: Services, call: Call, request: ShareFetchRequest) -> ShareSession:
    """Return the request's share session, after adding and removing the partitions that the request lists."""
    member, epoch = member_of(services, call, request), request.share_session_epoch
    _check(request)
    sessions = services.share_sessions
    if epoch == INITIAL_EPOCH:
        session = sessions.open(member, call.connection)
    else:
        session = sessions.use(member, epoch, call.connection)
    before = len(session.entries)
    try:
        for topic in request.topics:
            for each in topic.partitions:
                session.follow(ShareKey(member.group_id, topic.topic_id, each.partition_index))
        if len(session.entries) > before:
            sessions.check_partitions()
    except KafkaError:
        sessions.close(session)
        raise
    for forgotten in request.forgotten_topics_data:
        for index in forgotten.partitions:
            session.forget(ShareKey(member.group_id, forgotten.topic_id, index))
    _note_topics(services, call, session)
    return session


def _note_topics(services: Services, call: Call, session: ShareSession) -> None:
    for topic_id in session.topics_to_note(services.clock.monotonic()):
        topic = services.cluster.state.topics_by_wire_id.get(topic_id)
        if topic is not None and call.shows(Resource.TOPIC, topic.name):
            call.note_use(READ_TOPIC, topic.name)


def _check(request: ShareFetchRequest) -> None:
    why = None
    if request.share_acquire_mode not in (BATCH_OPTIMIZED, RECORD_LIMIT):
        why = "The acquire mode must be 0 or 1."
    elif request.is_renew_ack and (
        request.max_wait_ms or request.min_bytes or request.max_bytes or request.max_records
    ):
        why = (
            "A request that renews locks cannot fetch records. Its wait time, byte limits and record "
            "limits must be 0."
        )
    elif request.share_session_epoch == INITIAL_EPOCH and any(
        each.acknowledgement_batches for topic in request.topics for each in topic.partitions
    ):
        why = "The first request of a session cannot acknowledge records."
    if why is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, why)
    if sum([len(topic.partitions) or 1 for topic in request.forgotten_topics_data]) > PARTITIONS_MAX:
        raise too_many_partitions()


def _refusal(services: Services, request: ShareFetchRequest, error: KafkaError) -> ShareFetchResponse | Slot:
    response = ShareFetchResponse(error_code=error.code, error_message=error.message)
    if error.code is not ErrorCode.SHARE_SESSION_LIMIT_REACHED:
        return response
    # Delay the error by the request's wait time, because clients retry at once.
    clock, slot = services.clock, Slot()
    when = clock.monotonic() + min(request.max_wait_ms, WAIT_MS_MAX) * 0.001
    clock.call_at(when, partial(slot.fill, response))
    return slot


def _count(delivery: Delivery) -> int:
    return sum([each.last - each.first + 1 for each in delivery.acquired])


class _ShareFetch:
    """The state of one ShareFetch until its response.

    The request waits for its acknowledgements to be stored, and for records. For a replicated partition, it also waits for
    a write of the share state, which proves that this broker is still the leader.
    """

    __slots__ = (
        "_call",
        "_deliveries",
        "_exact",
        "_failed",
        "_is_loading",
        "_is_throttled",
        "_left",
        "_max_bytes",
        "_max_records",
        "_meter",
        "_min_bytes",
        "_partition_responses",
        "_services",
        "_session",
        "_step",
        "_unavailable",
        "slot",
    )

    def __init__(
        self, services: Services, call: Call, request: ShareFetchRequest, session: ShareSession
    ) -> None:
        self._services = services
        self._call = call
        self._session = session
        self._max_bytes = min(request.max_bytes, services.settings.fetch_max_bytes)
        if services.quotas.active and (quota := services.quotas.fetch_bytes_max(call)) is not None:
            self._max_bytes = min(self._max_bytes, quota)
        self._min_bytes = min(request.min_bytes, self._max_bytes)
        self._max_records = request.max_records
        self._exact = request.share_acquire_mode == RECORD_LIMIT
        self._partition_responses: dict[ShareKey, SharePartitionData] = {}
        self._deliveries: list[tuple[SharePartition, Delivery]] = []
        # Whether any partition has an error.
        self._failed = False
        # Whether this read is waiting for tiered records. If so, loads for further partitions begin only if there is spare
        # capacity.
        self._is_loading = False
        # Whether the client's quota has denied a load from the bucket. If so, the request waits only for loads that are in
        # progress.
        self._is_throttled = False
        # Measures loads from the bucket for the quota. Created when a read first reaches tiered records.
        self._meter: RequestMeter | None = None
        # The ready partitions whose records were found to be damaged or not loaded since the last call of `ready`.
        self._unavailable: set[FollowedPartition] | None = None
        # The number of unfinished parts of the response. The first two are the acknowledgements and the read. `_end_read`
        # adds one for each share state write that it waits for.
        self._left = 2
        self._step = ReadStep(services, self, request.max_wait_ms)
        self.slot = Slot()
        if request.share_session_epoch == INITIAL_EPOCH:
            for key in session.entries:
                self._response_for(key)

    def acknowledged(self, outcomes: Outcomes) -> None:
        """Put the outcomes of the acknowledgements into the response."""
        for key, error in outcomes.items():
            partition_response = self._response_for(key)
            if error is not None:
                self._failed = True
                partition_response.acknowledge_error_code, partition_response.acknowledge_error_message = (
                    error.code,
                    error.message,
                )
        self._one_less()

    # -- reading

    def begin(self) -> None:
        """Register as the session's waiting request, and try to acquire records."""
        self._session.set_waiting(self)
        if self._max_records <= 0 or not self._session.entries:
            return self.respond_now()
        try:
            self.look()
        except BaseException:
            self._abandon()
            raise

    def ready(self) -> None:
        """Schedule another read, because a partition may have records."""
        self._unavailable = None
        self._step.ready()

    def look(self) -> None:
        """Acquire records from the ready partitions. End the read on any records, an error or a timeout, or else wait."""
        step, session = self._step, self._session
        entries = list(islice(session.ready, PARTITIONS_PER_LOOK))
        has_more = len(session.ready) > len(entries)
        not_cached: list[NotCached] = []
        self._is_loading = False
        if step.is_over or self._min_bytes <= 1 or has_more or self._has_enough(entries, not_cached):
            self._acquire(entries, not_cached)
        if self._deliveries or self._failed or (self._is_throttled and not self._is_loading):
            session.read_ended(owes=False)
            return self._end_read()
        if not_cached:
            return step.load(not_cached)
        owes = self._owes_acknowledgements(entries)
        if step.is_over or (owes and not session.owing_wait_ms):
            session.read_ended(owes=owes)
            return self._end_read()
        if owes:
            step.wait_at_most(session.owing_wait_ms)
        else:
            step.wait_for_records()
        if has_more and (self._unavailable is None or len(self._unavailable) < len(session.ready)):
            self._services.clock.call_at(self._services.clock.monotonic(), step.ready)

    def _owes_acknowledgements(self, entries: list[FollowedPartition]) -> bool:
        """Return whether a partition is at its limit of in-flight records and needs this member's acknowledgements.

        Such a partition stays ready, so that the next read finds it again. franz-go sends the next fetch before it has
        processed its records, and acknowledges them only after the response. The first such fetch is therefore answered
        at once, and the wait doubles for each further one.
        """
        session = self._session
        for entry in entries:
            if entry.share is not None and entry.share.waits_for(session.member):
                session.ready[entry] = None
                return True
        return False

    def _has_enough(self, entries: list[FollowedPartition], not_cached: list[NotCached]) -> bool:
        """Return whether the partitions have `min_bytes` available, or a size or record limit makes waiting pointless."""
        size = records = 0
        for entry in entries:
            try:
                share = self._serving(entry)
                if share is not None:
                    found = share.available(
                        self._max_records - records,
                        self._max_bytes - size,
                        wait=self._step.waits,
                        optional=self._is_loading,
                        requester=self,
                    )
                    size, records = size + found.size, records + found.records
                    if found.is_full or size >= self._min_bytes or records >= self._max_records:
                        return True
                    share.watch(entry)
            except NotLoaded as missing:
                self._wait_for_load(entry, missing)
            except NotCached as headers:
                not_cached.append(headers.with_traceback(None))
            except LogDamaged:
                self._wait_at_damage(entry)
            except KafkaError as error:
                self._refuse(entry.key, error.code)
        return False

    def _acquire(self, entries: list[FollowedPartition], not_cached: list[NotCached]) -> None:
        ready, member = self._session.ready, self._session.member
        records, room = self._max_records, self._max_bytes
        for entry in entries:
            is_first = not self._deliveries
            if records <= 0 or (room <= 0 and not is_first):
                break
            if not is_first and entry.share is not None and entry.share.offers_last_attempt:
                # A record's last delivery attempt needs a response of its own. The partition keeps its position in `ready`,
                # so that the next read begins with it.
                continue
            # If the partition stays ready, it is reinserted at the end, so that the next read begins with the others.
            del ready[entry]
            try:
                share = self._serving(entry)
                if share is None:
                    continue
                delivery = share.acquire(
                    member,
                    records,
                    room,
                    at_least_one=is_first,
                    exact=self._exact,
                    wait=self._step.waits,
                    optional=self._is_loading,
                    requester=self,
                )
            except NotLoaded as missing:
                self._wait_for_load(entry, missing)
            except NotCached as headers:
                not_cached.append(headers.with_traceback(None))
            except LogDamaged:
                self._wait_at_damage(entry)
            except KafkaError as error:
                self._refuse(entry.key, error.code)
            else:
                if delivery is not None:
                    self._deliveries.append((share, delivery))
                    records -= records if delivery.is_last_attempt else _count(delivery)
                    room -= delivery.region.size
                # An empty result proves that the partition has nothing to deliver only if the response is still empty.
                # Otherwise the remaining space may have been too small, so the partition stays ready.
                elif is_first:
                    share.watch(entry)
                    continue
            ready[entry] = None

    def _wait_for_load(self, entry: FollowedPartition, missing: NotLoaded) -> None:
        """Wait for a partition's records to be loaded from the bucket.

        If the bucket has lost the records, report KAFKA_STORAGE_ERROR, but only once the request's wait has expired.
        """
        self._note_unavailable(entry)
        if missing.is_throttled:
            self._is_throttled = True
        elif not missing.failure:
            self._is_loading = True
        if missing.is_lost and self._step.is_over:
            self._refuse(entry.key, ErrorCode.KAFKA_STORAGE_ERROR)
        elif entry.share is not None:
            entry.share.watch(entry)

    def _wait_at_damage(self, entry: FollowedPartition) -> None:
        """Report a damaged batch, but only once the request's wait has expired, because clients retry at once."""
        self._note_unavailable(entry)
        if self._step.is_over:
            self._refuse(entry.key, ErrorCode.KAFKA_STORAGE_ERROR)
            self._response_for(entry.key).error_message = DAMAGE_MESSAGE
        elif entry.share is not None:
            entry.share.watch(entry)

    def _note_unavailable(self, entry: FollowedPartition) -> None:
        if self._unavailable is None:
            self._unavailable = set()
        self._unavailable.add(entry)

    def load_meter(self) -> RequestMeter:
        """Return the meter that charges this request's loads from the bucket to the client's quota."""
        if self._meter is None:
            self._meter = RequestMeter(self._services.quotas, self._call)
        return self._meter

    def _serving(self, entry: FollowedPartition) -> SharePartition | None:
        if not self._call.allows(Resource.TOPIC, entry.key.topic_id):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        return entry.serving(self._services.shares)

    def respond_now(self) -> None:
        """End the read without records, because the session has ended or the next request needs it."""
        self._end_read()

    def _end_read(self) -> None:
        self._step.end()
        self._session.set_waiting(None)
        quotas = self._services.quotas
        if quotas.active:
            size = sum([each.region.size for _, each in self._deliveries])
            if self._meter is not None:
                self._charge_tiered(size)
            elif not quotas.fetched(self._call, size):
                self._take_back()
        deliveries, self._deliveries = self._deliveries, []
        for share, delivery in deliveries:
            if share.partition.is_replicated:
                # If a new leader has been elected, this broker does not know which records were acknowledged there. So
                # deliver only after a successful share state write has proved that this broker is still the leader.
                self._left += 1
                share.when_written(partial(self._proved, share, delivery))
            else:
                self._deliver(share, delivery)
        self._one_less()

    def _charge_tiered(self, size: int) -> None:
        """Charge a read of tiered records to the quota. If the client is throttled, release the non-tiered records."""
        archived = [each for each in self._deliveries if each[1].region.archived is not None]
        regions = [delivery.region for _, delivery in archived]
        if not self.load_meter().fetched(regions, size, is_loading=self._is_loading):
            self._deliveries = [each for each in self._deliveries if each[1].region.archived is None]
            self._take_back()
            self._deliveries = archived

    def _take_back(self) -> None:
        deliveries, self._deliveries = self._deliveries, []
        for share, delivery in deliveries:
            share.take_back(self._session.member, delivery.acquired)

    def failed(self, error: BaseException) -> None:
        """Close the connection after `look` has raised an exception, so that the client does not wait forever."""
        self._abandon()
        logger.exception("share fetch failed", error)
        self.slot.fail(error)

    def _abandon(self) -> None:
        self._step.end()
        self._session.set_waiting(None)
        self._take_back()

    # -- the response

    def _proved(self, share: SharePartition, delivery: Delivery, error: ErrorCode) -> None:
        if error:
            share.take_back(self._session.member, delivery.acquired)
        else:
            self._deliver(share, delivery)
        self._one_less()

    def _deliver(self, share: SharePartition, delivery: Delivery) -> None:
        partition_response = self._response_for(share.key)
        partition_response.records = delivery.region
        partition_response.acquired_records = [
            AcquiredRecords(first_offset=first, last_offset=last, delivery_count=deliveries)
            for first, last, deliveries in delivery.acquired
        ]
        share.partition.traffic.fetched(delivery.region.size)

    def _refuse(self, key: ShareKey, error: ErrorCode) -> None:
        self._failed = True
        self._response_for(key).error_code = error

    def _response_for(self, key: ShareKey) -> SharePartitionData:
        partition_response = self._partition_responses.get(key)
        if partition_response is None:
            partition_response = self._partition_responses[key] = SharePartitionData(
                partition_index=key.partition, current_leader=NO_LEADER, records=b""
            )
        return partition_response

    def _one_less(self) -> None:
        self._left -= 1
        if self._left:
            return
        topics: dict[bytes, list[SharePartitionData]] = {}
        for key, partition_response in self._partition_responses.items():
            topics.setdefault(key.topic_id, []).append(partition_response)
        config = self._services.groups.config_of(self._session.member.group_id)
        response = ShareFetchResponse(
            acquisition_lock_timeout_ms=config.share_record_lock_duration_ms,
            responses=[ShareFetchableTopicResponse(topic_id=id, partitions=of) for id, of in topics.items()],
        )
        if self._failed:
            LeaderHints(self._services, self._call.listener).add_to_share(response)
        self.slot.fill(response)

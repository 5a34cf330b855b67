"""The pass over a usual Produce: from the bytes of the request to those of the response, without message objects.

`ProducePass.read` finds the batches, and has no effect. `PassedProduce.serve` appends them. At the first batch that needs
more than an append to an open log, or is refused, the handler takes over the rest of the request. So the handler alone
words refusals, audits denials, opens logs and waits for congested ones.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from struct import error as struct_error
from typing import Any, Final

from kbroker.cooperative import PAUSE, STEP_SECONDS, Steps, is_large
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.responses import Slot
from kbroker.protocol.codec import decoder_of
from kbroker.protocol.messages.produce import (
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
from kbroker.protocol.records import HEADER_BYTES
from kbroker.replication.partition import Appended, Partition
from kbroker.security.acls import Resource
from kbroker.server.call import NO_RESPONSE, Call
from kbroker.server.handlers.leader_hints import LeaderHints
from kbroker.server.handlers.produce import (
    ACKS_ALL,
    ACKS_LEADER,
    ACKS_NONE,
    EMPTY,
    FIRST_WITH_TOPIC_IDS,
    STEP_BYTES,
    WRITE_BYTES,
    Stored,
    fill_late_error,
    produce_all,
    produce_rest,
)
from kbroker.server.large_requests import Answer, Filler
from kbroker.server.services import Services

FIRST_WITH_LOG_START: Final = 5
FIRST_WITH_RECORD_ERRORS: Final = 8
FIRST_FLEXIBLE: Final = 9
LAST_VERSION: Final = 13  # the layout of a later one is not known here
TOPIC_ID_BYTES: Final = 16
# A connection remembers no longer header: its client id and tagged fields may be as large as a frame.
HEADER_KEPT_BYTES_MAX: Final = 512
CLIENT_ID_AT: Final = 8  # in a frame without its size: behind api key, version and correlation id

# size of the transactional id, acks, time-out, number of topics
_HEAD: Final = Struct(">hhii").unpack_from
_TOPICS_AT: Final = 8
_FLEXIBLE_HEAD: Final = Struct(">BhiB").unpack_from
_FLEXIBLE_TOPICS_AT: Final = 7
_COUNT: Final = Struct(">i").unpack_from
# partition, and the size of its records: flexible versions have a varint, of which three bytes are read
_BATCH: Final = Struct(">ii").unpack_from
_FLEXIBLE_BATCH: Final = Struct(">iBBB").unpack_from

# partition, no error, base offset, append time, log start offset
_ANSWER: Final = "i2xqqq"
_ANSWER_BYTES: Final = 30
# size, correlation id
_RESPONSE_HEADER: Final = Struct(">ii").pack
_FLEXIBLE_RESPONSE_HEADER: Final = Struct(">iix").pack


def pass_of(services: Services, version: int) -> ProducePass | None:
    """Return the pass for a version of Produce; None if there is none."""
    return ProducePass(services, version) if version <= LAST_VERSION else None


class ProducePass:
    """Reads the requests of one version, and encodes their responses."""

    __slots__ = (
        "_answer_end",
        "_pack_answer",
        "_pack_single",
        "_response_end",
        "_version",
        "_with_ids",
        "flexible",
        "monotonic",
        "partitions",
        "quotas",
        "served",
        "services",
        "turn",
        "wall_ms",
    )

    def __init__(self, services: Services, version: int) -> None:
        self.services = services
        self._version = version
        self.flexible = version >= FIRST_FLEXIBLE
        self._with_ids = version >= FIRST_WITH_TOPIC_IDS
        self.partitions: dict[Any, Partition] = services.partitions.open_partitions(by_id=self._with_ids)
        self.quotas = services.quotas
        self.turn = services.turn
        self.monotonic: Callable[[], float] = services.clock.monotonic
        self.wall_ms: Callable[[], int] = services.clock.wall_ms
        self.served = 0  # requests that needed no handler
        # no record errors, no error message and no tagged fields, as far as the version has them
        self._answer_end = (
            b"\1\0\0"
            if self.flexible
            else b"\0\0\0\0\xff\xff"
            if version >= FIRST_WITH_RECORD_ERRORS
            else b""
        )
        layout = f">{_ANSWER}{len(self._answer_end)}s" if version >= FIRST_WITH_LOG_START else ">i2xqq"
        self._pack_answer: Callable[..., bytes] = Struct(layout).pack
        # throttle time 0; flexible versions have the tagged fields of the last topic before it, and their own behind
        self._response_end = bytes(6 if self.flexible else 4)
        # whole responses for one batch, by the size of its `heading`
        self._pack_single: dict[int, Callable[..., bytes]] = {}

    def read(self, body: memoryview) -> PassedProduce | None:
        """Return the request in `body`. None: it is unusual or malformed, and must be decoded."""
        try:
            return self._read(body)
        except (IndexError, struct_error, UnicodeDecodeError):
            return None

    def _read(self, body: memoryview) -> PassedProduce | None:
        flexible = self.flexible
        id_size: int
        acks: int
        timeout_ms: int
        topics: int
        if flexible:
            id_size, acks, timeout_ms, topics = _FLEXIBLE_HEAD(body)
            if id_size or topics > 0x7F:
                return None
            topics -= 1
            repeated, at = _FLEXIBLE_TOPICS_AT, _FLEXIBLE_TOPICS_AT + 1
        else:
            id_size, acks, timeout_ms, topics = _HEAD(body)
            if id_size != -1:
                return None
            repeated, at = _TOPICS_AT, _TOPICS_AT + 4
        if topics <= 0 or not ACKS_ALL <= acks <= ACKS_LEADER:
            return None
        request = PassedProduce(self, body, 0, len(body), acks, timeout_ms)
        for _ in range(topics):
            repeated = at = self._read_topic(request, body, repeated, at)
            if at < 0 or (flexible and body[at]):
                return None
            if flexible:
                at += 1
        if flexible:
            return request if at + 1 == len(body) and not body[at] else None
        return request if at == len(body) else None

    def _read_topic(self, request: PassedProduce, body: memoryview, repeated: int, at: int) -> int:
        """Add the batches of the topic at `at`, and return the position behind the last one; -1 if they are unusual.

        The response has the same bytes as the request from `repeated` up to the topic's first partition.
        """
        flexible = self.flexible
        if self._with_ids:
            name_end = at + TOPIC_ID_BYTES
        elif flexible:
            size = body[at]
            if not 0 < size <= 0x7F:
                return -1
            name_end = at + size
            at += 1
        else:
            size = body[at + 1]
            if body[at]:
                return -1
            at += 2
            name_end = at + size
        count: int
        if not flexible:
            count, first = _COUNT(body, name_end)[0], name_end + 4
        else:
            count, first = body[name_end] - 1, name_end + 1
            if count >= 0x7F:
                high = body[first]
                if not 0 < high <= 0x7F:  # the response must have the shortest form
                    return -1
                count += (high - 1) << 7
                first += 1
        if count <= 0 or is_large(len(request.batches) + 1 + count):
            return -1
        heading = body[repeated:first].tobytes()
        name = heading[at - repeated : name_end - repeated]
        if not request.batches:
            request.first_batch_at = first
        return self.read_batches(
            request, body, first, count, name if self._with_ids else name.decode(), heading
        )

    def read_batches(
        self,
        request: PassedProduce,
        body: memoryview,
        at: int,
        count: int,
        topic: str | bytes,
        heading: bytes,
    ) -> int:
        """Add `count` batches of a topic, and return the position behind them; -1 if they are unusual."""
        flexible, batches = self.flexible, request.batches
        index: int
        size: int
        middle: int
        high: int
        for _ in range(count):
            if not flexible:
                index, size = _BATCH(body, at)
                at += 8
            else:
                index, size, middle, high = _FLEXIBLE_BATCH(body, at)
                if size <= 0x7F:
                    at += 5
                elif middle <= 0x7F:
                    size += (middle - 1) << 7
                    at += 6
                elif high <= 0x7F:
                    size += ((middle - 1) << 7) + ((high - 1) << 14)
                    at += 7
                else:  # 2 MiB or more
                    return -1
                size -= 1
            end = at + size
            if size < HEADER_BYTES or (flexible and body[end]):
                return -1
            batches.append(_Batch(topic, heading, index, at, end))
            request.size += size
            heading = b""
            at = end + 1 if flexible else end
        return at

    def decode(self, body: memoryview) -> ProduceRequest:
        """Return a request as the handler takes it."""
        request: ProduceRequest = decoder_of(ProduceRequest, self._version)(body)
        return request

    def encode(self, batches: list[_Batch], correlation_id: int) -> bytes:
        """Return the frame of a response without an error and without a throttle time."""
        pack, end, with_start = self._pack_answer, self._answer_end, self._version >= FIRST_WITH_LOG_START
        if len(batches) == 1 and with_start:
            return self._encode_single(batches[0], correlation_id)
        parts = [b""]
        size = len(self._response_end)
        for batch in batches:
            appended = batch.appended
            if with_start:
                answer = pack(batch.index, appended.base, appended.append_time_ms, batch.log_start, end)
            else:
                answer = pack(batch.index, appended.base, appended.append_time_ms)
            if len(batch.heading):
                parts.append(batch.heading)
            parts.append(answer)
            size += len(batch.heading) + len(answer)
        parts.append(self._response_end)
        if self.flexible:
            parts[0] = _FLEXIBLE_RESPONSE_HEADER(size + 5, correlation_id)
        else:
            parts[0] = _RESPONSE_HEADER(size + 4, correlation_id)
        return b"".join(parts)

    def _encode_single(self, batch: _Batch, correlation_id: int) -> bytes:
        heading, end, appended = batch.heading, self._answer_end, batch.appended
        pack = self._pack_single.get(len(heading))
        if pack is None:
            header = ">iix" if self.flexible else ">ii"
            layout = f"{header}{len(heading)}s{_ANSWER}{len(end)}s{len(self._response_end)}x"
            pack = self._pack_single[len(heading)] = Struct(layout).pack
        size = (5 if self.flexible else 4) + len(heading) + _ANSWER_BYTES + len(end) + len(self._response_end)
        return pack(
            size,
            correlation_id,
            heading,
            batch.index,
            appended.base,
            appended.append_time_ms,
            batch.log_start,
            end,
        )

    def response(self, batches: list[_Batch], listener: str) -> ProduceResponse:
        """Return the response as a message, which can take errors and a throttle time."""
        topics: list[TopicProduceResponse] = []
        answers: list[PartitionProduceResponse] = []
        for batch in batches:
            if batch.heading:
                topic, answers = batch.topic, []
                topics.append(
                    TopicProduceResponse(name=topic, partition_responses=answers)
                    if isinstance(topic, str)
                    else TopicProduceResponse(topic_id=topic, partition_responses=answers)
                )
            answer = PartitionProduceResponse(
                index=batch.index,
                base_offset=batch.appended.base,
                log_append_time_ms=batch.appended.append_time_ms,
                log_start_offset=batch.log_start,
            )
            if batch.error is not None:
                fill_late_error(answer, batch.error)
            answers.append(answer)
        response = ProduceResponse(responses=topics)
        LeaderHints(self.services, listener).add_to_produce(response, self._version)
        return response


class RequestPrefix:
    """The bytes of a request of one batch from its client id up to its partition, and what they mean.

    The next request of the connection mostly begins with the same bytes, and only its rest has to be read.
    """

    __slots__ = ("_acks", "_body_at", "_bytes", "_heading", "_timeout_ms", "_topic", "produce_pass")

    def __init__(self, request: PassedProduce, buffer: memoryview, start: int, body: int) -> None:
        self.produce_pass = request.produce_pass
        self._bytes = buffer[start + CLIENT_ID_AT : body + request.first_batch_at].tobytes()
        self._body_at = body - start
        self._acks = request.acks
        self._timeout_ms = request.timeout_ms
        self._topic = request.batches[0].topic
        self._heading = request.batches[0].heading

    def read(self, buffer: memoryview, start: int, end: int) -> PassedProduce | None:
        """Return the request in a frame. None: it begins otherwise, or its rest is unusual."""
        at = start + CLIENT_ID_AT + len(self._bytes)
        if at >= end or buffer[start + CLIENT_ID_AT : at].tobytes() != self._bytes:
            return None
        produce_pass = self.produce_pass
        request = PassedProduce(
            produce_pass, buffer, start + self._body_at, end, self._acks, self._timeout_ms
        )
        try:
            at = produce_pass.read_batches(request, buffer, at, 1, self._topic, self._heading)
        except (IndexError, struct_error):
            return None
        if not produce_pass.flexible:
            return request if at == end else None
        # the tagged fields of topic and request
        return request if at + 2 == end and not buffer[at] and not buffer[at + 1] else None


class PassedProduce:
    """One request, from the places of its batches in the frame to its response."""

    __slots__ = (
        "_buffer",
        "_call",
        "_done",
        "_earlier",
        "_end",
        "_has_failed",
        "_refusal",
        "_slot",
        "_start",
        "_waiting",
        "acks",
        "batches",
        "first_batch_at",
        "produce_pass",
        "size",
        "timeout_ms",
    )

    def __init__(
        self, produce_pass: ProducePass, buffer: memoryview, start: int, end: int, acks: int, timeout_ms: int
    ) -> None:
        self.produce_pass = produce_pass
        self._buffer = buffer
        self._start = start  # of the request's body
        self._end = end
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.batches: list[_Batch] = []
        self.size = 0  # bytes of all batches
        self.first_batch_at = 0  # of its partition's index
        self._done = 0  # batches that are appended
        self._refusal: KafkaError | None = None  # of the batch behind them
        self._earlier = 0  # batches that were appended before the last pause
        self._waiting = 0  # batches that are not yet as durable as `acks` asks
        self._has_failed = False  # a wait has ended with an error
        self._call: Call | None = None
        self._slot: Slot | None = None

    def prefix(self, buffer: memoryview, start: int, body: int) -> RequestPrefix | None:
        """Return how this request begins, if it has one batch. Its frame is at `start`, and its body at `body`."""
        if len(self.batches) > 1 or body - start > HEADER_KEPT_BYTES_MAX:
            return None
        return RequestPrefix(self, buffer, start, body)

    def serve(self, call: Call) -> Answer | Steps[Answer | Filler]:
        """Append the batches, and return what a handler returns."""
        self._call = call
        quotas = self.produce_pass.quotas
        if quotas.active:
            quotas.produced(call, self.size)
        if not self._append_some(call):
            if not self._done and self._refusal is None:
                return produce_all(self.produce_pass.services, call, self._decode())
            return self._hand_over(call)
        if self._done < len(self.batches):
            return self._append_rest(call)
        self._appended_all()
        if self.acks == ACKS_NONE:
            return NO_RESPONSE
        slot = Slot()
        self.answer_in(slot)
        return slot

    def _append_rest(self, call: Call) -> Steps[Answer | Filler]:
        pause = call.pause(1)
        if not pause.keeps_frame:  # its buffer is reused after this step
            self._buffer = memoryview(bytearray(self._buffer[: self._end]))
        while self._done < len(self.batches):
            yield PAUSE
            self._earlier = self._done
            if not self._append_some(call):
                return (yield from self._hand_over(call))
        self._appended_all()
        pause.drop_frame()
        return NO_RESPONSE if self.acks == ACKS_NONE else self.answer_in

    def _append_some(self, call: Call) -> bool:
        """Append the next batches, as many as make one step of the loop. False: the next one is for the handler."""
        turn = self.produce_pass.turn
        if turn.borrowers is not None or len(self.batches) == 1:
            return self._append_each(call)
        turn.lend()  # the writes follow all appends: between them, each would drive the others out of the CPU's caches
        try:
            return self._append_each(call)
        finally:
            turn.take_back()

    def _append_each(self, call: Call) -> bool:
        produce_pass, batches, buffer, access = self.produce_pass, self.batches, self._buffer, call.access
        partitions = produce_pass.partitions
        now_ms = produce_pass.wall_ms()
        first, last = self._done, len(batches) - 1
        until = produce_pass.monotonic() + STEP_SECONDS if first < last else 0.0
        step_bytes = 0
        for number in range(first, last + 1):
            batch = batches[number]
            topic, size = batch.topic, batch.end - batch.start
            if (
                access is not None
                and (number == first or len(batch.heading))
                and topic not in access.topics
                and not access.allows(Resource.TOPIC, topic, False)
            ):
                return False
            partition = partitions.get((topic, batch.index))
            if partition is None or not partition.is_leader or partition.internal:
                return False
            records = buffer[batch.start : batch.end]
            if partition.is_slow(records) or partition.log.writer.is_congested(size):
                return False
            try:
                batch.appended = partition.append(records, self.acks, None, now_ms)
            except KafkaError as refusal:
                self._refusal = refusal.with_traceback(None)  # its frames hold views of the request
                return False
            batch.partition, batch.log_start = partition, partition.log.start
            self._done = number + 1
            step_bytes += size + WRITE_BYTES
            if number < last and (step_bytes >= STEP_BYTES or produce_pass.monotonic() > until):
                break
        return True

    def _appended_all(self) -> None:
        self._buffer = EMPTY  # a view of the frame, which must be let go before it is given back
        self.produce_pass.served += 1

    def _decode(self) -> ProduceRequest:
        buffer, self._buffer = self._buffer, EMPTY
        return self.produce_pass.decode(buffer[self._start : self._end])

    def _hand_over(self, call: Call) -> Steps[Answer]:
        """Let the handler go on behind the batches that are appended."""
        request = self._decode()
        outcomes: list[Stored | KafkaError] = [
            Stored(batch.partition, batch.appended, batch.log_start) for batch in self.batches[: self._done]
        ]
        if self._refusal is not None:
            outcomes.append(self._refusal)
        return produce_rest(self.produce_pass.services, call, request, outcomes)

    def answer_in(self, slot: Slot) -> None:
        """Fill `slot` when all batches are as durable as the request wants them."""
        self._slot = slot
        self._waiting = len(self.batches)
        deadline = self.produce_pass.monotonic() + self.timeout_ms * 0.001
        earlier = self._earlier
        for batch in self.batches:
            earlier -= 1
            if earlier >= 0 and batch.partition.has_reached(batch.appended, self.acks):
                self._waiting -= 1  # the last batch is not among them
            else:
                batch.request = self
                batch.partition.when_before(batch.appended, self.acks, deadline, batch)

    def wait_ended(self, failed: bool) -> None:
        """Count one batch as answered, and give the response after the last."""
        if failed:
            self._has_failed = True
        self._waiting -= 1
        if self._waiting:
            return
        slot, call = self._slot, self._call
        assert slot is not None
        assert call is not None
        queue = slot.queue
        if self._has_failed or queue is None or queue.stamp is not None:
            slot.fill(self.produce_pass.response(self.batches, call.listener))
        elif queue.open:
            slot.fill_encoded(self.produce_pass.encode(self.batches, slot.correlation_id))


class _Batch:
    """One batch of a request: its place in the request, its place in the log, and the end of the wait for it."""

    __slots__ = (
        "appended",
        "end",
        "error",
        "heading",
        "index",
        "log_start",
        "partition",
        "request",
        "start",
        "topic",
    )

    # set by the append
    partition: Partition
    appended: Appended

    def __init__(self, topic: str | bytes, heading: bytes, index: int, start: int, end: int) -> None:
        self.topic = topic  # name or id
        # the bytes of the response before its answer; only a topic's first batch has any
        self.heading = heading
        self.index = index
        self.start = start
        self.end = end
        self.log_start = -1
        self.error: ErrorCode | None = None
        self.request: PassedProduce | None = None  # while it waits

    def __call__(self, error: ErrorCode) -> None:
        request, self.request = self.request, None  # no cycle stays for the garbage collector
        assert request is not None
        if error:
            self.error = error
        request.wait_ended(self.error is not None)

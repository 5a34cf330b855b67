"""A Produce has the same outcome, byte for byte, whether the fast path reads it or the general decoder."""

from __future__ import annotations

import dataclasses
import errno
import random
from collections import Counter

import pytest

from kbroker.cluster.commands import AlterAcls, AlterQuotas, FenceBroker, QuotaChange, UnfenceBroker
from kbroker.errors import ErrorCode
from kbroker.protocol import compression
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.produce import (
    ProduceRequest,
    ProduceResponse,
)
from kbroker.protocol.records import build_batch, record
from kbroker.replication import record_deletion
from kbroker.server.apis import APIS
from kbroker.server.handlers.produce import STEP_BYTES, WRITE_BYTES
from kbroker.server.produce_fast_path import LAST_VERSION
from tests.support.acls import deny
from tests.support.batches import NOW, with_crc, with_fields, with_records
from tests.support.fake_net import frame
from tests.support.in_memory_broker import NODE, InMemoryBroker
from tests.support.long import long_except
from tests.support.raw_client import Batches, produce_batches
from tests.support.served import LIMIT, Stand, passed
from tests.support.twins import Twin, Twins

VERSIONS = range(3, 14)
PARTITIONS = 4
TOPICS = {
    "plain": {},
    "secret": {},
    "shared": {"replicas": [NODE, 2]},
    "elsewhere": {"replicas": [2]},
    "stamped": {"configs": {"message.timestamp.type": "LogAppendTime"}},
    "compacted": {"configs": {"cleanup.policy": "compact"}},
    "zipped": {"configs": {"compression.type": "gzip", "max.message.bytes": "30000"}},
    "n" * 200: {},
    "__consumer_offsets": {},
}
DENIAL = deny("WRITE", "TOPIC", "plain", user="ANONYMOUS")


def batch(size: int = 10, count: int = 1, **options) -> bytes:
    return build_batch([record(b"v" * size, key=b"k", timestamp=NOW + n) for n in range(count)], **options)


def request_of(
    house: InMemoryBroker, version: int, topics: list[tuple[str, Batches]], acks: int = -1
) -> ProduceRequest:
    if version >= 13:
        known = house.state.topics
        topics = [(known[name].id.bytes if name in known else b"?" * 16, batches) for name, batches in topics]
    return produce_batches(topics, acks=acks, timeout_ms=1000)


def encoded(request: ProduceRequest, version: int, client_id: str | None = "app", number: int = 7) -> bytes:
    return b"".join(map(bytes, encode_request(request, version, number, client_id)))


def codes(frame: bytes, version: int) -> list[int]:
    response = decode_response(ProduceResponse, version, memoryview(frame))[1]
    return [each.error_code for topic in response.responses for each in topic.partition_responses]


def create(twins: Twins, name: str, partitions: int = PARTITIONS, **options) -> None:
    """Create a topic, and open its logs."""

    def create_and_open(twin: Twin) -> None:
        twin.house.create(name, partitions, **options)
        for index in range(partitions):
            twin.house.partitions.get(name, index)

    twins.do(create_and_open)


def fence(twin: Twin) -> None:
    twin.house.do(FenceBroker(NODE, twin.house.state.brokers[NODE].epoch))


def unfence(twin: Twin) -> None:
    twin.house.do(UnfenceBroker(NODE, twin.house.state.brokers[NODE].epoch))


def limit(twin: Twin, **values: float | None) -> None:
    twin.house.do(AlterQuotas([QuotaChange((("client-id", "app"),), values)]))


# -- random histories


def spoiled(good: bytes) -> list[bytes | None]:
    return [
        good[:-1] + bytes([good[-1] ^ 1]),
        with_fields(good, count=30),
        with_fields(good, count=20_000, last_offset_delta=19_999),
        with_fields(good, attributes=0x20),
        with_fields(good, attributes=0x10),
        with_fields(good, attributes=0x08),
        with_fields(good, attributes=5),
        with_crc(with_fields(good, attributes=1)),
        with_fields(good, base_offset=4),
        with_fields(good, magic=1),
        with_fields(good, max_timestamp=-1),
        with_records(good, good[61:] + b"\0"),
        build_batch([record(b"no key", timestamp=NOW)]),
        build_batch([record(b"x", key=b"k", timestamp=NOW + 10**10)]),
        good + good,
        good[:70],
        good[:61],
        good[:60],
        b"",
        None,
    ]


class History:
    """Random requests and changes for twins."""

    def __init__(self, twins: Twins, seed: int) -> None:
        self._twins = twins
        self._random = random.Random(seed)
        self._sequences: Counter[tuple[str, int]] = Counter()
        self._sent: list[bytes] = []

    def step(self) -> None:
        events = {
            self._produce: 20,
            self._produce_alike: 6,
            self._repeat: 3,
            self._mutate: 6,
            self._twins.settle: 8,
            self._change: 4,
        }
        self._random.choices(list(events), list(events.values()))[0]()

    def _produce(self) -> None:
        self._twins.send(b"".join(self._frame() for _ in range(self._random.choice([1, 1, 1, 3]))))

    def _produce_alike(self) -> None:
        """Send requests of one batch that begin alike. Between them come broken ones, and other client ids."""
        choose, house = self._random.choice, self._twins.common.house
        version, name, acks = choose(VERSIONS), choose(["plain", "stamped"]), choose([-1, 1])
        for _ in range(4):
            index = choose([0, 1, 1, PARTITIONS])
            batches = [(index, self._batch(name, index, self._random.random() < 0.2))]
            sent = encoded(request_of(house, version, [(name, batches)], acks), version)
            if self._random.random() < 0.2:
                sent = self._mutated(sent)
            other = b"".join(encode_request(ApiVersionsRequest(), 0, 1, choose(["app", "other", None])))
            self._twins.send(choose([sent, sent, other + sent, sent + sent]))

    def _repeat(self) -> None:
        if self._sent:
            self._twins.send(self._random.choice(self._sent[-4:]))

    def _mutate(self) -> None:
        self._twins.send(self._mutated(self._frame()))

    def _mutated(self, whole: bytes) -> bytes:
        """Return a frame that is changed, cut or lengthened, mostly outside its batches."""
        choose, body = self._random.choice, whole[4:]
        at = choose([self._random.randrange(8, 60), len(body) - self._random.randrange(1, 5)]) % len(body)
        byte = bytes([choose([0, 1, 2, 0x7F, 0x80, 0x81, 0xFF, body[at] ^ 1])])
        before, after = body[: max(at, 10)], body[max(at, 10) :]
        return frame(choose([before + byte + after[1:], before + byte + after, before, body + byte]))

    def _frame(self) -> bytes:
        choose, is_odd = self._random.choice, self._random.random() < 0.25
        version = choose(VERSIONS)
        names = (
            [*TOPICS, "unknown"] if is_odd else ["plain", "shared", "stamped", "compacted"] * 4 + ["secret"]
        )
        topics = [
            (name, self._batches(name, is_odd)) for name in self._random.choices(names, k=choose([1, 1, 3]))
        ]
        acks = choose([-1, -1, -1, -1, 1, 1, 0, 2 if is_odd else 1])
        request = request_of(self._twins.common.house, version, topics, acks)
        if is_odd and self._random.random() < 0.1:
            choose([request, *request.topic_data]).unknown_tags = {9: b"tag"} if version >= 9 else None
        self._sent.append(encoded(request, version, choose(["app", "app", "other", None]), len(self._sent)))
        return self._sent[-1]

    def _batches(self, name: str, is_odd: bool) -> Batches:
        indexes = range(-1, PARTITIONS + 1) if is_odd else range(PARTITIONS)
        chosen = self._random.choices(indexes, k=self._random.choice([0 if is_odd else 1, 1, 2, 5]))
        return [(index, self._batch(name, index, is_odd)) for index in chosen]

    def _batch(self, name: str, index: int, is_odd: bool) -> bytes | None:
        choose = self._random.choice
        count, options = choose([1, 1, 2, 9]), {}
        if self._random.random() < 0.6:
            sequence = self._sequences[name, index]
            options = {"producer_id": 5, "producer_epoch": 1, "base_sequence": sequence}
            if is_odd:  # it may be refused: another producer keeps the sequences of the first in order
                options = {
                    "producer_id": 6,
                    "producer_epoch": choose([0, 1]),
                    "base_sequence": choose([0, 1, 2]),
                }
            else:
                self._sequences[name, index] += count
        codec = choose([compression.NONE] * 5 + [compression.GZIP])
        good = batch(choose([1, 55, 56, 200, 200, 2000, 17_000]), count, codec=codec, **options)
        return choose(spoiled(good)) if is_odd and self._random.random() < 0.3 else good

    def _change(self) -> None:
        twins, choose = self._twins, self._random.choice
        rate, ms = choose([None, 100.0, 1e3, 1e9]), choose([1, 600, 2000, 40_000])

        def fail_writes(twin: Twin) -> None:
            twin.disk.fail = lambda what, path: (
                errno.ENOSPC if what == "append" and "plain-1" in path else None
            )

        def delete_records(twin: Twin) -> None:
            partition = twin.house.partitions.get("plain", 0)
            if partition.is_leader:
                record_deletion.delete_records(partition, -1, lambda offset, error: None)

        begin, end = choose(
            [
                (fence, unfence),
                (
                    lambda twin: twin.house.do(AlterAcls([DENIAL])),
                    lambda twin: twin.house.do(AlterAcls([], [DENIAL])),
                ),
                (
                    lambda twin: twin.house.delete_topic("plain"),
                    lambda twin: twin.house.create("plain", PARTITIONS),
                ),
                (
                    lambda twin: limit(twin, producer_byte_rate=rate, request_percentage=rate),
                    self._end_throttling,
                ),
                (fail_writes, lambda twin: setattr(twin.disk, "fail", None)),
                (lambda twin: twin.advance(ms), delete_records),
            ]
        )
        twins.do(begin)
        self._produce()
        self._random.choice([self._produce, self._produce_alike])()
        twins.do(end)

    def _end_throttling(self, twin: Twin) -> None:
        limit(twin, producer_byte_rate=1e9)
        twin.advance(10**6)


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(100), *range(8)))
def test_the_fast_path_and_the_handler_answer_store_count_and_audit_alike(tmp_path, seed):
    twins = Twins(tmp_path, fsync=seed % 4 > 0)
    for name, options in TOPICS.items():
        create(twins, name, **options)
    twins.do(lambda twin: twin.house.do(AlterAcls([DENIAL._replace(name="secret")])))
    if seed % 2:
        twins.do(lambda twin: limit(twin, producer_byte_rate=1e9))
    history = History(twins, seed)

    for _ in range(6):
        for _ in range(20):
            history.step()
        # Without time, a throttled connection or a full disk would refuse the rest of the history.
        twins.do(lambda twin: twin.advance(10**7))
        twins.settle()

    assert (True, 0) == (twins.passing.passed >= 10, twins.common.passed)


# -- which requests take the fast path


@pytest.fixture
def twins(tmp_path) -> Twins:
    return Twins(tmp_path, fsync=True)


def test_the_fast_path_knows_the_layout_of_every_version_that_is_served():
    assert (VERSIONS[0], LAST_VERSION) == (VERSIONS[0], VERSIONS[-1]) == APIS[0].served


def test_usual_requests_of_every_version_take_the_fast_path(twins):
    create(twins, "wide", 130)
    create(twins, "plain")
    sizes = [(index, batch(size)) for index, size in enumerate([1, 100, 20_000])]

    for version in VERSIONS:
        wide = [(index, batch()) for index in range(130 if version in (3, 9, 13) else 2)]
        twins.send(
            encoded(request_of(twins.common.house, version, [("wide", wide), ("plain", sizes)]), version)
        )
    twins.settle()

    assert len(VERSIONS) == twins.passing.passed
    assert [{0}] * len(VERSIONS) == [
        set(codes(response, version))
        for response, version in zip(twins.passing.wire.responses(), VERSIONS, strict=True)
    ]


def test_a_request_of_the_fast_path_is_throttled_by_its_quota(twins):
    create(twins, "plain")
    twins.do(lambda twin: limit(twin, producer_byte_rate=100.0))

    twins.send(encoded(request_of(twins.common.house, 9, [("plain", [(0, batch(5000))])]), 9))
    twins.settle()

    [response] = twins.passing.wire.responses()
    assert 1 == twins.passing.passed
    assert 40_000 < decode_response(ProduceResponse, 9, memoryview(response))[1].throttle_time_ms


def test_a_late_error_of_one_partition_leaves_the_answers_of_the_others(twins):
    create(twins, "plain")
    create(twins, "doomed")
    topics = [("plain", [(0, batch())]), ("doomed", [(1, batch())]), ("plain", [(1, batch())])]
    twins.send(encoded(request_of(twins.common.house, 12, topics), 12))

    twins.do(lambda twin: twin.house.delete_topic("doomed"))
    twins.settle()

    [response] = twins.passing.wire.responses()
    assert (1, [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0]) == (twins.passing.passed, codes(response, 12))


def test_a_batch_does_not_overtake_its_producers_refused_first_one(twins):
    create(twins, "plain")
    first, second = (
        encoded(request_of(twins.common.house, 9, [("plain", [(0, records)])]), 9)
        for records in (batch(producer_id=5, producer_epoch=0, base_sequence=n) for n in (0, 1))
    )
    twins.do(fence)
    twins.send(first)
    twins.do(unfence)

    twins.send(second + first + second)
    twins.settle()

    assert [[6], [19], [0], [0]] == [codes(response, 9) for response in twins.passing.wire.responses()]


@pytest.mark.parametrize(
    ("records", "configs"),
    [(batch(1, 10_001), {}), (batch(140_000), {"compression.type": "gzip"})],
    ids=["many records", "another codec"],
)
def test_a_batch_that_takes_long_suspends_the_loop(twins, records, configs):
    create(twins, "plain", configs=configs)

    request = encoded(request_of(twins.common.house, 9, [("plain", [(0, batch()), (1, records)])]), 9)

    def send(twin: Twin) -> None:
        twin.send(request)
        assert [1, 0] == [twin.house.partitions.get("plain", index).log.end for index in (0, 1)]

    twins.do(send)
    twins.settle()

    assert (1, [[0, 0]]) == (
        twins.passing.passed,
        [codes(each, 9) for each in twins.passing.wire.responses()],
    )


@pytest.mark.parametrize(("limit_bytes", "appended"), [(1 << 30, 4), (2 << 20, 3)], ids=["log", "disk"])
def test_a_batch_waits_for_its_congested_log_and_for_room_on_the_disk(twins, limit_bytes, appended):
    create(twins, "plain")
    for twin in (twins.common, twins.passing):
        twin.house.directory.admission.limit_bytes = limit_bytes
    request = encoded(request_of(twins.common.house, 9, [("plain", [(0, batch(900_000))])]), 9)

    twins.send(request * 5)
    assert appended == twins.passing.house.partitions.get("plain", 0).log.end
    twins.settle()

    assert (5, [[0]] * 5) == (
        twins.passing.passed,
        [codes(each, 9) for each in twins.passing.wire.responses()],
    )


# -- pauses

LARGE = batch(100_000)
IN_A_STEP = -(-STEP_BYTES // (len(LARGE) + WRITE_BYTES))
REST = 2 * IN_A_STEP


@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [
        (lambda twin: None, [0] * IN_A_STEP + [0] * REST),
        (lambda twin: twin.house.do(AlterAcls([DENIAL])), [0] * IN_A_STEP + [29] * REST),
        (lambda twin: twin.house.delete_topic("plain"), [3] * IN_A_STEP + [3] * REST),
        (fence, [6] * IN_A_STEP + [6] * REST),
        (lambda twin: (fence(twin), unfence(twin)), [6] * IN_A_STEP + [0] * REST),
        (lambda twin: twin.house.broker.settle(), [0] * IN_A_STEP + [0] * REST),
        (lambda twin: (twin.house.broker.settle(), fence(twin), unfence(twin)), [6] * IN_A_STEP + [0] * REST),
        (lambda twin: twin.wire.connection.close(None), None),
    ],
    ids=[
        "nothing",
        "denied",
        "deleted",
        "fenced",
        "new epoch",
        "committed",
        "committed in an old epoch",
        "closed",
    ],
)
def test_a_large_request_pauses_and_heeds_what_has_happened_meanwhile(twins, meanwhile, expected):
    create(twins, "plain", IN_A_STEP + REST)
    batches = [(index, LARGE) for index in range(IN_A_STEP + REST)]
    request = encoded(request_of(twins.common.house, 12, [("plain", batches)]), 12)

    def interrupted(twin: Twin) -> None:
        twin.send(request)
        assert IN_A_STEP == sum(each.log.end for each in twin.house.partitions)
        assert not twin.wire.net.reads(twin.wire.sock)
        meanwhile(twin)

    twins.do(interrupted)
    twins.settle()

    assert ([expected] if expected else []) == [codes(each, 12) for each in twins.passing.wire.responses()]
    assert LIMIT == twins.passing.wire.buffers.budget.left


@pytest.mark.parametrize("acks", [0, 1])
def test_a_small_request_of_costly_batches_pauses_and_keeps_its_bytes(acks):
    """Its frame lies in the buffer of all connections, which the next read overwrites."""
    house = InMemoryBroker()
    house.create("t", 20)
    logs = [house.partitions.get("t", index).log for index in range(20)]

    class AppendingClock:
        """A millisecond passes with each append."""

        wall_ms = house.broker.clock.wall_ms

        def monotonic(self) -> float:
            return 1 + sum(log.end for log in logs) / 1000

    house.services = dataclasses.replace(house.services, clock=AppendingClock())
    stand = Stand(house)
    wire = stand.wire()

    wire.arrive(encoded(request_of(house, 9, [("t", [(index, batch()) for index in range(20)])], acks), 9))
    assert sum(log.end for log in logs) in (5, 6)
    stand.buffers.view[:4096] = bytes(4096)
    stand.finish()
    wire.run()

    assert ([1] * 20, 1) == ([log.end for log in logs], passed(wire.connection))
    assert [[0] * 20] * acks == [codes(each, 9) for each in wire.responses()]

"""The workload of a consumer that keeps a fetch session (KIP-227) with each broker that it reads from.

An incremental request names only the partitions whose position has changed, and its response omits the partitions that
have nothing new. The consumer renews its metadata only after an error. A broker that wrongly omits a partition would
therefore stall the consumer, so each broker must answer with progress or with an error.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from random import Random

from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages import fetch
from kbroker.protocol.records import split_batches
from tests.sim.broker import SimBroker
from tests.sim.checks.files import has_damaged_segment
from tests.sim.client import EARLIEST, checked, records_in
from tests.sim.runs.stage import REPLICATED, Stage, Workload
from tests.sim.runs.transactions import LEDGER
from tests.sim.world.scheduler import require

WAIT_MS = 100
# A broker's role may change while it handles a request, so a single empty response proves nothing.
WRONGLY_EMPTY_MAX = 1
LAST_VERSION_WITH_NAMES, LAST_VERSION = 12, 17


class Session:
    """The client's side of a session."""

    def __init__(self) -> None:
        self.id = self.epoch = 0
        self.sent: dict[PartitionKey, fetch.FetchPartition] = {}  # what the broker knows of each partition


class SessionConsumer(Workload):
    """Reads the replicated topics, and the topics that come and go. Each run imitates another kind of client."""

    rest_seconds_max = 1.5
    writes = False

    def __init__(self, stage: Stage, random: Random) -> None:
        super().__init__(stage, "sessions")
        self.random = random
        self._version = random.choice((LAST_VERSION_WITH_NAMES, LAST_VERSION))
        self._sends_epochs = random.random() < 0.5
        self._reads_committed = random.random() < 0.5
        self._sessions: dict[SimBroker, Session] = defaultdict(Session)
        self._positions: dict[PartitionKey, int] = dict.fromkeys([*REPLICATED, LEDGER], 0)
        self._leaders: dict[PartitionKey, tuple[SimBroker, int]] = {}  # with the leader epoch
        self._topic_ids: dict[str, bytes] = {}
        self._wrongly_empty: Counter[PartitionKey] = Counter()  # responses in a row

    async def step(self) -> None:
        for name in self.stage.states.state.topics:
            if name.startswith("passing"):
                self._positions.setdefault((name, 0), 0)
        if self._positions.keys() - self._leaders.keys():
            await self.attempt(self._find_leaders())
        brokers = dict.fromkeys(broker for broker, _ in self._leaders.values())
        await asyncio.gather(*(self.attempt(self._poll(broker)) for broker in brokers))

    async def verify(self) -> None:
        """Read to the end of each partition."""
        for tp in (*REPLICATED, LEDGER):
            end = await self.client.list_offset(*tp)
            while self._positions[tp] < end:
                await self.step()
                await asyncio.sleep(0.1)

    def reconnect(self) -> None:
        super().reconnect()
        self._leaders.clear()

    async def _find_leaders(self) -> None:
        for topic in (await self.client.metadata(at=self.client.any_broker())).topics:
            self._topic_ids[topic.name] = topic.topic_id
            for each in topic.partitions:
                if (tp := (topic.name, each.partition_index)) in self._positions and each.leader_id >= 0:
                    self._leaders.setdefault(tp, (self.stage.sim[each.leader_id], each.leader_epoch))
        for tp in self._positions.keys() - self._leaders.keys():
            if tp[0] not in self.stage.states.state.topics:
                del self._positions[tp]

    async def _poll(self, broker: SimBroker) -> None:
        wanted = {tp: self._wanted(tp) for tp, (leader, _) in self._leaders.items() if leader is broker}
        owed = {tp: self._owed(broker, tp) for tp in wanted}
        damaged = {tp for tp in wanted if has_damaged_segment(broker, tp)}
        session = (
            self._sessions.pop(broker, None) or Session()
        )  # after an error, the next request is a full one
        try:
            response = checked(await self.client.ask(broker, self._request(session, wanted), self._version))
        except KafkaError as error:
            if error.code == ErrorCode.NETWORK_EXCEPTION:
                for tp in wanted:
                    del self._leaders[tp]
            raise
        if response.session_id:
            session.id, session.epoch, session.sent = response.session_id, session.epoch + 1, wanted
            self._sessions[broker] = session
        names = {self._topic_ids[topic]: topic for topic, _ in wanted}
        responses = {
            (topic.topic or names[topic.topic_id], each.partition_index): each
            for topic in response.responses
            for each in topic.partitions
        }
        require(
            responses.keys() <= wanted.keys(), f"forgotten partition returned: {broker}: {list(responses)}"
        )
        for tp in wanted:
            data = responses.get(tp) or fetch.PartitionData()
            is_damaged = tp in damaged or has_damaged_segment(broker, tp)
            if owed[tp] and not (data.error_code or data.records or is_damaged):
                self._wrongly_empty[tp] += 1
                require(
                    self._wrongly_empty[tp] <= WRONGLY_EMPTY_MAX,
                    f"fetch session stalls: {broker} owes {owed[tp]} for {tp} at {self._positions[tp]}",
                )
                continue
            del self._wrongly_empty[tp]
            if data.error_code:
                await self._handle_error(tp, broker, ErrorCode(data.error_code))
            elif (
                data.records and not is_damaged
            ):  # a damaged replica may serve wrong records until its repair
                self._consume(tp, data.records)

    def _wanted(self, tp: PartitionKey) -> fetch.FetchPartition:
        return fetch.FetchPartition(
            partition=tp[1],
            current_leader_epoch=self._leaders[tp][1] if self._sends_epochs else -1,
            fetch_offset=self._positions[tp],
            partition_max_bytes=1 << 20,
        )

    def _request(
        self, session: Session, wanted: dict[PartitionKey, fetch.FetchPartition]
    ) -> fetch.FetchRequest:
        changed: dict[str, list[fetch.FetchPartition]] = defaultdict(list)
        for tp, partition in wanted.items():
            if session.sent.get(tp) != partition:
                changed[tp[0]].append(partition)
        ids = self._topic_ids
        return fetch.FetchRequest(
            max_wait_ms=WAIT_MS,
            min_bytes=1,
            isolation_level=int(self._reads_committed),
            session_id=session.id,
            session_epoch=session.epoch,
            topics=[
                fetch.FetchTopic(topic=name, topic_id=ids[name], partitions=partitions)
                for name, partitions in changed.items()
            ],
            forgotten_topics_data=[
                fetch.ForgottenTopic(topic=name, topic_id=ids[name], partitions=[index])
                for name, index in session.sent
                if (name, index) not in wanted
            ],
        )

    def _owed(self, broker: SimBroker, tp: PartitionKey) -> str | None:
        """Return what the broker has to send for a partition, or None if it may send nothing."""
        # A broker that is shutting down lets consumers wait at a follower.
        if not broker.serving or broker.node.partitions.is_leaving:
            return None
        replica = broker.node.partitions.if_open(*tp)
        if replica is None:
            topic = broker.state.topics.get(tp[0])
            return None if topic and topic.partitions[tp[1]].leader == broker.id else "an error"
        if not replica.is_leader:
            return "an error"
        end = replica.last_stable_offset if self._reads_committed else replica.high_watermark
        return "records" if self._positions[tp] < end else None

    async def _handle_error(self, tp: PartitionKey, broker: SimBroker, code: ErrorCode) -> None:
        del self._leaders[tp]
        self.stage.counts["partitions refused in fetch sessions"] += 1
        if code == ErrorCode.OFFSET_OUT_OF_RANGE:
            earliest = await self.attempt(self.client.list_offset(*tp, EARLIEST, at=broker))
            if earliest is not None:
                self._positions[tp] = earliest
        else:
            require(code.retriable, f"fetch failed: {broker}: {tp}: {code.name}")

    def _consume(self, tp: PartitionKey, data: bytes) -> None:
        start, end = self._positions[tp], split_batches(memoryview(data), cut_tail=True)[-1].next_offset
        records = records_in(data, start)
        require(end > start, f"fetch session stalls: {tp} was read up to {end} again")
        self.stage.replicas.histories[tp].check_read(self.client.name, records, start, end)
        self._positions[tp] = end
        self.stage.counts["records read in fetch sessions"] += len(records)

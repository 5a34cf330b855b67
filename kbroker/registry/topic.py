"""`SchemaTopic`: sends the Kafka requests for the single partition of `_schemas`. Does not interpret the records."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf
from typing import NamedTuple, TypeVar

from kbroker.client.admin import topic_changes, topics_and_configs
from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.cluster import Cluster
from kbroker.client.connection import connect
from kbroker.client.consuming.fetch_results import FetchPosition, fetch_request
from kbroker.client.consuming.fetching import fetch
from kbroker.client.errors import ClientError, LoginRefused, Silent, code_of, error_about, raise_error
from kbroker.client.producing.batch_sender import TOPIC_NAMES
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.producer import ACKS_ALL
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe.logs import get_logger
from kbroker.protocol import compression
from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.messages.own import DescribeHistoryRequest
from kbroker.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from kbroker.protocol.records import Record as BatchRecord
from kbroker.protocol.records import RecordBatch
from kbroker.registry import upkeep
from kbroker.registry.records import Record

T = TypeVar("T")

CLIENT_ID = "kbroker-registry"
# A broker that has not answered after this time loses its connection, and the leader is looked up again.
ATTEMPT_SECONDS = 5.0
PRODUCE_TIMEOUT_MS = 4000
FETCH_BYTES = 256 << 10  # small, because a response is replayed without yielding to the event loop
# If the brokers reject a config change, the registry retries it and repeats its warning after this time.
ALTER_AGAIN_SECONDS = 600.0
# A larger batch is compressed, so that it stays below max.message.bytes where it can.
PLAIN_BYTES_MAX = 500_000

_COMING = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
# These errors mean that a competing writer has already used the producer id. The id is derived from the intended
# offset, so that offset is taken too.
_TAKEN = frozenset(
    {
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.DUPLICATE_SEQUENCE_NUMBER,
        ErrorCode.INVALID_PRODUCER_EPOCH,
    }
)

logger = get_logger("registry")


class Fetched(NamedTuple):
    """The batches of a fetch response, the base offsets of the aborted ones, and the log start offset if reported."""

    batches: list[RecordBatch]
    aborted: set[int]
    start: int


class SchemaTopic:
    """The registry's topic. Reads and writes retry after retriable errors until the caller cancels them."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.trouble: Exception | None = None  # why the last attempt failed
        # Stays set until a new login succeeds, because existing connections may keep working after a rejected login.
        self.is_login_refused = False
        self._cluster = cluster
        # Maps each unsafe topic setting to the time of the next attempt to fix it.
        self._faults: dict[upkeep.Fault, float] = {}

    async def prepare(self) -> None:
        """Create the topic unless it exists. Raises ClientError if it has more than one partition."""
        try:
            await self._retry(lambda: self._cluster.topic(self.name))
        except KafkaError as error:
            if error.code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise
            await self._cluster.retry(self._create, also=frozenset({ErrorCode.INVALID_REPLICATION_FACTOR}))
        partitions = len((await self._retry(lambda: self._cluster.topic(self.name), _COMING)).partitions)
        if partitions != 1:
            raise ClientError(
                f"the topic {self.name} has {partitions} partitions, but a registry needs exactly one. "
                "Delete the topic if it is empty, or choose another with --topic"
            )

    async def require_compaction(self) -> None:
        """Raise ClientError if the topic is not compacted.

        Startup does not change the policy, because a mistyped --topic could refer to a topic with other data.
        """
        if (policy := (await self._retry(self._configs, _COMING)).get(upkeep.POLICY)) != "compact":
            compacting = self._cluster.commands.line("config set topic", self.name, "cleanup.policy=compact")
            raise ClientError(
                f"the topic {self.name} has cleanup.policy={policy}, which would delete schemas. Run `{compacting}`"
            )

    @property
    def fault_count(self) -> int:
        """The number of unsafe topic settings that remained after the last `keep_up`."""
        return len(self._faults)

    async def keep_up(self) -> None:
        """Fix or warn about topic configs that could lose schemas. Errors are ignored, because the next call retries."""
        with suppress(KafkaError, ClientError, TimeoutError):
            async with asyncio.timeout(ATTEMPT_SECONDS):
                for partition in (await self._cluster.topic(self.name)).partitions[:1]:
                    faults = upkeep.faults_of(
                        self.name,
                        await self._configs(),
                        brokers=len(self._cluster.brokers),
                        replicas=len(partition.replica_nodes),
                        in_sync=len(partition.isr_nodes),
                    )
                    self._faults = {fault: self._faults.get(fault, -inf) for fault in faults}
                    for fault in faults:
                        if time.monotonic() >= self._faults[fault]:
                            await self._mend(fault)

    async def _mend(self, fault: upkeep.Fault) -> None:
        if fault.setting is None:
            logger.warning(fault.risk, topic=self.name, fix=fault.fix)
            self._faults[fault] = inf
            return
        name, value = fault.setting
        try:
            await topics_and_configs.alter_configs(
                self._cluster, topics_and_configs.TOPIC, self.name, setting={name: value}, deleting=()
            )
        except KafkaError as error:
            if error.code.retriable:
                raise
            logger.warning(fault.risk, topic=self.name, fix=fault.fix, cannot_alter=error.code.name)
            self._faults[fault] = time.monotonic() + ALTER_AGAIN_SECONDS
        else:
            logger.warning("topic config set", topic=self.name, config=name, value=value, reason=fault.risk)
            del self._faults[fault]

    async def _configs(self) -> dict[str, str | None]:
        found = await topics_and_configs.describe_configs(
            self._cluster, topics_and_configs.TOPIC, self.name, list(upkeep.configs_for(1))
        )
        return {config.name: config.value for config in found}

    async def _create(self) -> None:
        replicas = max(min(upkeep.REPLICAS, len(self._cluster.brokers)), await self._default_replicas())
        configs = upkeep.configs_for(replicas)
        try:
            await topic_changes.create_topic(
                self._cluster,
                self.name,
                partitions=1,
                replicas=replicas,
                configs=configs,
                follows_cluster=True,
            )
        except KafkaError as error:
            # Another instance may have created the topic first.
            if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
        else:
            logger.info("topic created", topic=self.name, replicas=replicas)

    async def _default_replicas(self) -> int:
        """Return `default.replication.factor`.

        The broker count is not enough, because some brokers of a new cluster may not have started yet.
        """
        with suppress(KafkaError):  # the registry's user may have no permission to describe broker configs
            for node in list(self._cluster.brokers)[:1]:
                names = ["default.replication.factor"]
                for config in await topics_and_configs.describe_configs(
                    self._cluster, topics_and_configs.BROKER, str(node), names
                ):
                    return int(config.value or 1)
        return 1

    async def log_in_again(self) -> None:
        """Open a new connection to check whether the brokers accept the registry's login again. Raises ClientError."""
        cluster = self._cluster
        await (await connect((await cluster.any()).address, cluster.tls, CLIENT_ID, cluster.sasl)).close()
        self.is_login_refused = False

    async def offset(self, which: int) -> int:
        """Return the EARLIEST or LATEST offset.

        A new leader does not report it until its high watermark is current (KIP-207).
        """
        wanted = ListOffsetsPartition(partition_index=0, timestamp=which)
        request = ListOffsetsRequest(
            replica_id=-1, topics=[ListOffsetsTopic(name=self.name, partitions=[wanted])]
        )

        async def ask() -> int:
            response = await (await self._cluster.route(request)).ask(request, newest=7)
            part = response.topics[0].partitions[0]
            if part.error_code:
                raise error_about(f"the topic {self.name}", part.error_code)
            return int(part.offset)

        return await self._retry(ask)

    async def histories(self) -> list[str]:
        """Return the ids of the cluster's restores and recoveries, oldest first. Only kbroker reports any."""

        async def ask() -> list[str]:
            leader = await self._cluster.leader(self.name, 0)
            if not leader.offers(DescribeHistoryRequest):
                return []
            response = await leader.ask(DescribeHistoryRequest())
            raise_error(response)
            return [f"{fork.history_id:x}" for fork in response.forks]

        return await self._retry(ask)

    async def fetch(self, offset: int, *, extra_bytes: int = 0) -> Fetched:
        """Return batches from an offset on, without waiting for new ones or for a quota."""
        tp = self.name, 0
        request = fetch_request(
            {tp: FetchPosition(offset)}, FETCH_BYTES + extra_bytes, isolation=READ_COMMITTED
        )

        async def ask() -> Fetched:
            part = (await fetch(await self._cluster.leader(*tp), request))[tp]
            return Fetched(*part.split(f"the topic {self.name}"), part.start)

        return await self._retry(ask)

    async def append(self, records: Sequence[Record], producer: tuple[int, int]) -> None:
        """Send `records` as the first batch of `producer`, an id and epoch.

        The caller must read the log to learn whether this batch or a competing one was stored.
        """
        now_ms = time.time_ns() // 1_000_000
        body = body_of([BatchRecord(0, now_ms, key, value, ()) for key, value in records], lines=())
        codec = compression.GZIP if len(body.encoded) > PLAIN_BYTES_MAX else compression.NONE
        batch = body.sealed(codec, producer, sequence=0)
        data = TopicProduceData(name=self.name, partition_data=[PartitionProduceData(index=0, records=batch)])
        request = ProduceRequest(acks=ACKS_ALL, timeout_ms=PRODUCE_TIMEOUT_MS, topic_data=[data])

        async def ask() -> None:
            # Use a separate connection, so that reads do not queue behind a produce request that waits for replication.
            leader = await self._cluster.route(request, patient=True)
            part = (await leader.ask(request, newest=TOPIC_NAMES)).responses[0].partition_responses[0]
            if part.error_code and code_of(part.error_code) not in _TAKEN:
                raise error_about(f"the topic {self.name} cannot be written", part.error_code)

        await self._retry(ask)

    async def _retry(self, ask: Callable[[], Awaitable[T]], also: frozenset[ErrorCode] = frozenset()) -> T:
        async def attempt() -> T:
            try:
                try:
                    async with asyncio.timeout(ATTEMPT_SECONDS):
                        result = await ask()
                except TimeoutError:
                    await self._cluster.refresh()
                    raise Silent(f"no broker responded within {ATTEMPT_SECONDS:g} s") from None
            except (KafkaError, ClientError) as error:
                self.trouble = error
                self.is_login_refused |= isinstance(error, LoginRefused)
                raise
            self.trouble = None
            return result

        return await self._cluster.retry(attempt, also=also)

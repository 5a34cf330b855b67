"""The scene in which a broker takes over partitions, loads groups and serves large requests: alone, then together."""

from __future__ import annotations

from bench import client, frames, histories, recovery
from bench.clusters import NODES, Cluster
from bench.clusters import until as until_served
from bench.common import StallsChoice
from bench.stalls.cluster import NAME, is_placed, placed_creation, started, until_placed
from bench.stalls.stage import TIMEOUT_MS, Connection, Stage, Topic, description, production, scenes, until
from bench.turns import Probe
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import cluster as messages
from kbroker.protocol.records import RecordBatch
from kbroker.protocol.wire import Message
from kbroker.server.handlers.produce import ADMIN_CLIENT_ID

BATCHES_PER_REQUEST = 5000
GROUPS = recovery.COORDINATORS["groups"]
# The history must stay as it is written.
CONFIG = recovery.CONFIG | {"log.cleaner.backoff.ms": str(24 * 3600 * 1000)}


def together(stage: Stage) -> None:
    with started(stage, CONFIG) as cluster:
        _Together(stage, cluster).play()


class _Together:
    """`leader` is killed. `heir` inherits its partitions and its groups, and leads a topic of its own."""

    def __init__(self, stage: Stage, cluster: Cluster) -> None:
        self.stage, self.cluster = stage, cluster
        self.controller = cluster.metadata("none").controller
        self.leader, self.heir = (node for node in NODES if node != self.controller)
        self.admin = stage.connect(cluster.addresses[self.controller])
        self.producer = stage.connect(cluster.addresses[self.heir])
        self.probes = [Probe(cluster.brokers[self.heir].pid)]

    def play(self) -> None:
        stage, cluster, leader, heir = self.stage, self.cluster, self.leader, self.heir
        replicated = self._create(NAME, [leader, heir, self.controller])
        stage.connect(cluster.addresses[leader]).insist(production(replicated, stage.batch(1)))
        large = production(self._create("own", [heir]), stage.batch(1))
        self.producer.insist(large)
        self._write_history()

        with stage.measuring("alone: a Produce of # partitions", probes=self.probes):
            self.producer.ask(large)
        with stage.measuring("alone: a coordinator's load", probes=self.probes):
            self._move_groups(heir, leader)
        with stage.measuring("alone: the leader of # partitions is killed", probes=self.probes):
            cluster.brokers[leader].kill()
            until_placed(self.admin, heir, in_sync=2)

        cluster.brokers[leader].launch()
        until_served(lambda: bool(client.ask(cluster.addresses[leader], frames.api_versions())))
        until_placed(self.admin, heir, in_sync=3)
        _elect(self.admin, replicated)
        until_placed(self.admin, leader, in_sync=3)
        self._move_groups(leader, heir)

        def is_over() -> bool:
            self.producer.receive(large)
            self.producer.send(large)
            return is_placed(self.admin, heir, in_sync=2) and self._has_groups(heir)

        with stage.measuring("that failover, that load and such Produces together", probes=self.probes):
            self.producer.send(large)
            cluster.brokers[leader].kill()
            until(f"broker {heir} has taken over", is_over)
            self.producer.receive(large)

    def _create(self, name: str, replicas: list[int]) -> Topic:
        (created,) = self.admin.ask(placed_creation(name, self.stage.size, replicas)).topics
        return Topic(name, created.topic_id, list(range(self.stage.size)))

    def _write_history(self) -> None:
        """Fill the groups' log at `leader`. A coordinator sees produced records only when it loads."""
        stage, address = self.stage, self.cluster.addresses[self.leader]
        (read,) = self.admin.ask(
            placed_creation(histories.TOPIC, histories.PARTITIONS, [self.controller])
        ).topics
        until("the groups' topic is there", lambda: any(map(GROUPS.write, self.cluster.addresses)))
        self._lead_groups(self.leader, self.heir)
        log = Topic(GROUPS_TOPIC, self.admin.ask(description(GROUPS_TOPIC)).topics[0].topic_id, [0])
        whole = GROUPS.history(histories.Setting(read.topic_id, stage.began_ms))
        # No client may produce the markers of transactions.
        history = [batch for batch in whole if not RecordBatch(memoryview(batch)).is_transactional]
        size_bytes = recovery.SEGMENT_BYTES * stage.size // StallsChoice().size
        writer = stage.connect(address, ADMIN_CLIENT_ID)
        for _ in range(max(1, size_bytes // sum(map(len, history)))):
            for at in range(0, len(history), BATCHES_PER_REQUEST):
                writer.insist(_production_of(log, history[at : at + BATCHES_PER_REQUEST]))

    def _lead_groups(self, first: int, second: int) -> None:
        moved = messages.ReassignablePartition(partition_index=0, replicas=[first, second, self.controller])
        reassigned = [messages.ReassignableTopic(name=GROUPS_TOPIC, partitions=[moved])]
        self.admin.insist(
            messages.AlterPartitionReassignmentsRequest(topics=reassigned, timeout_ms=TIMEOUT_MS)
        )
        _elect(self.admin, Topic(GROUPS_TOPIC, b"", [0]))

    def _move_groups(self, to: int, second: int) -> None:
        self._lead_groups(to, second)
        until(f"broker {to} has loaded the groups", lambda: self._has_groups(to))

    def _has_groups(self, broker: int) -> bool:
        return GROUPS.probe(self.cluster.addresses[broker]) == histories.PROBED


def _production_of(log: Topic, batches: list[bytes]) -> Message:
    """Return a Produce that names the partition once for each batch."""
    request = production(log._replace(partitions=[0] * len(batches)), b"")
    for part, batch in zip(request.topic_data[0].partition_data, batches, strict=True):
        part.records = batch
    return request


def _elect(admin: Connection, topic: Topic) -> None:
    elected = [messages.TopicPartitions(topic=topic.name, partitions=topic.partitions)]
    request = messages.ElectLeadersRequest(topic_partitions=elected, timeout_ms=TIMEOUT_MS)
    admin.ask(request, expected=[ErrorCode.ELECTION_NOT_NEEDED])


SCENES = scenes(together)

"""`Scene`: one partition on three real brokers, and the moves of which the aimed schedules are made."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from kbroker.cluster import commands
from kbroker.cluster.state import PartitionState
from kbroker.errors import KafkaError
from kbroker.protocol.records import build_batch, record
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.cluster import SimCluster
from tests.sim.world.threads import SimThreads

TOPIC = "t"
# No time-out fences a broker or shrinks the in-sync set: the schedule decides.
OPTIONS = {
    "broker.session.timeout.ms": "600000",
    "broker.heartbeat.interval.ms": "200",
    "kbroker.replica.slow.ms": "600000",
    "replica.lag.time.max.ms": "600000",
    "log.initial.task.delay.ms": "0",
    "log.cleaner.backoff.ms": "500",
}
# Enough for a retransmission, a review of the in-sync set, and all that follows from them.
SETTLE_SECONDS = 0.45


@contextmanager
def new_scene() -> Iterator[Scene]:
    with SimCluster(6, voters=3, options=OPTIONS) as sim:
        yield Scene(sim)


class Scene:
    """Brokers a, b and c are in sync and hold one committed record; a leads. Most moves let the cluster settle.

    Three other brokers are the voters. So a cut between replicas stops only records, a cut from the controller keeps
    a replica from learning the state, and a cut to the controller delays its proposals.
    """

    def __init__(self, sim: SimCluster) -> None:
        self.sim = sim
        self.replicas = sim.brokers[3:]
        self._check = ReplicaCheck(sim)
        sim.start()
        self.controller = sim.controller()
        # Only partition 0 is used. The others keep a connection open from each replica to both others.
        sim.wait(sim.client.create_topic(TOPIC, replicas=[[3, 4, 5], [3, 4, 5], [4, 5, 3], [5, 3, 4]]))
        sim.wait(sim.client.produce(TOPIC, 0, b"first", key=b"first"))
        self.history = self._check.histories[TOPIC, 0]
        self.settle()

    @property
    def view(self) -> PartitionState:
        return self.controller.state.topics[TOPIC].partitions[0]

    def partition(self, broker: SimBroker) -> Partition | None:
        return broker.node.partitions.if_open(TOPIC, 0) if broker.opened else None

    def fsyncs(self, broker: SimBroker) -> SimThreads:
        return broker.threads.pools["sync"]

    def settle(self) -> None:
        self.sim.run(SETTLE_SECONDS)

    # -- clients

    def send(self, broker: SimBroker, value: bytes, *, acks: int = -1, idempotent: bool = False) -> None:
        """Send a record once. It may be refused; if it is acknowledged, however late, it must be committed."""
        client = self.sim.new_client("producer")
        identity = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0} if idempotent else {}
        batch = build_batch([record(value, key=b"key", timestamp=client.now_ms)], **identity)

        async def produce() -> None:
            with suppress(KafkaError):
                offset = await client.produce_batch(TOPIC, 0, batch, acks=acks, at=broker)
                if acks == -1:
                    self.history.check_acknowledged(offset, [value])

        self.sim.spawn(produce()).add_done_callback(lambda task: task.result())
        self.sim.run(0.1)

    def must_take_writes(self) -> None:
        offset = self.sim.wait(self.sim.client.produce(TOPIC, 0, b"last", key=b"last"), 30)
        self.history.check_acknowledged(offset, [b"last"])

    # -- the controller

    def prefer(self, broker: SimBroker) -> None:
        """Make a broker the first replica. That moves the partition's version, and not its leader."""
        order = sorted(self.view.replicas, key=lambda id: id != broker.id)
        self.sim.wait(self.sim.client.reassign(TOPIC, 0, order, at=self.controller))

    def elect(self, broker: SimBroker) -> None:
        """Let a broker lead, if it is a member of the in-sync set."""
        if broker.id in self.view.isr and broker.id != self.view.leader:
            self.prefer(broker)
            self.sim.wait(self.sim.client.elect_preferred(TOPIC, 0, at=self.controller))
            self.sim.run(0.1)

    def raise_epoch(self) -> None:
        floor = commands.EpochFloor(self.controller.state.topics[TOPIC].id, 0, self.view.leader_epoch + 1)
        self.sim.propose(self.controller, commands.RaiseEpochs([floor]))
        self.sim.run(0.1)

    def take_out(self, broker: SimBroker) -> None:
        """Take a broker out of the set by fencing it until its next heartbeat."""
        epoch = self.controller.state.brokers[broker.id].epoch
        self.sim.propose(self.controller, commands.FenceBroker(broker.id, epoch))
        self.settle()

    # -- faults

    def cut(self, source: SimBroker, *targets: SimBroker) -> None:
        for target in targets:
            self.sim.cut(source, target)

    def mend(self, source: SimBroker, *targets: SimBroker) -> None:
        for target in targets:
            self.sim.mend(source, target)
        self.settle()

    def let_leases_end(self) -> None:
        """Pause all brokers for a session."""
        for broker in self.sim.brokers:
            broker.pause()
        self.sim.run(int(OPTIONS["broker.session.timeout.ms"]) / 1000)
        for broker in self.sim.brokers:
            broker.resume()

    def kill(self, *brokers: SimBroker) -> None:
        for broker in brokers:
            broker.kill()
            self.sim.until(lambda id=broker.id: id not in self.controller.state.unfenced)
        self.sim.run(0.1)

    def start(self, *brokers: SimBroker) -> None:
        self.sim.start(*brokers)
        self.settle()

    def replace_disk(self, broker: SimBroker) -> None:
        self.kill(broker)
        broker.wipe()
        self.start(broker)

    def leave_behind(self, follower: SimBroker) -> None:
        """Commit a record without a follower. It is out of the set then, and hears nothing from the leader."""
        leader = self.sim[self.view.leader]
        self.cut(leader, follower)
        self.send(leader, b"missed")
        self.take_out(follower)

    def commit_in_secret(self) -> None:
        """Commit a record of which only the leader knows that it is committed. Its followers hear no more of it."""
        leader = self.sim[self.view.leader]
        self.fsyncs(leader).work.hold()
        self.send(leader, b"secret")
        self.cut(leader, *(each for each in self.replicas if each is not leader))
        self.fsyncs(leader).work.release()
        self.sim.run(0.1)

    def heal_and_verify(self) -> None:
        """End all faults. All replicas must come back into the set, and hold all that was committed."""
        sim = self.sim
        for broker in self.replicas:
            self.fsyncs(broker).work.release()
        sim.heal()
        self.start()
        self.must_take_writes()
        sim.until(lambda: all(map(self._is_in_sync, self.replicas)), 30, "all replicas to be in sync")
        self._check.check_whole_logs()

    def _is_in_sync(self, broker: SimBroker) -> bool:
        partition = self.partition(broker)
        return (
            broker.id in self.view.isr
            and partition is not None
            and partition.high_watermark == self.history.end
        )

"""`Repairs`: keeps losses and damage to one broker at a time, and acts as the operator of a broker that ends."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from uuid import UUID

from kbroker.errors import KafkaError
from kbroker.protocol.messages.own import AcceptLossRequest
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.checks.files import has_damaged_segment
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.cluster import SimCluster
from tests.sim.world.scheduler import Violation, require

# The fixes that a broker may name when it ends.
START_AGAIN = re.compile(rf"directory {DATA_DIR} (failed|cannot be used)")
REMOVE_FILE = re.compile(rf"{DATA_DIR}/([^\s:,]+).*(move it away|or remove it)", re.DOTALL)
EMPTY_DIRECTORY = re.compile(r"an empty data directory|[Uu]se another data directory")
OLD_COPY = re.compile(rf"{DATA_DIR}/(\S+) is an old copy from when this broker was the only voter")
EXITS_PER_DAMAGE_MAX = 3


class Repairs:
    def __init__(
        self, sim: SimCluster, states: StateCheck, replicas: ReplicaCheck, counts: Counter[str]
    ) -> None:
        self.ever_damaged: set[SimBroker] = set()
        self._sim = sim
        self._states = states
        self._replicas = replicas
        self._counts = counts
        self._unfinished = list(sim.brokers)  # have yet to fill an empty, outdated or damaged disk
        self._postponed: list[SimBroker] = []
        self._exits_left: Counter[SimBroker] = Counter()
        for broker in sim.brokers:
            broker.on_failure = self._restart

    def unfinished(self) -> list[SimBroker]:
        """Return the brokers that are not whole yet."""
        for broker in self._unfinished[:]:
            if broker not in self._postponed and is_complete(broker) and self._replicas.is_repaired(broker):
                self._unfinished.remove(broker)
                broker.damaged.clear()
        return self._unfinished

    def may_damage(self, broker: SimBroker) -> bool:
        return self.unfinished() in ([], [broker])

    def has_three_voters(self) -> bool:
        """Tell whether no broker counts by a set of one or two, which the loss of one journal stops for good."""
        return all(len(each.voters) not in (1, 2) for each in self._sim.brokers)

    @contextmanager
    def reserved_for(self, broker: SimBroker) -> Iterator[None]:
        """Let no other broker lose anything."""
        self._unfinished = [broker]
        with self.postponed(broker):
            yield

    def expects_exit(self, broker: SimBroker) -> bool:
        """Tell whether a broker has damage that may end it."""
        return broker in self.unfinished() and bool(broker.damaged)

    @contextmanager
    def postponed(self, broker: SimBroker) -> Iterator[None]:
        """Let no repair of a broker end: it may not have read its damaged file yet."""
        self._postponed.append(broker)
        yield
        self._postponed.remove(broker)

    def note_damage(self, broker: SimBroker, name: str) -> None:
        self._unfinished = [broker]
        self._exits_left[broker] = EXITS_PER_DAMAGE_MAX * (1 + len(broker.damaged))
        self.ever_damaged.add(broker)
        broker.damaged.append(name)

    def note_loss(self, broker: SimBroker, spared: Container[tuple[UUID, int]] = ()) -> None:
        """Give up the promise for the partitions that have no other replica, except those in `spared`."""
        self._unfinished = [broker]
        for topic, index, partition in self._states.state.partitions():
            history = self._replicas.histories.get((topic.name, index))
            if history is not None and partition.replicas == (broker.id,) and (topic.id, index) not in spared:
                history.forfeited = True

    async def accept_losses(self) -> None:
        """Bring the lost partitions online. A partition with records may be lost only if a fault has taken them."""
        state = self._states.state
        for each in (offline := state.parts.lost_partitions.offline()):
            history = self._replicas.histories.get(
                (state.topics_by_id[each.loss.topic_id].name, each.loss.partition)
            )
            if history is not None:
                history.require(not history.end, "offline without a loss", str(each))
        if offline:
            with suppress(KafkaError):
                await self._sim.client.ask_controller(AcceptLossRequest())
                self._counts["losses accepted"] += 1

    async def add_missing_replicas(self) -> None:
        """Give a third replica to each damaged partition with two, as its broker asks: no repair stops the writes."""
        sim = self._sim
        for topic, index, view in self._states.state.partitions():
            holders = [sim[id] for id in view.replicas]
            reported = view.condition is not None and bool(view.condition.repairs)
            damaged = reported or any(has_damaged_segment(each, (topic.name, index)) for each in holders)
            if len(holders) == 2 and damaged:
                with suppress(KafkaError):
                    replicas = [*view.replicas, sim.others(*holders)[0].id]
                    await sim.client.reassign(topic.name, index, replicas, at=sim.client.any_broker())

    def _restart(self, broker: SimBroker) -> None:
        """Start a damaged or restored broker again, after the fix that its error names."""
        error = str(broker.error)
        if self._unfinished == [broker] and (old := OLD_COPY.search(error)):
            self._counts["files removed by the operator"] += 1
            broker.remove(old[1])
            return broker.start()
        if not broker.damaged:
            return
        self._exits_left[broker] -= 1
        require(self._exits_left[broker] >= 0, f"ends again and again: {broker}: {error}")
        if START_AGAIN.search(error):
            self._counts["restarts after damage"] += 1
        elif named := REMOVE_FILE.search(error):
            self._counts["files removed by the operator"] += 1
            broker.remove(named[1])
        elif EMPTY_DIRECTORY.search(error):
            self._counts["disks replaced by the operator"] += 1
            self.note_loss(broker)
            broker.wipe()
        else:
            raise Violation(f"no fix for the damage is named: {broker}: {error}")
        broker.start()


def is_complete(broker: SimBroker) -> bool:
    """Return whether a broker serves, has its vote, is in the in-sync set of all its partitions, and repairs none."""
    if not broker.serving or broker.node.cluster.status.learning:
        return False
    return all(
        broker.id in each.isr and not (each.condition and broker.id in each.condition.repairs)
        for _, _, each in broker.state.partitions()
        if broker.id in each.replicas
    ) and not any(name.endswith("-damaged") for name in broker.disk.list(DATA_DIR))

"""`Stage`: a cluster's state with a controller's `Policy`, and brokers that copy when the test says so."""

from __future__ import annotations

from collections import Counter
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster.moves.policy import Policy
from kbroker.cluster.moves.room import Usage
from kbroker.cluster.placement import place
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.voters import Voters
from kbroker.config import Settings
from kbroker.cooperative import run_now
from tests.support.states import Scene

DISK_BYTES = 1 << 40
ROUNDS_MAX = 500


class Stage(Scene):
    """Brokers 0 to len(racks) - 1, and no topic."""

    def __init__(self, racks=(None,) * 5, options=None):
        super().__init__((0,), brokers=1)
        self.apply(c.DeleteTopics([self.state.topics["t"].id]))
        for id, rack in enumerate(racks):
            self.restart(id, rack=rack)
        self.settings = Settings(options or {})
        self.size_bytes = 0  # of each partition
        self.free_bytes = {}  # where a disk is not empty
        self.now = 0.0
        self.warnings = []
        self.copies = 0  # of replicas so far
        self.replace_controller()

    def replace_controller(self):
        upkeep = Upkeep(self.state, self.settings, voters=Voters([0]), now=self.now)
        self.policy = Policy(self.state, self.settings, upkeep.due_elections)

    def create(self, name, replicas, configs=None):
        self.apply(
            c.CreateTopics([c.NewTopic(name, UUID(int=len(self.state.topics) + 2), replicas, configs or {})])
        )

    def create_on(self, brokers, name, partitions, factor, start=0):
        chosen = [self.state.brokers[id] for id in brokers]
        self.create(name, place(chosen, partitions=partitions, replication_factor=factor, start=start))

    def replicas(self, name="t"):
        return [each.replicas for each in self.state.topics[name].partitions]

    def counts(self):
        return Counter(id for _, _, each in self.state.partitions() for id in each.replicas)

    def leaders(self):
        return Counter(each.leader for _, _, each in self.state.partitions())

    def moving(self):
        return [(topic, index, each) for topic, index, each in self.state.partitions() if each.reassignment]

    def usage(self):
        sizes = {id: {} for id in self.state.unfenced}
        for topic, index, each in self.state.partitions():
            for id in self.state.shown_isr(each):
                sizes[id].setdefault(topic.name, {})[index] = self.size_bytes
        return {id: Usage(DISK_BYTES, self.free_bytes.get(id, DISK_BYTES), of) for id, of in sizes.items()}

    def round(self):
        """Let the controller plan once, and apply its command. Return whether there was one."""
        run_now(self.policy.survey(self.now))
        decisions = (
            run_now(self.policy.decide(self.usage(), self.now)) if self.policy.has_work(self.now) else []
        )
        self.warnings += [each.facts["why"] for each in decisions if each.command is None]
        for each in decisions:
            if each.command is not None:
                self.apply(each.command)
        return any(each.command for each in decisions)

    def copy(self, moves):
        """Let the new replicas of these moves catch up."""
        for topic, index, each in moves:
            new = [id for id in each.adding if id in self.state.unfenced]
            self.copies += len(new)
            joining = tuple((id, self.epoch(id)) for id in new)
            self.apply(
                c.AlterInSync(
                    each.leader, [c.InSyncChange(topic.id, index, each.version, (*each.isr, *new), joining)]
                )
            )

    def settle(self, choose=lambda moves: moves):
        """Plan and copy until the controller has nothing more to do. `choose` picks the moves that end in a round."""
        for _ in range(ROUNDS_MAX):
            if not self.round() and not self.moving():
                return
            self.copy(choose(self.moving()))
        raise AssertionError("the moves do not end")

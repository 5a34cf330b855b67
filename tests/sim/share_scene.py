"""`Scene`: a share group in a simulated cluster, with its leader and its share coordinator on chosen brokers."""

from __future__ import annotations

from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError
from tests.sim.replicated import place
from tests.sim.runs.sharers import GROUP, SimSharer
from tests.support.raw_share import configure_request

OPTIONS = {"share.coordinator.state.topic.num.partitions": "1", "offsets.topic.num.partitions": "1"}
TP = ("t", 0)


class Scene:
    """Five records in "t", which anne has acquired."""

    def __init__(self, sim, *, leader, share_coordinator):
        self.sim = sim
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[leader]))
        sim.wait(sim.client.produce(*TP, *[b"job"] * 5))
        sim.wait(
            sim.client.call(configure_request(GROUP, auto_offset_reset="earliest"), lambda a: a.responses[0])
        )
        self.anne = self.member("anne")
        place(sim, SHARE_STATE_TOPIC, share_coordinator)
        assert dict.fromkeys(range(5), 1) == self.take(self.anne)

    def member(self, name, group=GROUP):
        member = SimSharer(self.sim.new_client(name), name, group)
        while not self.sim.wait(member.client.retry(lambda: member.heartbeat("t"))):
            self.sim.run(0.5)
        return member

    def take(self, member):
        async def fetch():
            if got := await member.fetch(TP, await member.client.leader(*TP)):
                return got
            raise KafkaError(E.REQUEST_TIMED_OUT)

        return self.sim.wait(member.client.retry(fetch))

    def acknowledge(self, member, verdicts, at=None):
        try:
            self.sim.wait(member.acknowledge(TP, at or self.sim.leader_of(*TP), verdicts))
        except KafkaError as error:
            return error.code
        return E.NONE

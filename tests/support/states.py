"""A `ClusterState` with brokers and one topic, and short names for the commands that change them."""

from __future__ import annotations

from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.state import ClusterState

TOPIC_ID = UUID(int=1)


class Scene:
    """Unfenced brokers 0 to `brokers` - 1, and the topic t with one partition on each of `replicas`."""

    def __init__(self, *replicas, brokers=3, configs=None):
        self.state = ClusterState()
        for id in range(brokers):
            self.restart(id)
        self.apply(c.CreateTopics([c.NewTopic("t", TOPIC_ID, replicas, configs or {})]))

    @property
    def partition(self):
        return self.state.topics["t"].partitions[0]

    def apply(self, command):
        result, self.change = self.state.apply(c.decode(c.encode(command)))
        return result

    def epoch(self, id):
        return self.state.brokers[id].epoch

    def register(self, id, *, directory=0, **fields):
        fields = {"feature_level": features.LEVEL, "fenced": True, "session_ms": 3000} | fields
        self.apply(c.RegisterBroker(id, UUID(int=directory), UUID(int=0), [], **fields))

    def restart(self, id, **fields):
        self.register(id, **fields)
        self.unfence(id)

    def fence(self, *ids, stopping=False):
        for id in ids:
            self.apply(c.FenceBroker(id, self.epoch(id), stopping))

    def unfence(self, id):
        self.apply(c.UnfenceBroker(id, self.epoch(id)))

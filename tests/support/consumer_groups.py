"""Members of the consumer protocol for a `GroupBroker`: each heartbeat is sent by hand."""

from __future__ import annotations

from kbroker.errors import ErrorCode
from kbroker.groups.consumer.events import ConsumerHeartbeat
from kbroker.groups.kinds import CONSUMER
from tests.support.groups import GroupBroker

AT_ONCE = {"group.consumer.assignment.interval.ms": "0"}
SESSION_MS, REBALANCE_MS = 45_000, 30_000


def consumer_house(partitions=6, settings=None, **more):
    """Return a coordinator that assigns without delay, with the topic "t"."""
    house = GroupBroker(settings=AT_ONCE | (settings or {}), **more)
    house.create("t", partitions)
    return house


def tps_of(house, partitions):
    """Return partitions by topic id as a set of topic names and numbers."""
    name_of = house.groups.env.topics.name_of
    return {(name_of(topic_id), each) for topic_id, some in partitions.items() for each in some}


class Consumer:
    """Remembers the epoch and the assignment of its last answer."""

    def __init__(self, house, member_id, group="g", **subscription):
        self.house = house
        self.id = member_id
        self.group = group
        self.subscription = (
            subscription if "pattern" in subscription else {"topics": frozenset("t")} | subscription
        )
        self.epoch = 0
        self.assignment = {}
        self.responses = []

    @property
    def partitions(self):
        """The numbers of its partitions."""
        return sorted(each for some in self.assignment.values() for each in some)

    def send(self, **fields):
        """Send a heartbeat, and let nothing else happen."""
        request = ConsumerHeartbeat(self._take, self.id, fields.pop("epoch", self.epoch), **fields)
        self.house.groups.handle(self.group, request, CONSUMER)

    def _take(self, response):
        self.responses.append(response)
        if not response.error:
            self.epoch = response.epoch
            self.assignment = self.assignment if response.assignment is None else response.assignment

    def beat(self, **fields):
        """Send a heartbeat, and return its answer."""
        count = len(self.responses)
        self.send(**fields)
        self.house.settle()
        return self.responses[count]

    def join_fields(self):
        return {"epoch": 0, "rebalance_timeout_ms": REBALANCE_MS, "owned": {}, **self.subscription}

    def join(self):
        """Join, and return itself."""
        response = self.beat(**self.join_fields())
        assert ErrorCode.NONE == response.error, response
        return self

    def acknowledge(self):
        """Say that it owns just its assignment."""
        return self.beat(owned=self.assignment)


def converge(*members):
    """Let members send heartbeats until each has its target."""
    for _ in range(3):
        for member in members:
            assert ErrorCode.NONE == member.acknowledge().error


def state_of(house, group="g"):
    return house.groups.group(group).state

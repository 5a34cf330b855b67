"""Members of a streams group for a `GroupBroker`: each heartbeat is sent by hand."""

from __future__ import annotations

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode
from kbroker.groups.kinds import STREAMS
from kbroker.groups.streams.events import StreamsHeartbeat
from kbroker.groups.streams.member import NO_TASKS, Assignment
from kbroker.groups.streams.topology import checked
from tests.support.groups import GroupBroker
from tests.support.raw_streams import subtopology

AT_ONCE = {"group.streams.assignment.interval.ms": "0", "group.streams.initial.rebalance.delay.ms": "0"}
SESSION_MS, REBALANCE_MS = 45_000, 30_000


def topology_of(*subtopologies, epoch=0):
    return run_now(checked(epoch, subtopologies))


COUNTING = topology_of(subtopology("0", ["t"], changelogs=["log"]))


def streams_house(partitions=6, standbys=0, settings=None, **more):
    """Return a coordinator that assigns without delay, with the topics of COUNTING."""
    given = AT_ONCE | {"group.streams.num.standby.replicas": str(standbys)} | (settings or {})
    house = GroupBroker(settings=given, **more)
    for name in ("t", "log"):
        house.create(name, partitions)
    return house


def pairs(tasks):
    return sorted((id, each) for id, some in tasks.items() for each in some)


def as_assignment(held):
    return Assignment(*({id: frozenset(some) for id, some in role.items()} for role in held))


class Streamer:
    """Remembers the epoch and the assignment of its last answer."""

    def __init__(self, house, member_id, group="g", **joining):
        self.house = house
        self.id = member_id
        self.group = group
        self.joining = {
            "topology": COUNTING,
            "process_id": member_id,
            "rebalance_timeout_ms": REBALANCE_MS,
        } | joining
        self.epoch = 0
        self.assignment = NO_TASKS

    @property
    def active(self):
        """The partitions of its active tasks."""
        return [each for _, each in pairs(self.assignment.active)]

    @property
    def standby(self):
        return [each for _, each in pairs(self.assignment.standby)]

    def send(self, to, epoch, **fields):
        """Send a heartbeat, and let nothing else happen."""
        self.house.groups.handle(self.group, StreamsHeartbeat(to, self.id, epoch, **fields), STREAMS)

    def ask(self, epoch, **fields):
        """Send a heartbeat, and return its answer without following it."""
        responses = []
        self.send(responses.append, epoch, **fields)
        self.house.settle()
        return responses[0]

    def beat(self, **fields):
        """Send a heartbeat, and return its answer."""
        response = self.ask(fields.pop("epoch", self.epoch), **fields)
        if not response.error:
            self.epoch = response.epoch
            self.assignment = (
                self.assignment if response.assignment is None else as_assignment(response.assignment)
            )
        return response

    def try_to_join(self):
        return self.beat(epoch=0, owned=NO_TASKS, **self.joining)

    def join(self):
        """Join, and return itself."""
        response = self.try_to_join()
        assert ErrorCode.NONE == response.error, response
        return self

    def acknowledge(self):
        """Say that it runs just its assignment."""
        return self.beat(owned=self.assignment)

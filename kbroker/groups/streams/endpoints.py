"""`Endpoints`: the partitions that each endpoint of a streams group serves, for interactive queries. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf

from kbroker.cooperative import Work
from kbroker.groups.events import Now
from kbroker.groups.streams.member import Endpoint, Held, Member
from kbroker.groups.streams.topology import Topology, inputs_of

Partitions = dict[str, set[int]]  # by topic
Served = tuple[Partitions, Partitions]  # the inputs of active tasks, and of standbys

# Time between two lists of all endpoints to a member that asks often while it waits for tasks.
LIST_PAUSE_S = 1.0

_EPOCHS = 2**31


class Host:
    """A member with an endpoint, at one moment. All answers that list it share the work of finding its partitions."""

    __slots__ = ("_counts", "_served", "_topology", "endpoint", "tasks")

    def __init__(
        self, endpoint: Endpoint, tasks: Held, topology: Topology, counts: Mapping[str, int]
    ) -> None:
        self.endpoint = endpoint
        self.tasks = tasks
        self._topology = topology
        self._counts = counts  # of partitions, by topic
        self._served: Served | None = None

    def served(self) -> Work[Served]:
        """Return the partitions that its tasks read. An input may have fewer partitions than there are tasks."""
        if self._served is None:
            served: Served = {}, {}
            for tasks, partitions in zip(self.tasks, served, strict=True):
                for id, numbers in tasks.items():
                    subtopology = self._topology.subtopologies.get(id)
                    for topic in () if subtopology is None else inputs_of(subtopology):
                        count = self._counts.get(topic, 0)
                        if some := [number for number in numbers if number < count]:
                            partitions.setdefault(topic, set()).update(some)
                        yield 1 + len(numbers) // 20
            self._served = served
        return self._served


def partitions_by_endpoint(hosts: Iterable[Host]) -> Work[dict[Endpoint, Served]]:
    """List each endpoint once: the threads of a process share theirs. Yields how many items it has done."""
    found: dict[Endpoint, Served] = {}
    for host in hosts:
        served = yield from host.served()
        for own, merged in zip(served, found.setdefault(host.endpoint, ({}, {})), strict=True):
            for topic, some in own.items():
                merged.setdefault(topic, set()).update(some)
            yield 1 + len(own)
    return found


class Endpoints:
    """The hosts of one group. Their epoch is not written to the log, as in Kafka."""

    __slots__ = ("_counts", "_hosts", "_listed_at", "_topology", "epoch")

    def __init__(self, topology: Topology, counts: Mapping[str, int], now: Now) -> None:
        # Members must not take the list of an earlier coordinator for this one's. The clock runs faster than the epoch.
        self.epoch = now.wall_ms % _EPOCHS
        self._topology = topology
        self._counts = counts
        self._hosts: dict[str, Host] = {}  # by member id
        self._listed_at: dict[str, float] = {}  # by member id

    def put(self, member: Member) -> None:
        """Take a member's present endpoint and tasks."""
        endpoint, tasks, host = member.profile.endpoint, member.current.assigned, self._hosts.get(member.id)
        if endpoint is None:
            self._drop_host(member.id)
        elif host is None or (host.endpoint, host.tasks) != (endpoint, tasks):
            self._hosts[member.id] = Host(endpoint, tasks, self._topology, self._counts)
            self._advance()

    def remove(self, member_id: str) -> None:
        """Forget a member."""
        self._drop_host(member_id)
        self._listed_at.pop(member_id, None)

    def follow(self, topology: Topology, counts: Mapping[str, int]) -> None:
        """Take the group's present topology, and the numbers of partitions of its topics."""
        if topology is not self._topology or counts is not self._counts:
            self._topology, self._counts = topology, counts
            self._hosts = {
                id: Host(each.endpoint, each.tasks, topology, counts) for id, each in self._hosts.items()
            }
            self._advance()

    def list_for(self, member_id: str, now: Now, *, may_wait: bool) -> list[Host] | None:
        """Return all hosts. None if the member `may_wait`, and has just been given them."""
        if may_wait and now.monotonic < self._listed_at.get(member_id, -inf) + LIST_PAUSE_S:
            return None
        self._listed_at[member_id] = now.monotonic
        return list(self._hosts.values())

    def _drop_host(self, member_id: str) -> None:
        if self._hosts.pop(member_id, None) is not None:
            self._advance()

    def _advance(self) -> None:
        self.epoch = (self.epoch + 1) % _EPOCHS

"""Streams groups: the time until a member that joins a running application has its tasks."""

from __future__ import annotations

import contextlib
import heapq
import statistics
import time
from typing import Any

from bench import client, group_load
from bench.common import Bench, running
from bench.stalls.stage import Connection
from kbroker.protocol.messages import streams_groups as sg

GROUPS, PARTITIONS = 20, 6
INTERVAL_S = 5.0  # the default of both brokers
SETTLED_S = 12.0  # by then each first member has had its tasks for longer than the assignment interval
SECONDS_MAX = 60.0


class Member:
    """A member that runs its tasks at once, and says so with its next heartbeat, as Java's client does."""

    def __init__(self, group: str, name: str, subtopologies: list[sg.Subtopology], process: str = "") -> None:
        self.tasks = 0  # active ones
        self.request = sg.StreamsGroupHeartbeatRequest(
            group_id=group,
            member_id=name,
            rebalance_timeout_ms=300_000,
            topology=sg.Topology(subtopologies=subtopologies),
            process_id=process or name,
            user_endpoint=sg.Endpoint(host=process or name, port=80),
            active_tasks=[],
            standby_tasks=[],
            warmup_tasks=[],
        )

    def take(self, response: Any) -> float:
        """Follow a response. Return the seconds until the next heartbeat."""
        self.request = sg.StreamsGroupHeartbeatRequest(
            group_id=self.request.group_id,
            member_id=self.request.member_id,
            member_epoch=response.member_epoch,
            endpoint_information_epoch=response.endpoint_information_epoch,
            active_tasks=response.active_tasks,
            standby_tasks=response.standby_tasks,
            warmup_tasks=response.warmup_tasks,
        )
        if response.active_tasks is None:
            return float(response.heartbeat_interval_ms / 1000)
        self.tasks = sum(len(each.partitions) for each in response.active_tasks)
        return 0.0


def streams_groups(bench: Bench, name: str) -> None:
    """Let a second member join each of twenty groups, at moments that are spread over the first one's interval."""
    with running(bench.new_peer(name)) as peer, contextlib.closing(Connection(peer.plain)) as connection:
        client.create_topic(peer.plain, "input", PARTITIONS)
        topology = [sg.Subtopology(subtopology_id="0", source_topics=["input"])]
        members = [Member(f"app-{n}", who, topology) for who in ("first", "second") for n in range(GROUPS)]
        for member in members[:GROUPS]:
            group_load.find_coordinator(peer.plain, member.request.group_id)
        start = time.monotonic()
        joins = [start] * GROUPS + [
            start + SETTLED_S + INTERVAL_S * (n + 0.5) / GROUPS for n in range(GROUPS)
        ]
        due, waited = [(at, number) for number, at in enumerate(joins)], dict[int, float]()
        while len(waited) < GROUPS:
            at, number = heapq.heappop(due)
            if at > start + SECONDS_MAX:
                raise TimeoutError("a member does not get its tasks")
            time.sleep(max(0.0, at - time.monotonic()))
            pause = members[number].take(connection.insist(members[number].request))
            heapq.heappush(due, (time.monotonic() + pause, number))
            if number >= GROUPS and members[number].tasks == PARTITIONS // 2:
                waited.setdefault(number, time.monotonic() - joins[number])
    bench.put(name, "streams_join", statistics.mean(waited.values()))
    bench.told(name, "streams_join")

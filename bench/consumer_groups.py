"""Groups of the consumer protocol: the CPU of a heartbeat, and the longest turn while a large group is assigned."""

from __future__ import annotations

import contextlib
import socket
import struct
import time

from bench import client, group_load
from bench.brokers import Meter, Peer
from bench.common import Bench, running
from bench.frames import compact, frame
from bench.turns import Probe

CONSUMER_GROUP_HEARTBEAT = 68
CONNECTIONS = 20
MEMBERS = 1_000
TOPICS, PARTITIONS = 100, 100
BEATS_PER_SECOND = 5_000
INTERVAL_MS = 5_000  # of a member that waits for nothing
SETTLE_SECONDS_MAX = 60.0
NULL = b"\0"


class Member:
    """A member as bytes. It owns at once what it is assigned."""

    def __init__(self, group: str, name: str, topics: list[str], assignor: str = "uniform") -> None:
        self.epoch = 0
        self._names = compact(group.encode()) + compact(name.encode())
        subscription = bytes([len(topics) + 1]) + b"".join(compact(each.encode()) for each in topics)
        self._joining = (
            struct.pack(">i", 300_000) + subscription + NULL + compact(assignor.encode()) + b"\x01"
        )
        self._owned = NULL

    def request(self) -> bytes:
        """Return the next ConsumerGroupHeartbeat v1."""
        fields = struct.pack(">i", -1) + NULL * 3 + self._owned if self.epoch else self._joining
        body = self._names + struct.pack(">i", self.epoch) + NULL * 2 + fields + b"\0"
        return frame(CONSUMER_GROUP_HEARTBEAT, 1, body, flexible=True)

    def take(self, response: bytes) -> bool:
        """Follow an answer, and tell whether it had no news."""
        if error := struct.unpack_from(">h", response, 13)[0]:
            raise RuntimeError(f"a heartbeat got error {error}")
        at = 16 + response[16]  # behind the member id
        before, (self.epoch, interval_ms, assigns) = self.epoch, struct.unpack_from(">iib", response, at)
        self._owned = response[at + 9 : -2] if assigns > 0 else NULL
        return (before, INTERVAL_MS, NULL) == (self.epoch, interval_ms, self._owned)


def consumer_groups(bench: Bench, name: str) -> None:
    """Measure heartbeats on both brokers, and the turns of kbroker."""
    probe = None if name == "kafka" else "turns"
    with running(bench.new_peer(name)) as peer, contextlib.ExitStack() as stack:
        _heartbeats(bench, peer, _connect(peer, stack))
    bench.told(name, "heartbeat_cpu")
    if probe is None:
        return
    with running(bench.new_peer(name, probe=probe)) as peer, contextlib.ExitStack() as stack:
        topics = [f"assigned-{number}" for number in range(TOPICS)]
        client.create_topics(peer.plain, dict.fromkeys(topics, PARTITIONS))
        socks = _connect(peer, stack)
        _settle(socks, [Member("warm", "m", topics[:1])])
        Probe(peer.pid).report()  # of the start, which imports modules
        for group, assignor, unequal in (
            ("equal", "uniform", 0),
            ("range", "range", 0),
            ("unequal", "uniform", 50),
        ):
            members = [Member(group, f"m{n}", topics[n % (unequal + 1) :], assignor) for n in range(MEMBERS)]
            _settle(socks, members)
        bench.put(name, "assignment_turn", Probe(peer.pid).report().longest * 1e3)
    bench.told(name, "assignment_turn")


def _connect(peer: Peer, stack: contextlib.ExitStack) -> list[socket.socket]:
    for number in range(50):  # until all partitions of the groups' topic surely serve
        group_load.find_coordinator(peer.plain, f"beats-{number}")
    return [stack.enter_context(peer.plain.connect()) for _ in range(CONNECTIONS)]


def _heartbeats(bench: Bench, peer: Peer, socks: list[socket.socket]) -> None:
    """Each group has one member, so all answers are equal."""
    client.create_topic(peer.plain, "beats", 10)
    members = [Member(f"beats-{number}", "m", ["beats"]) for number in range(MEMBERS)]
    _settle(socks, members)
    sent = [member.request() for member in members]
    response = client.ask(peer.plain, sent[0])
    warm_seconds = bench.seconds * (8 if peer.name == "kafka" else 0.5)
    group_load.by_the_clock(
        socks, sent, response=response, per_second=2 * BEATS_PER_SECOND, seconds=warm_seconds
    )
    for _ in range(bench.rounds):
        meter = Meter(peer)
        run = group_load.by_the_clock(
            socks, sent, response=response, per_second=BEATS_PER_SECOND, seconds=bench.seconds
        )
        bench.put(peer.name, "heartbeat_cpu", meter.cpu_s() / run.requests * 1e6)
        bench.put_run(peer.name, "heartbeat_cpu", run)


def _settle(socks: list[socket.socket], members: list[Member]) -> None:
    """Let all members send heartbeats, one on each connection at a time, until none has news."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    settled = [False]
    while not all(settled):
        if time.monotonic() > deadline:
            raise TimeoutError("the group does not settle")
        settled = []
        for at in range(0, len(members), len(socks)):
            turn = list(zip(socks, members[at : at + len(socks)], strict=False))
            for sock, member in turn:
                sock.sendall(member.request())
            settled += [member.take(client.read_response(sock)) for sock, member in turn]

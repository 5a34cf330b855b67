"""The cost of authorization: the CPU time that an authorizer with 10,000 ACLs adds to a request."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Iterator
from dataclasses import replace

from bench import client, frames, secured
from bench.brokers import Peer
from bench.common import Bench, check_produce, running
from bench.scrape import STARTS, loop_cpu_ns
from bench.secured import LITERAL, PREFIXED, TOPIC

ACLS = 10_000
# Many short runs in turns: the difference is far smaller than the machine's drift.
PAIRS, BURSTS, IN_FLIGHT = 48, 16, 10
DENIED = 29
# The client is no super user. It may create the ACLs because none names the cluster.
CONFIG = {
    "authorizer.class.name": secured.AUTHORIZER,
    "allow.everyone.if.no.acl.found": "true",
    "kbroker.audit.log": "off",
}


def authorization(bench: Bench, name: str) -> None:
    """Send requests in turns to two brokers of one build, with an authorizer and without."""
    produce = frames.produce("used", 0, frames.batch(1, 100).data)
    requests = {
        "acl_fetch": frames.fetch("used", 0, 0, max_bytes=1),
        "acl_produce": produce,
        # a byte behind the request keeps it from the pass
        "acl_produce_common": struct.pack(">i", len(produce) - 3) + produce[4:] + b"\1",
    }
    beside = replace(bench, folder=bench.folder / "authorization")
    for _ in range(bench.rounds * STARTS):
        with (
            running(bench.new_peer(name)) as without,
            running(beside.new_peer(name, config=CONFIG)) as checked,
        ):
            _create_acls(checked.plain)
            for peer in (without, checked):
                client.create_topic(peer.plain, "used", 1)
                check_produce(peer.plain, "used", produce)
            for key, frame in requests.items():
                for added in _added_us(without, checked, frame):
                    bench.put(name, key, added)
    bench.told(name, *requests)


def _added_us(without: Peer, checked: Peer, frame: bytes) -> Iterator[float]:
    """Yield the difference of each pair of runs. A connection's first decision is not in them."""
    with without.plain.connect() as first, checked.plain.connect() as second:
        socks = {without: first, checked: second}
        for sock in socks.values():
            sock.sendall(frame)
        [size] = {len(client.read_answer(sock)) for sock in socks.values()}
        for pair in range(PAIRS):
            order = (without, checked) if pair % 2 else (checked, without)
            took = {peer: _cpu_us(peer, socks[peer], frame, size) for peer in order}
            yield took[checked] - took[without]


def _cpu_us(peer: Peer, sock: socket.socket, frame: bytes, answer_size: int) -> float:
    before = loop_cpu_ns(peer)
    with sock.makefile("rb") as answers:
        for _ in range(BURSTS):
            sock.sendall(frame * IN_FLIGHT)
            if len(answers.read(answer_size * IN_FLIGHT)) != answer_size * IN_FLIGHT:
                raise RuntimeError("the broker closed the connection")
    time.sleep(0.001)  # the kernel counts the time of a thread when it stops running
    return (loop_cpu_ns(peer) - before) / (BURSTS * IN_FLIGHT) / 1000


def _create_acls(address: client.Address) -> None:
    """Allow the client the prefix of its topic, among literal and prefixed ACLs of other users."""
    acls = [(f"team-{n}", PREFIXED if n % 2 else LITERAL, f"user-{n % 500}") for n in range(ACLS - 1)]
    secured.allow(address, [(TOPIC, *acl) for acl in [*acls, ("use", PREFIXED, "ANONYMOUS")]])
    answer = client.ask(address, frames.produce("team-0", 0, frames.batch(1, 100).data))
    if frames.produce_error("team-0", answer) != DENIED:
        raise RuntimeError("the ACLs are not in force")

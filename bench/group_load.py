"""Loads of groups: the wait for a coordinator, and requests at an even pace from one thread."""

from __future__ import annotations

import select
import socket
import time

from bench import group_frames as gf
from bench.client import Address, ask, read_response
from bench.generator import SILENCE_S_MAX, Run, Stopwatch

UNKNOWN_MEMBER_ID = 25


def find_coordinator(address: Address, group: str) -> None:
    """Wait until it serves: it knows then that nobody is nobody's member."""
    deadline = time.monotonic() + SILENCE_S_MAX
    while gf.error_of(ask(address, gf.find_coordinator(group))) or (
        gf.error_of(ask(address, gf.heartbeat(group, 0, "nobody"))) != UNKNOWN_MEMBER_ID
    ):
        if time.monotonic() > deadline:
            raise TimeoutError("there is no coordinator")
        time.sleep(0.05)


def by_the_clock(
    socks: list[socket.socket], sent_frames: list[bytes], *, response: bytes, per_second: int, seconds: float
) -> Run:
    """`per_second` requests, evenly, in turn over frames and connections; each response must be `response`."""
    count = int(per_second * seconds)
    size = sum(map(len, sent_frames)) // len(sent_frames)
    expected, got = dict.fromkeys(socks, 0), dict.fromkeys(socks, 0)
    by_fd = {sock.fileno(): sock for sock in socks}
    sent = completed = 0
    with select.epoll() as epoll:
        for fd in by_fd:
            epoll.register(fd, select.EPOLLIN)
        watch = Stopwatch()
        while completed < count:
            due = min(count, int((time.perf_counter() - watch.wall) * per_second) + 1)
            while sent < due:
                sock = socks[sent % len(socks)]
                sock.sendall(sent_frames[sent % len(sent_frames)])
                expected[sock] += 1
                sent += 1
            wait = watch.wall + sent / per_second - time.perf_counter() if sent < count else SILENCE_S_MAX
            ready = epoll.poll(max(0.0, wait))
            if not ready and sent == count:
                raise TimeoutError(f"{count - completed} requests were not answered")
            for fd, _ in ready:
                sock = by_fd[fd]
                if read_response(sock) != response:
                    raise RuntimeError("an unexpected answer")
                got[sock] += 1
                completed += 1
        return watch.run(completed, completed * size)

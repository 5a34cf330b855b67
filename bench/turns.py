"""Run kbroker's command line, and measure the CPU time of the loop's thread between two looks at its sockets.

`python turns.py MODE ARGS...`, in the folder of a build. `Probe` talks to that process. The modes:

turns     a turn is all of that time
details   decoding of requests and garbage collections are counted apart, and the broker's clock can be set ahead
profile   as details, and the longest turn is sampled
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import runpy
import select
import selectors
import signal
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any, NamedTuple

RESPONSE_S_MAX = 120
SAMPLE_SECONDS = 0.002
DAY_SECONDS = 86_400
FRAMES_SHOWN, PLACES_SHOWN = 4, 5


class Turns(NamedTuple):
    """The loop's turns since the last report. Times are CPU seconds."""

    longest: float
    decoding: float  # the most in one turn
    collection: float  # the most in one turn
    total: float  # with decoding and collections
    places: list[str]  # the most frequent samples of the longest turn


class Probe:
    """The bench's side of a broker that runs under this program."""

    def __init__(self, pid: int) -> None:
        self._address = _address_of(pid)

    def report(self) -> Turns:
        """Return the turns since the last report."""
        return Turns(*self._ask("report"))

    def count(self) -> int:
        """Return the number of turns since the start."""
        return self._ask("count")

    def advance(self, seconds: float) -> None:
        """Set the broker's clocks ahead."""
        self._ask("advance", seconds)

    def ring(self, days: int) -> None:
        """Let the timers that are due in so many days run now. The broker's options give each job its own number."""
        if not self._ask("ring", days):
            raise RuntimeError(f"the broker has no timer that is due in {days} days")

    def _ask(self, *command: object) -> Any:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(RESPONSE_S_MAX)
            sock.bind("")  # the system chooses an address for the answer
            sock.sendto(json.dumps(command).encode(), self._address)
            return json.loads(sock.recv(1 << 16))


def _address_of(pid: int) -> str:
    return f"\0kbroker-turns-{pid}"


class TimedEpoll:
    """An epoll object that knows the longest CPU time between two calls of `poll`."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._woke_at = self._reported_at = self._collecting_since = time.thread_time()
        self._decoding = self._collecting = 0.0  # in this turn
        self._samples: list[str] = []  # of this turn
        self._longest = self._decoding_max = self._collecting_max = 0.0
        self._places: list[str] = []
        self.turns = 0

    def __getattr__(self, name: str) -> object:
        return getattr(self._epoll, name)

    def poll(self, timeout: float, events_max: int) -> list[tuple[int, int]]:
        self._end_turn()
        events = self._epoll.poll(timeout, events_max)
        self._begin_turn()
        return events

    def _begin_turn(self) -> None:
        self._decoding = self._collecting = 0.0
        self._samples = []
        self._woke_at = time.thread_time()

    def _end_turn(self) -> None:
        own = time.thread_time() - self._woke_at - self._decoding - self._collecting
        if own > self._longest:
            self._longest, self._places = own, self._samples[:]
        self._decoding_max = max(self._decoding_max, self._decoding)
        self._collecting_max = max(self._collecting_max, self._collecting)
        self.turns += 1

    def report(self) -> Turns:
        self._end_turn()
        places = [f"{times:4} {place}" for place, times in Counter(self._places).most_common(PLACES_SHOWN)]
        total = time.thread_time() - self._reported_at
        turns = Turns(self._longest, self._decoding_max, self._collecting_max, total, places)
        self._longest = self._decoding_max = self._collecting_max = 0.0
        self._reported_at = time.thread_time()
        self._begin_turn()
        return turns

    def decode(self, decoder: Callable[[memoryview], object], request: memoryview) -> object:
        began = time.thread_time() - self._collecting
        try:
            return decoder(request)
        finally:
            self._decoding += time.thread_time() - self._collecting - began

    def on_collection(self, phase: str, _: object) -> None:
        if asyncio._get_running_loop() is None:  # another thread collects
            return
        if phase == "start":
            self._collecting_since = time.thread_time()
        else:
            self._collecting += time.thread_time() - self._collecting_since

    def sample(self, _: int, frame: FrameType | None) -> None:
        places = []
        while frame is not None and len(places) < FRAMES_SHOWN:
            if "/kbroker/" in (path := frame.f_code.co_filename):
                places.append(f"{path.rpartition('/kbroker/')[2]}:{frame.f_code.co_name}")
            elif frame.f_code.co_name in ("decode", "on_collection") and path == __file__:
                return
            frame = frame.f_back
        self._samples.append(" < ".join(places))


class Commands:
    """Answers a `Probe`, on the broker's loop."""

    def __init__(self, epoll: TimedEpoll) -> None:
        self._ahead = 0.0
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(_address_of(os.getpid()))
        self._by_name = {
            "report": epoll.report,
            "count": lambda: epoll.turns,
            "advance": self._advance,
            "ring": self._ring,
        }

    def attach(self) -> None:
        """Have the broker's loop read the commands."""
        run_forever = asyncio.SelectorEventLoop.run_forever

        def run(loop: asyncio.SelectorEventLoop) -> None:
            loop.add_reader(self._socket, self._respond)
            run_forever(loop)

        asyncio.SelectorEventLoop.run_forever = run

    def take_clocks(self) -> None:
        """Replace the system's clocks by ones that can be set ahead."""
        monotonic, time_ns = time.monotonic, time.time_ns
        time.monotonic = lambda: monotonic() + self._ahead
        time.time_ns = lambda: time_ns() + int(self._ahead * 1e9)

    def _respond(self) -> None:
        command, sender = self._socket.recvfrom(1 << 10)
        name, *arguments = json.loads(command)
        self._socket.sendto(json.dumps(self._by_name[name](*arguments)).encode(), sender)

    def _advance(self, seconds: float) -> None:
        self._ahead += seconds

    def _ring(self, days: int) -> int:
        loop = asyncio.get_running_loop()
        if hasattr(loop, "timers"):
            pending = [(when, timer, timer.call) for when, _, timer in loop.timers.heap]
        else:  # releases before 0.23.0 use asyncio's timers
            pending = [(timer.when(), timer, timer._callback) for timer in loop._scheduled]
        due = [
            (timer, call)
            for when, timer, call in pending
            if call is not None and round((when - loop.time()) / DAY_SECONDS) == days
        ]
        for timer, call in due:
            loop.call_soon(call)
            timer.cancel()
        return len(due)


def _count_apart(epoll: TimedEpoll) -> None:
    from kbroker.protocol import codec

    decoder_of = codec.decoder_of  # the dispatcher, which calls it, is not imported yet
    codec.decoder_of = lambda *message: partial(epoll.decode, decoder_of(*message))
    gc.callbacks.append(epoll.on_collection)


def main() -> None:
    mode, epoll = sys.argv.pop(1), TimedEpoll()
    sys.path[0] = os.getcwd()  # as `python -m` has it
    selectors.EpollSelector._selector_cls = staticmethod(lambda: epoll)
    commands = Commands(epoll)
    commands.attach()
    if mode != "turns":
        commands.take_clocks()
        _count_apart(epoll)
    if mode == "profile":
        # each sample wakes the loop, which reads no wake-ups during a long turn
        signal.set_wakeup_fd = partial(signal.set_wakeup_fd, warn_on_full_buffer=False)
        signal.signal(signal.SIGPROF, epoll.sample)
        signal.setitimer(signal.ITIMER_PROF, SAMPLE_SECONDS, SAMPLE_SECONDS)
    try:
        runpy.run_module("kbroker", run_name="__main__")
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


if __name__ == "__main__":
    main()

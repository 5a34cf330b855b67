"""The end-to-end delay of a quiet client beside a loud one. Each is a franz-go process with a topic of its own."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

from bench import machine
from bench.brokers import Peer
from bench.common import MB, PARTITIONS, Bench, franz_program, put_delays, running, topic
from bench.turns import Probe

QUIET_PER_SECOND = 200
FULL_SPEED = 0
# Records per second of the loud client, by the name of the row; None: there is none.
LOUD = {"alone": None, "20k": 20_000, "100k": 100_000, "full": FULL_SPEED}
# A round is this many times as long as those of other cases: the 99th percentile needs a thousand records, and at full
# speed the kernel's limit on dirty pages must be reached.
LONGER = 2
RAMP_S = 0.5
CLIENT_S_MAX = 600


def neighbours(bench: Bench, name: str) -> None:
    """Measure all rows; kbroker without fsync and with it."""
    probe = None if name == "kafka" else "turns"
    for fsync in (False,) if name == "kafka" else (False, True):
        prefix = "fsync_beside" if fsync else "beside"
        with running(bench.new_peer(name, fsync=fsync, probe=probe)) as peer:
            _warm(peer, bench.seconds * (8 if name == "kafka" else 0.5))
            if probe is not None:
                Probe(peer.pid).report()  # of the start, which imports modules
            for _ in range(bench.rounds):
                for row, rate in LOUD.items():
                    _round(bench, peer, f"{prefix}_{row}", rate, fsync=fsync)
            if probe is not None:
                bench.put(name, f"{prefix}_turn", Probe(peer.pid).report().longest * 1e3)
        bench.told(name, *(key for key in bench.values if key.startswith(prefix)))


def _warm(peer: Peer, seconds: float) -> None:
    """Send enough small and large requests for Kafka's compiler."""
    with (
        topic(peer, "warm-quiet", 1) as quiet,
        topic(peer, "warm-loud", PARTITIONS) as loud,
        _client(peer, quiet, 5_000, timed=True),
        _client(peer, loud, 50_000),
    ):
        time.sleep(seconds)


def _round(bench: Bench, peer: Peer, key: str, rate: int | None, *, fsync: bool) -> None:
    seconds = LONGER * bench.seconds
    os.sync()  # what the round before has left for the disk
    with bench.page_cache(), contextlib.ExitStack() as stack:
        quiet = stack.enter_context(topic(peer, "quiet", 1))
        loud = None if rate is None else stack.enter_context(topic(peer, "loud", PARTITIONS))
        clients = [stack.enter_context(_client(peer, quiet, QUIET_PER_SECOND, timed=True))]
        if loud is not None:
            clients.append(stack.enter_context(_client(peer, loud, rate)))
        time.sleep(RAMP_S)
        for each in clients:
            print(file=each.stdin, flush=True)
        if fsync:
            bare = machine.synced_delays(
                bench.folder, bytes(1024), per_second=QUIET_PER_SECOND, seconds=seconds
            )
            put_delays(bench, peer, f"{key}_bare", bare)
        else:
            time.sleep(seconds)
        results = [_result(each) for each in clients]
    put_delays(bench, peer, key, results[0]["delays"])
    if rate == FULL_SPEED:
        for way in ("written", "read"):
            bench.put(peer.name, f"{key}_{way}", results[1][way] / results[1]["seconds"] / MB)


@contextlib.contextmanager
def _client(peer: Peer, name: str, rate: int, *, timed: bool = False) -> Iterator[subprocess.Popen[str]]:
    """Run a client that writes to topic `name` and reads from it."""
    command = [franz_program(), f"-broker=127.0.0.1:{peer.plain.port}", f"-topic={name}", f"-rate={rate}"]
    command += ["-timed"] if timed else []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        limit = threading.Timer(CLIENT_S_MAX, process.kill)
        limit.start()
        try:
            if process.stdout.readline() != "ready\n":
                raise RuntimeError("the franz-go client did not start; its output is above")
            yield process
        finally:
            limit.cancel()
            process.kill()


def _result(process: subprocess.Popen[str]) -> dict[str, Any]:
    output, _ = process.communicate()
    if process.returncode:
        raise RuntimeError("the franz-go client failed; its output is above")
    return json.loads(output)

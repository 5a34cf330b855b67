"""Transactions per second of 1 and of 16 franz-go producers, and the memory of an idle transactional id."""

from __future__ import annotations

import json
import subprocess
import time
from typing import Any

from bench import client
from bench.brokers import Meter, Peer
from bench.common import Bench, Growth, franz_program, put_delays, running, topic

# As in franz/transactions/main.go.
PARTITIONS, RECORDS, VALUE_BYTES = 3, 100, 1024

PRODUCERS = (1, 16)
IDLE_IDS = 5_000
CONFIG = {"transaction.state.log.num.partitions": "8"}
CLIENT_S_MAX = 600
MARKERS_S_MAX = 30


def transactions(bench: Bench, name: str) -> None:
    """Measure all rows; kbroker without fsync and with it."""
    for fsync in (False,) if name == "kafka" else (False, True):
        prefix = "fsync_txn" if fsync else "txn"
        with running(bench.new_peer(name, fsync=fsync, config=CONFIG)) as peer:
            with topic(peer, "warm", PARTITIONS) as warm:
                seconds = bench.seconds * (8 if name == "kafka" else 0.5)
                _run(peer, warm, producers=max(PRODUCERS), seconds=seconds)
            for turn in range(bench.rounds):
                for producers in PRODUCERS:
                    _round(bench, peer, f"{prefix}{producers}", turn, producers)
    if name != "kafka":  # the size of a JVM says nothing about what it holds
        _memory(bench, name)
    bench.told(name, *(key for key in bench.values if "txn" in key))


def _round(bench: Bench, peer: Peer, key: str, turn: int, producers: int) -> None:
    """Run one round. Afterwards each committed transaction must have its records and markers in the logs."""
    limit = bench.requests_max(RECORDS * VALUE_BYTES)
    with topic(peer, f"{key}-{turn}", PARTITIONS) as name, bench.page_cache():
        meter = Meter(peer)
        result = _run(peer, name, producers=producers, seconds=bench.seconds, transactions=limit)
        bench.put(peer.name, key, len(result["delays"]) / result["seconds"])
        bench.put(peer.name, f"{key}_cpu", meter.cpu_s() / result["committed"] * 1e6)
        put_delays(bench, peer, key, result["delays"])
        expected = result["committed"] * (RECORDS + PARTITIONS)
        deadline = time.monotonic() + MARKERS_S_MAX
        while (found := sum(client.ends(peer.plain, name, PARTITIONS))) != expected:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{expected} records and markers committed, {found} in the log")
            time.sleep(0.05)


def _memory(bench: Bench, name: str) -> None:
    """Each id has committed one record, so the figure includes its producer's state in one partition."""
    with running(bench.new_peer(name, config=CONFIG)) as peer:
        for each in ("warm", "idle"):
            client.create_topic(peer.plain, each, PARTITIONS)
        _run(peer, "warm", producers=max(PRODUCERS), ids=IDLE_IDS // 10)
        grown = Growth(peer)
        _run(peer, "idle", producers=max(PRODUCERS), ids=IDLE_IDS)
        bench.put(name, "txn_id_kb", grown.kb_for(IDLE_IDS))


def _run(peer: Peer, name: str, **flags: float) -> dict[str, Any]:
    command = [franz_program("transactions"), f"-broker=127.0.0.1:{peer.plain.port}", f"-topic={name}"]
    command += [f"-{flag}={value}" for flag, value in flags.items()]
    return json.loads(
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=CLIENT_S_MAX).stdout
    )

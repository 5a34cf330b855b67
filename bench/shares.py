"""Records per second that 1 and 8 franz-go share consumers take from one partition and accept."""

from __future__ import annotations

import itertools
import json
import subprocess
from typing import Any

from bench import client, frames, generator
from bench.brokers import Meter, Peer
from bench.common import IN_FLIGHT, Bench, franz_program, running, topic

CONSUMERS = (1, 8)
# Batches as Java's producer makes them by default, about 16 KB. A fetch asks for 500 records, as Java's consumer does.
BATCH_RECORDS, VALUE_BYTES = 150, 100
RECORDS_PER_SECOND_MAX = 1_500_000  # the topic has enough for a round at this speed
GROUP_RESOURCE = 32
CONFIG = {
    "share.coordinator.state.topic.num.partitions": "4",
    # All consumers have their partition within a moment.
    "group.share.min.heartbeat.interval.ms": "100",
    "group.share.heartbeat.interval.ms": "100",
    "group.share.assignment.interval.ms": "0",
}
CLIENT_S_MAX = 600

_groups = (f"queue-{number}" for number in itertools.count())


def shares(bench: Bench, name: str) -> None:
    """Measure all rows; kbroker without fsync and with it. Each round is a new group on the same records."""
    for fsync in (False,) if name == "kafka" else (False, True):
        with (
            running(bench.new_peer(name, fsync=fsync, config=CONFIG)) as peer,
            topic(peer, "jobs", 1) as jobs,
        ):
            records = _fill(bench, peer, jobs)
            for consumers in CONSUMERS * (4 if name == "kafka" else 1):
                _run(peer, jobs, consumers=consumers, records=records, seconds=bench.seconds)
            for _, consumers in itertools.product(range(bench.rounds), CONSUMERS):
                key, meter = f"{'fsync_' * fsync}share{consumers}", Meter(peer)
                result = _run(peer, jobs, consumers=consumers, records=records, seconds=bench.seconds)
                bench.put(name, key, result["records"] / result["seconds"])
                bench.put(name, f"{key}_cpu", meter.cpu_s() / result["total"] * 1e6)
    bench.told(name, *(key for key in bench.values if "share" in key))


def _fill(bench: Bench, peer: Peer, name: str) -> int:
    """Write the records for one round, and return their number."""
    batch = frames.batch(BATCH_RECORDS, VALUE_BYTES)
    batches = min(
        int(bench.seconds * RECORDS_PER_SECOND_MAX / BATCH_RECORDS), bench.requests_max(len(batch.data))
    )
    generator.pipelined(
        peer.plain,
        [frames.produce(name, 0, batch.data)],
        response_size=frames.produce_response_size(name),
        depth=IN_FLIGHT,
        seconds=CLIENT_S_MAX,
        requests_max=batches,
    )
    return client.ends(peer.plain, name, 1)[0]


def _run(peer: Peer, name: str, **flags: float) -> dict[str, Any]:
    group = next(_groups)
    client.alter(peer.plain, GROUP_RESOURCE, group, {"share.auto.offset.reset": "earliest"})
    command = [
        franz_program("shares"),
        f"-broker=127.0.0.1:{peer.plain.port}",
        f"-topic={name}",
        f"-group={group}",
    ]
    command += [f"-{flag}={value}" for flag, value in flags.items()]
    return json.loads(
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=CLIENT_S_MAX).stdout
    )

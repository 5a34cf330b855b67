"""The controller's messages and bytes in large clusters: python -m bench.controller. Only counts, on any machine.

Real brokers run in the simulation, in three racks and with their default time-outs. Every frame that the controller sends
or receives on its links to other brokers is counted. Records travel on other connections, and are not.

Each broker holds only three replicas, because this one process applies each change of the metadata for all brokers. More
replicas change nothing in an idle cluster, and add changes of in-sync replicas when brokers return.
300 brokers take about six minutes of CPU and 2.5 GB of memory; `--brokers 27,100` takes less than a minute.

The phases follow each other in one cluster: it idles, one broker restarts, and a rack loses power.
The controller's own rack stays, so that all counts are of one broker. Those of an event include the idle traffic meanwhile.
"""

from __future__ import annotations

import argparse
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from unittest.mock import patch

from bench.racks import RACKS, rack_of
from kbroker.cluster.peers import Channel
from kbroker.peers import addresses
from kbroker.peers.messages import HEADER, LINK_CHANNEL
from kbroker.peers.wire import Wire
from tests.sim.broker import SimBroker
from tests.sim.cluster import SimCluster
from tests.sim.world import scheduler

PAGE = Path(__file__).parent.parent / "docs" / "sizing.md"
_BLOCK = re.compile(r"(?s)(?<=<!--controller-->\n).*?(?=<!--/controller-->)")

SIZES = (27, 100, 300)
TOPIC = "spread"
SETTLE_S, IDLE_S = 5.0, 5.0
POLL_S, WAIT_S_MAX = 0.1, 120.0
IDLE = "idle, each second"


@dataclass(slots=True)
class Traffic:
    """The frames that the controller has sent and received in one phase."""

    seconds: float = 0.0
    messages: int = 0
    channel_bytes: Counter[str] = field(default_factory=Counter)

    @property
    def bytes(self) -> int:
        return self.channel_bytes.total()


def count(size: int) -> dict[str, Traffic]:
    """Return the controller's traffic in each phase of a cluster of `size` brokers."""
    # While 300 brokers join, they would parse the same 300 addresses millions of times.
    cached = patch.object(addresses, "_is_ip", cache(addresses._is_ip))
    # The simulation's guard against busy loops is meant for a few brokers.
    guard = patch.object(scheduler, "EVENTS_PER_SECOND_MAX", scheduler.EVENTS_PER_SECOND_MAX * size // RACKS)
    with SimCluster(0, voters=RACKS) as sim, cached, guard:
        sim.log_failures = False
        for node in range(size):
            sim.add_broker({"broker.rack": rack_of(node)})
        _start(sim, sim.brokers[:RACKS])
        _start(sim, sim.brokers[RACKS:])
        sim.wait(sim.client.create_topic(TOPIC, size, RACKS))
        sim.run(SETTLE_S)
        controller = sim.controller()
        rack = [each for each in sim.brokers if rack_of(each.id) == rack_of(controller.id + 1)]
        phases: dict[str, Callable[[], None]] = {
            IDLE: lambda: sim.run(IDLE_S),
            "a broker is killed, and returns": lambda: _restart(sim, controller, rack[-1]),
            "a rack loses power": lambda: _cut_power(sim, rack),
        }
        counts = {}
        for name, phase in phases.items():
            with _counting(sim, controller) as counts[name]:
                phase()
            if sim.controller_now() is not controller:
                raise RuntimeError(f"the controller of {size} brokers has changed in the phase '{name}'")
        return counts


@contextmanager
def _counting(sim: SimCluster, controller: SimBroker) -> Iterator[Traffic]:
    traffic, began, send = Traffic(), sim.now, Wire.send

    def counted(wire: Wire, frame: bytes) -> None:
        if controller.ip in wire._sock.route:
            channel = HEADER.unpack_from(frame)[1]
            traffic.messages += 1
            traffic.channel_bytes["LINK" if channel == LINK_CHANNEL else Channel(channel).name] += len(frame)
        send(wire, frame)

    with patch.object(Wire, "send", counted):
        yield traffic
    traffic.seconds = sim.now - began


def _restart(sim: SimCluster, controller: SimBroker, broker: SimBroker) -> None:
    """Kill and start a broker, and run until all replicas are in sync."""
    broker.kill()
    _until(sim, lambda: controller.state.brokers[broker.id].fenced)
    _start(sim, [broker])
    _until(sim, lambda: all(len(each.isr) == RACKS for each in controller.state.topics[TOPIC].partitions))


def _cut_power(sim: SimCluster, rack: Sequence[SimBroker]) -> None:
    """Run until the rack is fenced, and all other brokers know that."""
    for broker in rack:
        broker.power_cut()
    others = sim.others(*rack)
    _until(sim, lambda: all(each.state.brokers[lost.id].fenced for each in others for lost in rack))


def _start(sim: SimCluster, brokers: Sequence[SimBroker]) -> None:
    for broker in brokers:
        broker.start()
    _until(sim, lambda: all(each.serving for each in brokers))


def _until(sim: SimCluster, holds: Callable[[], bool]) -> None:
    """Run until a condition holds. `SimCluster.until` would ask after each event, of which there are millions."""
    deadline = sim.now + WAIT_S_MAX
    while not holds():
        if sim.now > deadline:
            raise RuntimeError(f"{len(sim.brokers)} brokers did not get there within {WAIT_S_MAX:g} s")
        sim.run(POLL_S)


def table(counts: Mapping[int, Mapping[str, Traffic]]) -> str:
    """Return the table of Sizing: a row for each phase, and a column for each size."""
    rows = [["the controller's messages and bytes", *(f"{size} brokers" for size in counts)]]
    for phase in next(iter(counts.values())):
        rows.append([phase])
        for traffic in (each[phase] for each in counts.values()):
            per = traffic.seconds if phase == IDLE else 1
            rows[-1].append(
                f"{_rounded(traffic.messages / per)} and {_rounded(traffic.bytes / per / 1e6)} MB"
            )
    head, *body = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([head, "|---|" + "--:|" * len(counts), *body])


def _rounded(value: float) -> str:
    return f"{float(f'{value:.2g}'):,.10g}"


def _sizes(text: str) -> list[int]:
    if not all(each.isdecimal() and int(each) >= 2 * RACKS for each in text.split(",")):
        raise argparse.ArgumentTypeError(f"write numbers from {2 * RACKS} on with commas, not {text!r}")
    return [int(each) for each in text.split(",")]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.controller", description=__doc__)
    parser.add_argument("--brokers", type=_sizes, default=SIZES, help="the clusters' sizes (27,100,300)")
    parser.add_argument("--write", action="store_true", help="write the table into docs/sizing.md")
    asked = parser.parse_args()
    counts = {}
    for size in asked.brokers:
        counts[size] = count(size)
        for phase, traffic in counts[size].items():
            channels = ", ".join(f"{name} {each:,}" for name, each in traffic.channel_bytes.most_common())
            totals = f"{traffic.messages:,} messages in {traffic.seconds:.1f} s; bytes: {channels}"
            print(f"{size} brokers, {phase.removesuffix(', each second')}: {totals}", flush=True)
    print(f"\n{table(counts)}")
    if asked.write:
        PAGE.write_text(_BLOCK.sub(f"\n{table(counts)}\n\n", PAGE.read_text(encoding="utf-8")), "utf-8")


if __name__ == "__main__":
    main()

"""The operations that handle many topics or groups, over the delayed network of the case `distance`.

Their figure is the elapsed time, which grows with the size if a command waits for a response for each item.
The delay applies only while the command runs, and not to the setup or the check.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient

from bench import client, delayed_network, group_frames
from bench.brokers import Peer
from bench.clusters import until
from bench.commands.operation import KBROKER, Finished, Measure, bootstrap, expect, run_kbroker
from bench.common import Bench, running

ROUND_TRIP_MS = 20
PREFIX, OTHER_TOPIC, GROUP = "shop.", "other", "billing"
COMMITTED = 1_000  # the offset that `group_frames.offset_commit` commits for partition 0


@dataclass(frozen=True, slots=True)
class _DistantBroker:
    bench: Bench
    peer: Peer
    link: delayed_network.Link

    def run(self, tool: str, *arguments: str, module: str = "kbroker") -> Finished:
        self.link.round_trip_s = ROUND_TRIP_MS / 1e3
        try:
            address = ("--bootstrap-server", bootstrap(self.peer))
            return run_kbroker(self.bench, tool, *arguments, *address, module=module)
        finally:
            self.link.round_trip_s = 0.0

    def create(self, topics: list[str]) -> None:
        client.create_topics(self.peer.plain, dict.fromkeys(topics, 1))

    def commit(self, group: str, topic: str) -> None:
        until(partial(self._commits, group, topic))

    def _commits(self, group: str, topic: str) -> bool:
        client.ask(self.peer.plain, group_frames.find_coordinator(group))  # creates the offsets topic
        response = client.ask(self.peer.plain, group_frames.offset_commit(group, -1, "", topic, 1))
        return response == group_frames.offset_commit_response(topic, 1)


@contextlib.contextmanager
def prune(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must delete all topics with the prefix, and no other."""
    definitions = bench.folder / "no-topics.yaml"
    definitions.write_text(f"prefixes: [{PREFIX}]\ntopics: []\n")
    with _distant_broker(bench) as broker:
        broker.create([OTHER_TOPIC])

        def measure(tool: str) -> float:
            broker.create(_topics(count))
            finished = broker.run(tool, "apply", str(definitions.absolute()), "--prune", "--allow-delete")
            admin = AdminClient({"bootstrap.servers": bootstrap(broker.peer)})
            left = admin.list_topics(timeout=client.RESPONSE_S_MAX).topics
            expect("remaining topics", [OTHER_TOPIC], [name for name in left if not name.startswith("__")])
            return finished.wall_s

        yield measure


@contextlib.contextmanager
def reset_offsets(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must reset the group's offset in every topic."""
    topics = _topics(count)
    with _distant_broker(bench) as broker:
        broker.create(topics)

        def measure(tool: str) -> float:
            for topic in topics:
                broker.commit(GROUP, topic)
            finished = broker.run(tool, "group", "reset-offsets", GROUP, "--to", "beginning", "--execute")
            config = {"bootstrap.servers": bootstrap(broker.peer), "group.id": GROUP}
            with contextlib.closing(Consumer(config)) as consumer:
                found = consumer.committed(
                    [TopicPartition(each, 0) for each in topics], client.RESPONSE_S_MAX
                )
            expect("offsets", [0] * count, [each.offset for each in found])
            return finished.wall_s

        yield measure


@contextlib.contextmanager
def describe_groups(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must print every group's committed offset. Each group has its own topic."""
    topic_of = {f"{GROUP}-{number}": topic for number, topic in enumerate(_topics(count))}
    expected = sorted([group, topic, "0", str(COMMITTED)] for group, topic in topic_of.items())
    with _distant_broker(bench) as broker:
        broker.create(list(topic_of.values()))
        for group, topic in topic_of.items():
            broker.commit(group, topic)

        def measure(tool: str) -> float:
            arguments = ("kafka-consumer-groups", "--describe", "--all-groups")
            finished = broker.run(tool, *arguments, module="kbroker.cli.kafka_tools")
            lines = finished.output.decode().splitlines()
            expect("rows", expected, sorted(line.split()[:4] for line in lines if line.startswith(GROUP)))
            return finished.wall_s

        yield measure


@contextlib.contextmanager
def _distant_broker(bench: Bench) -> Iterator[_DistantBroker]:
    with delayed_network.entered() as link, running(bench.new_peer(KBROKER)) as peer:
        yield _DistantBroker(bench, peer, link)


def _topics(count: int) -> list[str]:
    return [f"{PREFIX}{number}" for number in range(count)]

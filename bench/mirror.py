"""`kbroker mirror` beside MirrorMaker, each from one Kafka into a broker of its own: python -m bench.mirror. Needs Linux.

Prints CPU for each GB, the rate on a backlog, memory with many partitions, and the time of a cut-over,
for which writers pause.

With --idle it measures only the CPU of a mirror of 2,000 partitions that has nothing to copy. --before REVISION runs the
mirror of that revision beside it, from the same source and in the same seconds, and prints their ratio.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from bench import machine
from bench.brokers import COMPILED, ROOT, Kbroker, start
from bench.builds import build_of
from bench.comparison import spread_of
from bench.metrics import BEFORE
from kbroker.testing import ExternalBroker
from tests.support.waiting import eventually
from tools import kafka

RECORD_BYTES, BATCH_BYTES = 1000, 256 << 10
PARTITIONS, MANY_PARTITIONS = 6, 2000
MANY_TOPICS = 100  # each with PARTITIONS, and a group of its own
ROUNDS = 3  # the first ones warm the JVM up, and the best of each copier counts
LIMIT_S = 300
IDLE_S = 30  # several rounds of the mirror, which may be ten seconds apart
NOW = "now"  # the present build, beside BEFORE
MAKERS_TOPICS = (
    "checkpoints.topic heartbeats.topic offset-syncs.topic offset.storage status.storage config.storage"
)


class Stage:
    """The source, and the processes that copy from it."""

    def __init__(self, folder: Path, source: str, code: Path, records: int) -> None:
        self.folder, self.source, self.code, self.records = folder, source, code, records

    @contextmanager
    def target(self, name: str) -> Iterator[tuple[str, int]]:
        """Give the address and the pid of a new broker that syncs before it acknowledges."""
        broker = Kbroker(self.folder / name, None, code=self.code, fsync=True)
        try:
            start(broker)
            yield f"127.0.0.1:{broker.plain.port}", broker.pid
        finally:
            broker.end()

    @contextmanager
    def running(self, command: list[str]) -> Iterator[int]:
        with (
            (self.folder / "copiers.log").open("ab") as log,
            subprocess.Popen(command, stdout=log, stderr=log, cwd=self.code) as process,
        ):
            try:
                yield process.pid
            finally:
                process.kill()

    def mirror(self, subcommand: str, target: str, topic: str, *more: str) -> list[str]:
        return [
            sys.executable,
            "-m",
            "kbroker",
            "mirror",
            subcommand,
            "--from",
            self.source,
            "-b",
            target,
            "-t",
            topic,
            *more,
        ]

    def maker(self, target: str) -> list[str]:
        """Return the command of a MirrorMaker by the manual's recipe, but without compression: that would only cost CPU."""
        lines = re.search(r"```properties\n(.*?)```", (ROOT / "docs/moving.md").read_text(), re.DOTALL)[
            1
        ].splitlines()
        lines += [
            f"old.bootstrap.servers={self.source}",
            f"new.bootstrap.servers={target}",
            "replication.factor=1",
        ]
        lines += [
            "new.producer.compression.type=none",
            *(f"{each}.replication.factor=1" for each in MAKERS_TOPICS.split()),
        ]
        file = self.folder / "mirror.properties"
        file.write_text("\n".join(lines))
        return kafka.java(
            "org.apache.kafka.connect.mirror.MirrorMaker", str(file), heap="1g", flags=kafka.BROKER_FLAGS
        )

    def seconds_of(self, command: list[str]) -> float:
        began = time.monotonic()
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=LIMIT_S, cwd=self.code)
        return time.monotonic() - began

    def create(self, topic: str, partitions: int) -> None:
        with ExternalBroker(self.source) as source:
            source.create_topic(topic, partitions)

    def write(self, topic: str, partitions: int) -> None:
        options = {
            "batch.size": BATCH_BYTES,
            "linger.ms": 100,
            "queue.buffering.max.messages": 0,
            "log_level": 0,
        }
        producer, value = Producer({"bootstrap.servers": self.source} | options), os.urandom(RECORD_BYTES)
        for number in range(self.records):
            producer.produce(topic, value, partition=number % partitions)
        assert 0 == producer.flush(LIMIT_S)


def wait_for(servers: str, topic: str, partitions: int, records: int) -> None:
    with closing(Consumer({"bootstrap.servers": servers, "group.id": "bench", "log_level": 0})) as consumer:

        def count() -> int:
            consumer.list_topics(timeout=LIMIT_S).topics[topic]
            latest = [TopicPartition(topic, index, -1) for index in range(partitions)]
            return sum(each.offset for each in consumer.offsets_for_times(latest, LIMIT_S))

        eventually(count, equals=records, despite=(KafkaException, KeyError), limit_s=LIMIT_S, pause_s=0.5)


def peak_mb(pid: int) -> float:
    return int(re.search(r"VmHWM:\s*([0-9]+)", Path(f"/proc/{pid}/status").read_text())[1]) * 1024 / 1e6


def beside_mirror_maker(stage: Stage) -> None:
    stage.create("bulk", PARTITIONS)
    with ExitStack() as stack:
        (ours, our_broker), (theirs, their_broker) = (
            stack.enter_context(stage.target(each)) for each in "ab"
        )
        pids = {
            "kbroker mirror": (
                stack.enter_context(stage.running(stage.mirror("follow", ours, "bulk"))),
                our_broker,
            ),
            "MirrorMaker": (stack.enter_context(stage.running(stage.maker(theirs))), their_broker),
        }
        costs: dict[str, list[list[float]]] = {name: [] for name in pids}
        for number in range(1, ROUNDS + 1):
            before = {pid: machine.cpu_s(pid) for pair in pids.values() for pid in pair}
            stage.write("bulk", PARTITIONS)
            for target in ours, theirs:
                wait_for(target, "bulk", PARTITIONS, number * stage.records)
            for name, pair in pids.items():
                costs[name].append(
                    [(machine.cpu_s(pid) - before[pid]) * 1e9 / stage.records / RECORD_BYTES for pid in pair]
                )
        best = {name: min(rounds, key=sum) for name, rounds in costs.items()}
        for name, (copier, broker) in best.items():
            print(
                f"{name}: {copier:.1f} s of CPU for each GB, its broker {broker:.1f} s; {peak_mb(pids[name][0]):.0f} MB"
            )
        print(f"CPU beside MirrorMaker: {sum(best['kbroker mirror']) / sum(best['MirrorMaker']):.2f}x")


def backlog(stage: Stage) -> None:
    megabytes = ROUNDS * stage.records * RECORD_BYTES / 1e6
    with stage.target("backlog") as (target, _):
        seconds = stage.seconds_of(stage.mirror("follow", target, "bulk", "--once"))
        print(f"a backlog of {megabytes:.0f} MB: {megabytes / seconds:.0f} MB/s, with the command's start")
        print(f"the cut-over: {stage.seconds_of(stage.mirror('promote', target, 'bulk')):.1f} s")


def many_partitions(stage: Stage) -> None:
    stage.create("wide", MANY_PARTITIONS)
    stage.write("wide", MANY_PARTITIONS)
    with stage.target("wide") as (target, _), stage.running(stage.mirror("follow", target, "wide")) as pid:
        began = time.monotonic()
        wait_for(target, "wide", MANY_PARTITIONS, stage.records)
        seconds, before = time.monotonic() - began, machine.cpu_s(pid)
        time.sleep(IDLE_S)
        idle = (machine.cpu_s(pid) - before) / IDLE_S
        print(
            f"{MANY_PARTITIONS:,} partitions: copied in {seconds:.0f} s; {peak_mb(pid):.0f} MB; idle, {idle:.0%} of a core"
        )
        print(f"their cut-over: {stage.seconds_of(stage.mirror('promote', target, 'wide')):.1f} s")


def idle(stages: Mapping[str, Stage], rounds: int) -> None:
    """Print the CPU of each build's idle mirror and of its target, with a record in each partition."""
    stages[NOW].create("wide", MANY_PARTITIONS)
    stages[NOW].write("wide", MANY_PARTITIONS)
    pids = {}
    with ExitStack() as stack:
        for build, stage in stages.items():
            target, pids["its target", build] = stack.enter_context(stage.target(build))
            command = stage.mirror("follow", target, "wide")
            pids["the mirror", build] = stack.enter_context(stage.running(command))
            wait_for(target, "wide", MANY_PARTITIONS, stage.records)
        time.sleep(IDLE_S / 2)  # the round that has copied ends first
        shares: dict[tuple[str, str], list[float]] = {key: [] for key in pids}
        for _ in range(rounds):
            before = {key: machine.exact_cpu_s(pid) for key, pid in pids.items()}
            time.sleep(IDLE_S)
            for key, pid in pids.items():
                shares[key].append((machine.exact_cpu_s(pid) - before[key]) / IDLE_S)
        if not all(Path(f"/proc/{pid}/exe").exists() for pid in pids.values()):
            raise RuntimeError(f"a process has ended:\n{(stage.folder / 'copiers.log').read_text()[-2000:]}")
    for process in "the mirror", "its target":
        words = [f"{build} {statistics.median(shares[process, build]):.2%} of a core" for build in stages]
        if BEFORE in stages:
            pairs = zip(shares[process, BEFORE], shares[process, NOW], strict=True)
            words.append(
                "ratio {:.3f}, from {:.3f} to {:.3f}".format(*spread_of([new / old for old, new in pairs]))
            )
        print(f"{MANY_PARTITIONS:,} idle partitions, {process}: {'; '.join(words)}")


def many_topics(stage: Stage) -> None:
    names = [f"app-{number}" for number in range(MANY_TOPICS)]
    producer = Producer({"bootstrap.servers": stage.source, "log_level": 0})
    with ExternalBroker(stage.source) as source:
        for name in names:
            source.create_topic(name, PARTITIONS)

    def work(offset: int) -> None:
        for name in names:
            for index in range(PARTITIONS):
                producer.produce(name, os.urandom(RECORD_BYTES), partition=index)
        assert 0 == producer.flush(LIMIT_S)
        for name in names:
            with closing(
                Consumer({"bootstrap.servers": stage.source, "group.id": name, "log_level": 0})
            ) as consumer:
                offsets = [TopicPartition(name, index, offset) for index in range(PARTITIONS)]
                # A busy Kafka names a coordinator that has not loaded its partition yet.
                eventually(partial(consumer.committed, offsets, LIMIT_S), despite=KafkaException)
                consumer.commit(offsets=offsets, asynchronous=False)

    work(1)
    with stage.target("topics") as (target, _), stage.running(stage.mirror("follow", target, "app-*")):
        for name in names[0], names[-1]:
            wait_for(target, name, PARTITIONS, PARTITIONS)
        work(2)
        seconds = stage.seconds_of(stage.mirror("promote", target, "app-*"))
        print(f"the cut-over of {MANY_TOPICS} topics and groups: {seconds:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.mirror", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="of one round (%(default)s)")
    parser.add_argument(
        "--source", action="store_true", help="kbroker from the sources, not what `make compiled` made"
    )
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--cut-over", action="store_true", help=f"only the cut-over of {MANY_TOPICS} topics")
    only.add_argument(
        "--idle", action="store_true", help=f"only an idle mirror of {MANY_PARTITIONS:,} partitions"
    )
    parser.add_argument(
        "--before", metavar="REVISION", help="for --idle: compare with the mirror as it was there"
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS, help=f"for --idle, of {IDLE_S} s (%(default)s)")
    asked = parser.parse_args()
    if not (asked.source or COMPILED.exists()):
        parser.error("kbroker is not compiled: make compiled, or --source")
    if asked.before and not asked.idle:
        parser.error("--before needs --idle")
    if asked.rounds < 1:
        parser.error("--rounds must be at least 1")
    builds = {NOW: ROOT if asked.source else COMPILED}
    if asked.before:
        try:
            builds = {BEFORE: build_of(asked.before, root=ROOT, compiled=not asked.source), **builds}
        except ValueError as error:
            parser.error(str(error))
    machine.allow_many_files(5 * MANY_PARTITIONS)
    with kafka.Kafka(heap="1g") as source, tempfile.TemporaryDirectory(dir=ROOT / ".cache") as folder:
        records = MANY_PARTITIONS if asked.idle else asked.megabytes * 1_000_000 // RECORD_BYTES
        stages = {
            build: Stage(Path(folder), source.bootstrap_servers, code, records)
            for build, code in builds.items()
        }
        if asked.idle:
            idle(stages, asked.rounds)
        else:
            cases = beside_mirror_maker, backlog, many_partitions, many_topics
            for case in cases[-1:] if asked.cut_over else cases:
                case(stages[NOW])
        source.kill()  # a clean stop would sync all its partitions


if __name__ == "__main__":
    main()

"""A Kafka Streams application: counts words, at least once and exactly once, through its own internal topics."""

from __future__ import annotations

import struct
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.compat import registry
from tests.compat.application import PROGRAMS, Application, Looker, java_application
from tests.compat.driver import Client, Record
from tests.compat.exact_counts import ExactCounts
from tests.support.raw_streams import StreamsScene
from tests.support.waiting import eventually
from tools import kafka

PARTITIONS = 2
LINES = ("the quick brown fox", "jumps over the lazy dog", "The fox, the dog!")
ONCE = {"the": 4, "quick": 1, "brown": 1, "fox": 2, "jumps": 1, "over": 1, "lazy": 1, "dog": 2}
GROUPS_TOOL = "org.apache.kafka.tools.streams.StreamsGroupCommand"
PROTOCOLS = ["classic", pytest.param("streams", marks=pytest.mark.long)]


@pytest.fixture(scope="session")
def classes() -> Path:
    """The application, compiled."""
    return registry.java_classes("streams", [PROGRAMS / "WordCount.java"])


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_words_are_counted_while_instances_come_are_ended_and_are_killed(
    peers: dict[str, Any], protocol: str, helper: Client, topic: str, classes: Path, tmp_path: Path
) -> None:
    """While they come and are ended every word is counted once; after a kill at least once, nothing is left out."""
    peer = peers["usual" if protocol == "classic" else "streams"].get()
    at, looker = peer.plain, Looker(peer)
    lines, counts = f"{topic}-lines", f"{topic}-counts"
    application = f"{topic}-app"
    for name in (lines, counts):
        helper.create(at, name, partitions=PARTITIONS)

    def start(name: str) -> Application:
        arguments = (
            at.servers,
            application,
            lines,
            counts,
            str(tmp_path / name),
            f"group.protocol={protocol}",
        )
        return java_application(name, "WordCount", *arguments, folder=tmp_path, classes=classes)

    def write() -> None:
        for number, line in enumerate(LINES):
            helper.produce(at, lines, [Record(value=line.encode())], partition=number % PARTITIONS)

    def counted() -> dict[str, int]:
        """The last count of each word."""
        found = (record for partition in range(PARTITIONS) for record in looker.records(counts, partition))
        return {(key or b"").decode(): struct.unpack(">q", value or b"")[0] for key, value in found}

    def is_at_least(times: int) -> bool:
        now = counted()
        return all(now.get(word, 0) >= count * times for word, count in ONCE.items())

    def times(count: int) -> dict[str, int]:
        return {word: once * count for word, once in ONCE.items()}

    first = start("first")
    second = third = None
    try:
        write()
        first.until("words are counted", counted, ONCE)
        second = start("second")
        second.until("it has its share", lambda: "state RUNNING" in second.log_tail(), True)
        write()
        second.until("two count", counted, times(2))
        first.end()
        write()
        second.until("the other takes over what was counted", counted, times(3))
        second.kill()
        write()
        third = start("third")
        third.until("nothing is left out", lambda: is_at_least(4), True)
        third.end()
    finally:
        for each in (first, second, third):
            if each is not None:
                each.kill()

    made = set(helper.call("metadata", at, topics=None)["topics"])
    assert {f"{application}-counts-changelog", f"{application}-counts-repartition"} <= made


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_words_are_counted_exactly_once_although_an_instance_is_killed(
    peers: dict[str, Any], protocol: str, topic: str, tmp_path: Path
) -> None:
    """The successor has another transactional id, so it waits until its predecessor's transaction has timed out."""
    peer = peers["transactions" if protocol == "classic" else "streams"].get()
    with ExitStack() as stack:
        counting = ExactCounts(stack, peer.plain.servers, topic, tmp_path, protocol=protocol)
        counting.start("only")
        counting.wait_for_commits()

        counting.start("only")

        counting.check()


def hosts_seen_by(instance: Application) -> str:
    return ["", *(line for line in instance.log_tail(1000).splitlines() if line.startswith("hosts "))][-1]


@pytest.mark.parametrize("exactly", [True, pytest.param(False, marks=pytest.mark.long)])
def test_instances_of_a_streams_group_keep_standbys_find_each_other_and_take_over(
    peers: dict[str, Any], exactly: bool, topic: str, tmp_path: Path
) -> None:
    at = peers["streams"].get().plain
    with ExitStack() as stack:
        stack.enter_context(StreamsScene(at, topic)).configure("streams.num.standby.replicas", "1")
        counting = ExactCounts(stack, at.servers, topic, tmp_path, protocol="streams", exactly=exactly)
        counting.start("first", "application.server=first.example:1")
        counting.start("second", "application.server=second.example:1")
        for instance in counting.instances.values():
            seen = partial(hosts_seen_by, instance)
            instance.until(
                "each has a task and a standby", seen, "hosts first.example:1+1 second.example:1+1"
            )
        counting.wait_for_commits()

        counting.end("first")

        second = counting.instances["second"]
        second.until("it has both tasks", partial(hosts_seen_by, second), "hosts second.example:2+0")
        counting.wait_for_commits()
        counting.check()


@pytest.mark.long
def test_a_stopped_application_changes_its_protocol_both_ways_and_kafkas_tool_knows_its_group(
    peers: dict[str, Any], topic: str, tmp_path: Path
) -> None:
    at = peers["streams"].get().plain

    def tool(*words: str) -> str:
        return kafka.run(GROUPS_TOOL, "--bootstrap-server", at.servers, *words).stdout

    with ExitStack() as stack:
        scene = stack.enter_context(StreamsScene(at, topic))
        counting = ExactCounts(stack, at.servers, topic, tmp_path)
        for protocol in ("classic", "streams", "classic"):
            counting.protocol = protocol
            counting.start(
                "only", "session.timeout.ms=6000" if protocol == "classic" else "num.stream.threads=2"
            )
            counting.wait_for_commits()
            assert [(protocol, "Stable")] == [(kind, state) for kind, _, state in scene.listed()]
            if protocol == "streams":
                assert topic in tool("--list", "--state", "Stable")
                assert f"{topic}-counts-repartition" in tool("--describe", "--group", topic)
                assert "ACTIVE" in tool("--describe", "--group", topic, "--members", "--verbose")
            counting.end("only")
            eventually(scene.listed, such_that=lambda found: found[0][2] == "Empty")
        counting.start("only")
        counting.check()

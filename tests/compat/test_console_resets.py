"""The web console skips and rewinds the running groups of Java and KafkaJS consumers.

An open transaction stands in for a record that the application cannot get past, as in `test_running_resets.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.compat.driver import Client, Record
from tests.compat.group import LIMIT_S, Member, settled, until
from tests.compat.transactional import Transactional
from tests.support import raw_groups
from tests.support.console import Visitor, console, hidden_fields
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

STUCK, HEALTHY = range(2)
# Offsets of the stuck partition: the transaction's record, the reset's target, and the transaction's marker.
STUCK_AT, SKIPPED_TO, MARKER = 3, 5, 7


@pytest.fixture
def at(peer_kind: str, request: pytest.FixtureRequest) -> Endpoint:
    if peer_kind == "kafka":
        pytest.skip("Apache Kafka cannot reset a running group")
    return request.getfixturevalue("consumer_peer").plain


@pytest.fixture
def visitor(at: Endpoint) -> Iterator[Visitor]:
    with console(at.servers) as running:
        yield Visitor.with_link(running.link)


def reset(visitor: Visitor, group: str, partition: int, offset: int) -> None:
    path = f"/groups/{group}/reset"
    preview = visitor.get(path, topic=group, partition=partition, to=offset)
    started = visitor.post(path, **hidden_fields(preview), confirmed=1)
    result = eventually(
        lambda: visitor.follow(started).text,
        such_that=lambda text: "In progress" not in text,
        limit_s=2 * LIMIT_S,
        pause_s=0.2,
    )
    assert "Verified:" in result


@pytest.mark.parametrize(
    ("client", "how"),
    [("java", {}), ("java", {"cooperative": True}), ("java", {"protocol": "consumer"}), ("kafkajs", {})],
    ids=["java", "java-cooperative", "java-consumer-protocol", "kafkajs"],
    indirect=["client"],
)
def test_the_consumers_follow_a_skip_and_a_rewind_that_the_console_verifies(
    client: Client, how: dict[str, Any], at: Endpoint, helper: Client, topic: str, visitor: Visitor
) -> None:
    def write(partition: int, count: int) -> None:
        helper.produce(at, topic, [Record(value=b"x")] * count, partition=partition)

    def until_committed(*offsets: int) -> None:
        with RawClient(address_of(coordinator_of(at, topic).servers)) as raw:
            expected = {(topic, partition): offset for partition, offset in enumerate(offsets)}
            until("the group has committed", lambda: raw_groups.committed(raw, topic), expected, *members)

    helper.create(at, topic, partitions=2)
    with Transactional(helper, at, topic).open() as producer:
        write(STUCK, STUCK_AT)
        producer.begin()
        producer.send(topic, "poison")
        write(STUCK, MARKER - STUCK_AT - 1)
        write(HEALTHY, 4)
        members = [Member(client, at, topic, topic, committed=True, **how) for _ in range(2)]
        settled(helper, at, topic, 2, members)
        until_committed(STUCK_AT, 4)
        seen = [len(member.look()) for member in members]

        reset(visitor, topic, STUCK, SKIPPED_TO)
        reset(visitor, topic, HEALTHY, 2)
        producer.end(commit=True)
    until("the marker is written", lambda: helper.offset(at, topic, "latest"), MARKER + 1)
    write(STUCK, 1)
    write(HEALTHY, 1)
    until_committed(MARKER + 2, 5)

    since = [each for member, count in zip(members, seen, strict=True) for each in member.look()[count:]]
    assert [(STUCK, 5), (STUCK, 6), (STUCK, 8), (HEALTHY, 2), (HEALTHY, 3), (HEALTHY, 4)] == sorted(since)

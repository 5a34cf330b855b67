"""`kbroker group reset-offsets --running` skips and rewinds the groups of all stock clients while they run.

All groups read one topic side by side, because a reset mostly waits. An open transaction stands in for a record that the
application cannot get past: it stops every `read_committed` consumer at the same offset, even kcat.
"""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from typing import Any

import pytest

from tests.compat.conftest import _Clients
from tests.compat.driver import CALL_LIMIT_S, Client, Record
from tests.compat.group import Member, settled, until
from tests.compat.transactional import Transactional
from tests.support import raw_groups
from tests.support.long import long_except
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of

PARTITIONS = 4
SKIPPED, REWOUND, BUSY, EMPTY = range(PARTITIONS)
# Offsets of the skipped partition: the transaction's record, the reset's target, and the transaction's marker.
STUCK_AT, SKIPPED_TO, MARKER = 5, 8, 10
REWOUND_FROM, REWOUND_TO = 10, 2
# The protocols, by what a client must be able to do.
PROTOCOLS: dict[str, dict[str, Any]] = {
    "groups": {},
    "cooperative": {"cooperative": True},
    "new groups": {"protocol": "consumer"},
}


class RunningGroup:
    """Two members of one client, with automatic commits."""

    def __init__(self, client: Client, at: Endpoint, topic: str, ability: str, *, static: bool) -> None:
        self.name = f"{topic}-{client}-{ability.replace(' ', '-')}"
        self._at, self._topic = at, topic
        self.members = [
            Member(
                client,
                at,
                self.name,
                topic,
                committed=True,
                instance_id=f"instance-{number}" if static else None,
                **PROTOCOLS[ability],
            )
            for number in range(1 if client.name == "console" else 2)  # each console consumer is a JVM
        ]

    def delivered(self, partition: int) -> Counter[int]:
        """Return how often each offset was delivered. Some clients also deliver the marker, which is omitted."""
        read = [
            record_id
            for member in self.members
            for record_id in member.look()
            if record_id != (SKIPPED, MARKER)
        ]
        return Counter(offset for at, offset in read if at == partition)

    def until_committed(self, ends: dict[int, int]) -> None:
        with RawClient(address_of(coordinator_of(self._at, self.name).servers)) as raw:

            def committed() -> dict[int, int | None]:
                found = raw_groups.committed(raw, self.name)
                return {partition: found.get((self._topic, partition)) for partition in ends}

            until(f"{self.name} has committed", committed, ends, *self.members)

    def reset(self, partition: int, offset: int) -> None:
        words = [
            "group",
            "reset-offsets",
            self.name,
            "--topic",
            f"{self._topic}:{partition}",
            "--to",
            str(offset),
        ]
        done = subprocess.run(
            [sys.executable, "-m", "kbroker", *words, "--running", "--execute", "-b", self._at.servers],
            capture_output=True,
            text=True,
            timeout=2 * CALL_LIMIT_S,
        )
        assert 0 == done.returncode, f"{self.name}:\n{done.stdout}{done.stderr}"


@pytest.fixture
def at(peer_kind: str, request: pytest.FixtureRequest) -> Endpoint:
    if peer_kind == "kafka":
        pytest.skip("Apache Kafka cannot reset a running group")
    return request.getfixturevalue("consumer_peer").plain


@pytest.fixture
def producer(at: Endpoint, helper: Client, topic: str) -> Iterator[Transactional]:
    """Fill the topic, and leave a transaction open at `STUCK_AT`."""
    helper.create(at, topic, partitions=PARTITIONS)
    for partition, count in (SKIPPED, STUCK_AT), (REWOUND, REWOUND_FROM), (BUSY, 1):
        helper.produce(at, topic, [Record(value=b"x")] * count, partition=partition)
    with Transactional(helper, at, topic).open() as producer:
        producer.begin()
        producer.send(topic, "poison")
        helper.produce(at, topic, [Record(value=b"x")] * (MARKER - STUCK_AT - 1), partition=SKIPPED)
        yield producer


@pytest.mark.parametrize("membership", long_except(["dynamic", "static"], "dynamic"))
def test_every_client_follows_a_skip_and_a_rewind_and_loses_no_other_record(
    membership: str, at: Endpoint, producer: Transactional, clients: _Clients, helper: Client, topic: str
) -> None:
    static = membership == "static"
    groups = [
        RunningGroup(client, at, topic, ability, static=static)
        for ability in PROTOCOLS
        for client in clients.installed(ability, *["static members"] * static)
    ]
    for group in groups:
        settled(helper, at, group.name, PARTITIONS, group.members)
        group.until_committed({SKIPPED: STUCK_AT, REWOUND: REWOUND_FROM, BUSY: 1})
    # The members' first rebalances may have repeated records.
    before = {group: [group.delivered(each) for each in range(PARTITIONS)] for group in groups}

    def write(partition: int) -> int:
        """Write a record, and return the partition's end."""
        return helper.produce(at, topic, [Record(value=b"x")], partition=partition)[0] + 1

    def reset_all(partition: int, offset: int) -> None:
        with ThreadPoolExecutor(len(groups)) as threads:
            resets = [threads.submit(group.reset, partition, offset) for group in groups]
            while wait(resets, timeout=0.3).not_done:
                write(BUSY)
        errors = [str(error) for each in resets if (error := each.exception())]
        assert not errors, "\n".join(errors)

    reset_all(SKIPPED, SKIPPED_TO)
    producer.end(commit=True)
    until("the marker is written", partial(helper.offset, at, topic, "latest"), MARKER + 1)
    reset_all(REWOUND, REWOUND_TO)
    ends = {partition: write(partition) for partition in range(PARTITIONS)}

    expected = {
        SKIPPED: Counter([*range(SKIPPED_TO, MARKER), MARKER + 1]),
        REWOUND: Counter(range(REWOUND_TO, ends[REWOUND])),
        BUSY: set(range(1, ends[BUSY])),  # a rebalance may repeat the records that are in flight
        EMPTY: Counter([0]),
    }
    found = {}
    for group in groups:
        group.until_committed(ends)
        since = {each: group.delivered(each) - before[group][each] for each in range(PARTITIONS)}
        found[group.name] = since | {BUSY: set(since[BUSY]) - {0}}
    assert {} == {name: delivered for name, delivered in found.items() if delivered != expected}

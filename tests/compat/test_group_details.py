"""What members of groups do that a raw client must look at, or must bring about: the epochs that they commit, and what
they read while a rebalance is held open.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.compat.driver import Client
from tests.compat.group import Member, describe, record_ids, settled, until, write
from tests.compat.scenario import each_client
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import Group, JoinGroupRequestProtocol, subscription
from tests.support.routing import coordinator_of

STICKY = "cooperative-sticky"
ROUND_ROBIN = "roundrobin"
HALF_RETRY_DELAY_S = 0.1  # see RETRY_DELAY_MS in drivers/node/platformatic_groups.js
REBALANCE_IN_PROGRESS = 27
LATE_MS = 300_000  # nobody is left out because a test takes long


@pytest.fixture
def connect(at: Endpoint, topic: str) -> Iterator[Callable[[], RawClient]]:
    """Connections of raw clients, closed in the end."""
    made: list[RawClient] = []

    def one() -> RawClient:
        made.append(RawClient(address_of(coordinator_of(at, topic).servers)))
        return made[-1]

    yield one
    for each in made:
        each.close()


@each_client("commits epochs")
def test_a_commit_keeps_the_leader_epoch_that_was_read(
    client: Client, helper: Client, at: Endpoint, topic: str, connect: Callable[[], RawClient]
) -> None:
    helper.create(at, topic)
    write(helper, at, topic, 1, 3)
    member = Member(client, at, topic, topic, auto_commit=False)
    until("all is read", member.record_ids, record_ids(1, 0, 3), member)

    member.commit()
    member.leave()

    assert [(topic, 0, 3, 0)] == [one[:4] for one in Group(connect, topic).committed()]
    if "tells epochs" in client.can:
        assert 0 == client.call("group_offset", at, group=topic, topic=topic, partition=0)["epoch"]


def _owning_nothing(topic: str) -> bytes:
    """A subscription of version 1, as those who join cooperative groups send it."""
    return b"\0\1" + subscription(topic)[2:] + bytes(4)


@each_client("cooperative", "reads on")
def test_a_member_of_a_cooperative_group_reads_on_while_others_are_waited_for(
    client: Client, helper: Client, at: Endpoint, topic: str, connect: Callable[[], RawClient]
) -> None:
    """The second join of a member that gave up partitions waits for one that never comes to take them."""
    helper.create(at, topic, partitions=4)
    one = Member(client, at, topic, topic, cooperative=True)
    settled(helper, at, topic, 4, [one])
    # The member must have its positions before the rebalance. librdkafka 2.16 starts a timer for a ListOffsets
    # response that a rebalance has outdated, and does not stop it when a newer one succeeds: 500 ms later the
    # partition is read from its beginning again.
    write(helper, at, topic, 4, 1)
    until("the first records are read", one.record_ids, record_ids(4, 0, 1), one)
    one.commit()
    group = Group(connect, topic)
    late = group.member()
    late.join(
        protocols=[JoinGroupRequestProtocol(name=STICKY, metadata=_owning_nothing(topic))],
        session_timeout_ms=LATE_MS,
        rebalance_timeout_ms=LATE_MS,
    )
    late.send_sync(protocol=STICKY)
    assert late.synced()[0] in (0, REBALANCE_IN_PROGRESS)  # it may join again before
    until("two are given up", lambda: (one.look(), len(one.revoked))[1], 2, one)
    until("it joins again", lambda: group.describe().group_state, "PreparingRebalance", one)

    write(helper, at, topic, 4, 4)

    kept = {record_id for record_id in record_ids(4, 1, 5) if record_id[0] not in one.revoked} | record_ids(
        4, 0, 1
    )
    until("what it kept is read", one.record_ids, kept, one)
    assert "PreparingRebalance" == group.describe().group_state
    assert 0 == late.leave()
    until("all is read", one.record_ids, record_ids(4, 0, 5), one)
    assert 20 == len(one.read), "nothing is read twice"
    one.leave()


@pytest.mark.parametrize("client", ["platformatic"], indirect=True)
def test_a_member_leaves_while_it_waits_to_retry_a_rejoin(
    client: Client, helper: Client, at: Endpoint, topic: str, connect: Callable[[], RawClient]
) -> None:
    """Closing the consumer during its retry delay emits an `error` event, which ends Node unless the driver listens."""
    helper.create(at, topic)
    group = Group(connect, topic)
    leader = group.member()
    protocols = [JoinGroupRequestProtocol(name=ROUND_ROBIN, metadata=subscription(topic))]
    leader.join(protocols=protocols)
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(Member, client, at, topic, topic)
        group.until_rebalancing()
        leader.join(protocols=protocols)
        leader.send_sync(protocol=ROUND_ROBIN)
        assert 0 == leader.synced()[0]
    member = joining.result()

    # The leader starts a rebalance and leaves without an assignment, so the member's SyncGroup is rejected.
    assert 2 == len(leader.join(protocols=protocols).members)
    assert 0 == leader.leave()
    time.sleep(HALF_RETRY_DELAY_S)
    member.leave()

    until("nobody is left", lambda: describe(client, at, topic)["state"], "empty")

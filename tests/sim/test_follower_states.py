"""The states that a follower goes through, and what is left of it when it stops in each of them."""

from __future__ import annotations

import errno
import sys

import pytest

from kbroker.cluster.commands import ElectUncleanly
from kbroker.errors import ErrorCode
from kbroker.replication.follower.role import (
    BACKING_OFF,
    QUEUED,
    SALVAGING,
    SAVING_START,
    STOPPED,
    STREAMING,
    SYNCING,
    TRUNCATING,
)
from tests.sim.replicated import view
from tests.support.cycles import cyclic_garbage


def write(sim, value):
    return sim.wait(sim.client.produce("t", 0, value))


def create(sim):
    """Broker 0 leads, and broker 1 follows."""
    sim.wait(sim.client.create_topic("t", replicas=[[0, 1]], config={"min.insync.replicas": "1"}))
    write(sim, b"first")


def after_an_unclean_election(sim):
    create(sim)
    sim.stop(sim[1])
    write(sim, b"lost")
    sim.stop(sim[0])
    sim.start(sim[1])
    sim.until(lambda: view(sim).leader < 0)
    state = sim[1].state
    sim.propose(sim[1], ElectUncleanly([(state.topics["t"].id, 0)], automatic=False))
    write(sim, b"next")
    sim[0].start()
    return sim[0]


def behind_the_leaders_start(sim):
    create(sim)
    sim.stop(sim[1])
    sim.wait(sim.client.delete_records("t", 0, write(sim, b"deleted") + 1))
    write(sim, b"next")
    sim[1].start()
    # The start offset is saved while the truncation is synced, and the follower waits for it only if it is slower.
    sim.until(lambda: role_of(sim[1]))
    sim[1].threads.delay = lambda: 0.05
    return sim[1]


def with_a_full_disk(sim):
    create(sim)
    sim.stop(sim[1])
    write(sim, b"next" * 10_000)
    sim[1].start()
    sim[1].fail_disk(errno.ENOSPC, lambda operation, path: operation == "append" and "/t-0/" in path)
    return sim[1]


def role_of(broker):
    partition = broker.node.partitions.if_open("t", 0) if broker.opened else None
    return partition and partition.following


def state_of(broker):
    return getattr(role_of(broker), "state", None)


@pytest.mark.parametrize(
    ("scene", "states"),
    [
        (after_an_unclean_election, [STREAMING, SALVAGING, TRUNCATING, SYNCING, STREAMING]),
        (behind_the_leaders_start, [STREAMING, TRUNCATING, SYNCING, SAVING_START, STREAMING]),
        (with_a_full_disk, [STREAMING, BACKING_OFF, STREAMING]),
    ],
)
@pytest.mark.quick
def test_a_follower_that_returns_goes_through_its_states_in_order(sim, scene, states):
    follower, seen = scene(sim), []

    def is_in_sync():
        if (state := state_of(follower)) not in (None, QUEUED, *seen[-1:]):
            seen.append(state)
        if state == BACKING_OFF:
            follower.mend_disk()
        return follower.id in view(sim).isr

    sim.until(is_in_sync)

    assert states == seen


@pytest.mark.parametrize(
    ("scene", "state"),
    [
        (behind_the_leaders_start, QUEUED),
        (behind_the_leaders_start, STREAMING),
        (with_a_full_disk, BACKING_OFF),
        (after_an_unclean_election, SALVAGING),
        (after_an_unclean_election, TRUNCATING),
        (after_an_unclean_election, SYNCING),
        (behind_the_leaders_start, SAVING_START),
    ],
)
def test_a_role_that_ends_is_freed_without_the_garbage_collector(sim, scene, state):
    follower = scene(sim)
    sim.until(lambda: state_of(follower) == state)
    role = role_of(follower)

    with cyclic_garbage() as garbage:
        role.partition.drop(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        sim.run(1)

        assert (STOPPED, 2) == (role.state, sys.getrefcount(role))  # the variable, and the argument
        del role
    assert set() == garbage & {"Following", "Truncation"}


def test_the_fetcher_of_a_fenced_leader_is_freed_without_the_garbage_collector(sim):
    create(sim)
    fetchers = sim[1].node.partitions.replicator._fetchers
    fetcher = fetchers[0]

    with cyclic_garbage() as garbage:
        sim[0].kill()
        sim.until(lambda: 0 not in fetchers)

        assert 2 == sys.getrefcount(fetcher)
        del fetcher
        sim.run(1)
    assert "Fetcher" not in garbage

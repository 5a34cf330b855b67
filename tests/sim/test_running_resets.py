"""Resets of running groups: situations that random runs have found, and defects that the runs must find."""

import re

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.groups import SyncGroupRequest
from kbroker.protocol.messages.own import ResetAction, ResetOffset, ResetRunningGroupRequest
from tests.sim.checks.deliveries import Deliveries, Move
from tests.sim.defects import planted
from tests.sim.runs.pollers import (
    POLL_SECONDS_MAX,
    REBALANCE_MS,
    ConsumerMembership,
    CooperativeMembership,
    Poller,
)
from tests.sim.runs.run import run_seed
from tests.sim.runs.stage import Stage
from tests.support.long import long_except


def start_reset(sim, deliveries, offset):
    deliveries.moves.append(Move(0, offset))
    offsets = [ResetOffset(topic="t", partition=0, offset=offset, previewed_offset=deliveries.committed[0])]
    request = ResetRunningGroupRequest(
        group_id="g", action=ResetAction.START, reset_id=b"r" * 16, offsets=offsets
    )
    sim.wait(sim.client.call(request, route=lambda: sim.client.coordinator("g")))


def reading_group(sim, kind):
    """Return a member that has read and committed the three records of a partition, and that meets no random fault."""
    stage = Stage(sim)
    stage.over = True
    deliveries = Deliveries(stage.replicas, "g", "t", 1)
    sim.wait(sim.client.create_topic("t", 1, 3))
    poller = Poller(stage, "member", deliveries, [kind], static=False)
    stage.spawn(poller.run())
    sim.until(lambda: poller.positions.get(0))
    sim.wait(sim.client.produce("t", 0, b"a", b"b", b"c"))
    sim.until(lambda: deliveries.committed == {0: 3})
    return poller


def test_a_cooperative_member_that_misses_its_assignment_still_follows_the_reset(sim):
    poller = reading_group(sim, CooperativeMembership)
    deliveries, lost = poller.deliveries, []

    def lose_first_assignment(broker, request, response):
        if isinstance(request, SyncGroupRequest) and not lost:
            lost.append(response)
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION)

    poller.client.on_response = lose_first_assignment
    start_reset(sim, deliveries, 1)

    sim.until(lambda: deliveries.replay(0) == 1 and deliveries.committed == {0: 3}, what="the replay")
    assert [ErrorCode.NONE] == [each.error_code for each in lost]
    deliveries.check_complete()


def test_the_new_offset_is_not_written_before_the_removal_of_its_member(sim):
    """Seed 432. The removal waited behind an unacknowledged write of the group, and the offsets overtook it."""
    poller = reading_group(sim, ConsumerMembership)
    deliveries = poller.deliveries
    coordinator = sim.wait(sim.client.coordinator("g"))
    for follower in sim.others(coordinator):
        sim.cut(follower, coordinator)

    start_reset(sim, deliveries, 1)
    sim.run(POLL_SECONDS_MAX + REBALANCE_MS / 1000 + 0.1)
    coordinator.kill()
    sim.heal()
    sim.wait(sim.client.produce("t", 0, b"d"))

    sim.until(lambda: deliveries.committed == {0: 4}, what="the member continues")
    assert 0 == deliveries.replay(0)
    deliveries.check_complete()


DEFECTS = [
    ("reset-written-before-the-release", "reset overwritten|partition stays withheld"),
    ("partitions-never-handed-back", "partition stays withheld"),
    ("no-rejoin-after-a-failover", "partition stays withheld"),
    ("withheld-member-stored-as-stable", "partition stays withheld"),
    ("owned-partitions-ignored", "reset overwritten|partition stays withheld"),
    ("no-zeros-before-a-reset", "reset beside a partition without an offset"),
]


@pytest.mark.parametrize("defect, harm", long_except(DEFECTS, DEFECTS[0]))
def test_a_planted_defect_is_found_within_50_seeds(defect, harm):
    with planted(defect):
        runs = (run_seed(seed, resets_share=1, idle_share=0) for seed in range(50))
        assert any(re.search(harm, each.failure or "") for each in runs)

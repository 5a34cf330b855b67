"""The offsets of an empty consumer or streams group expire from the time when its last member left."""

import pytest

from kbroker.groups.consumer import records as consumer_records
from kbroker.groups.streams import records as streams_records
from tests.support.consumer_groups import Consumer, consumer_house
from tests.support.groups import write
from tests.support.streams_groups import Streamer, streams_house

RETENTION_MS, SESSION_MS = 600_000, 45_000
QUIET = ("t", 0)


@pytest.fixture(params=[(consumer_house, Consumer), (streams_house, Streamer)], ids=["consumer", "streams"])
def member(request):
    """A member that has run for longer than the retention time since its assignment and its only commit."""
    new_house, new_member = request.param
    house = new_house()
    member = new_member(house, "a").join()
    member.beat()
    house.commit("g", {QUIET: 7}, generation=member.epoch, member="a")
    house.clock.now_ms += 2 * RETENTION_MS
    return member


def kept_after(house, passed_ms):
    """Let time pass, check for expired offsets, and return the remaining offsets."""
    house.clock.now_ms += passed_ms
    for hosted in list(house.groups.hosted_groups()):
        hosted.shard.expire(hosted, RETENTION_MS)
    house.settle()
    return house.committed("g")


def test_a_quiet_partition_keeps_its_offset_for_the_retention_time_after_the_last_member_left(member):
    member.beat(epoch=-1)

    assert {QUIET: 7} == kept_after(member.house, RETENTION_MS - 1000)
    assert {} == kept_after(member.house, 1000)
    assert [] == member.house.listed()[1]


def test_the_time_also_counts_from_the_end_of_the_last_session(member):
    house = member.house
    house.clock.advance(SESSION_MS)
    house.settle()
    assert house.groups.group("g").is_empty

    assert {QUIET: 7} == kept_after(house, RETENTION_MS - 2 * SESSION_MS)
    assert {} == kept_after(house, 2 * SESSION_MS)


def test_restarts_neither_shorten_nor_extend_the_time(member):
    member.beat(epoch=-1)
    house = member.house

    for _ in range(3):
        house = house.again()
        assert {QUIET: 7} == kept_after(house, RETENTION_MS // 4)

    assert {} == kept_after(house.again(), RETENTION_MS // 4)


def test_an_offset_that_is_reset_in_the_empty_group_is_kept_for_the_retention_time_after_the_reset(member):
    member.beat(epoch=-1)
    house = member.house
    kept_after(house, RETENTION_MS // 2)

    house.commit("g", {("t", 1): 8})

    assert {("t", 1): 8} == kept_after(house, RETENTION_MS // 2)
    assert {} == kept_after(house, RETENTION_MS // 2)


def test_a_group_that_an_earlier_version_emptied_keeps_each_offset_for_the_retention_time_after_its_commit(
    member,
):
    house = member.house
    house.commit("g", {("t", 1): 8}, generation=member.epoch, member="a")
    member.beat(epoch=-1)
    targets = (consumer_records if isinstance(member, Consumer) else streams_records).TARGETS
    epoch = house.groups.group("g").description()[1]

    house = write(house, [targets.epoch("g", epoch, assigned_ms=0)])

    assert {("t", 1): 8} == kept_after(house, RETENTION_MS - 1000)
    assert {} == kept_after(house, 1000)

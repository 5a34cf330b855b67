"""The first assignment of a share group."""

from tests.support.groups import GroupBroker, beat


def count_of(response):
    return sum(map(len, response.assignment.values()))


def test_members_that_start_together_share_the_partitions_from_their_first_assignment_on():
    house = GroupBroker()
    house.create("t", 4)
    beat(house, "first")
    house.clock.advance(30)
    assert [0, 0] == [count_of(beat(house, name)) for name in ("first", "second")]

    house.clock.advance(1000)
    beat(house, "first")

    assert [2, 2] == [count_of(beat(house, name)) for name in ("first", "second")]


def test_a_member_of_a_group_that_had_partitions_before_does_not_wait_for_others():
    house = GroupBroker()
    house.create("t", 4)
    for epoch in 0, 0, -1:
        beat(house, "former", epoch)
        house.clock.advance(1000)

    beat(house, "next")

    assert 4 == count_of(beat(house, "next"))

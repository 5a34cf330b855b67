"""Share groups from a compacted log, whose records come in any order."""

from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.groups.share.events import LEAVE_EPOCH
from tests.support.groups import GroupBroker, beat, newest, write


def share_house():
    house = GroupBroker(settings={"group.share.assignment.interval.ms": "0"})
    house.create("t", 6)
    return house


def described(house):
    group = house.groups.group("g")
    found = group.description()
    return found._replace(members=sorted(found.members)), group.listing


@settings(max_examples=25)
@given(st.data())
def test_a_share_group_loads_from_its_newest_records_in_any_order(data):
    """KAFKA-17306. Tombstones of a member that the log no longer has are among them."""
    house = share_house()
    for name in "abcabc":
        beat(house, name)
    beat(house, "b", LEAVE_EPOCH)
    beat(house, "a")
    shuffled = data.draw(st.permutations(list(newest(house).items())))

    loaded = write(share_house(), shuffled)

    assert described(house) == described(loaded)
    assert beat(house, "c") == beat(loaded, "c")

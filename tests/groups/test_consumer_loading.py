"""Consumer groups from their log: after restarts and crashes, from compacted logs, and with records that do not fit."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode as E
from kbroker.groups.consumer import records
from kbroker.groups.consumer.member import Current, Profile
from kbroker.groups.records import group_key
from tests.support.consumer_groups import SESSION_MS, Consumer, consumer_house, converge, state_of
from tests.support.groups import newest, write


def described(house):
    found = house.groups.group("g").description()
    return found._replace(members=sorted(found.members, key=lambda each: each[0].id))


def test_a_members_record_has_kafkas_bytes():
    """The null in its tagged field is a varint, and is written."""
    profile = Profile("i", None, "raw", "/127.0.0.1", pattern="ord.*", rebalance_timeout_ms=60_000)
    key, value = b"\0\5\0\6orders\0\1a", b"\0\0\2i\0\4raw\x0b/127.0.0.1\1\6ord.*\0\0\xea`\0\1\0\1\0"
    stored = records.StoredGroup()

    run_now(stored.read({key: value}))

    assert (profile, (key, value)) == (stored.members["a"].profile, records.profile("orders", "a", profile))


def test_members_go_on_in_the_middle_of_a_rebalance_after_a_crash():
    house = consumer_house()
    a, b = Consumer(house, "a").join(), Consumer(house, "b", pattern="t").join()
    a.beat()
    before = described(house)

    a.house = b.house = house = house.again(crash="none")

    assert before == described(house)
    converge(a, b)
    assert (3, [0, 1, 2], [3, 4, 5]) == (a.epoch, a.partitions, b.partitions)


@settings(max_examples=25)
@given(st.data())
def test_a_group_loads_from_its_newest_records_in_any_order(data):
    """KAFKA-17306. Tombstones of members that the log no longer has are among them."""
    house = consumer_house()
    a, b, c = (Consumer(house, name, pattern="t|u").join() for name in "abc")
    converge(a, b, c)
    b.beat(epoch=-1)
    a.beat()
    shuffled = data.draw(st.permutations(list(newest(house).items())))

    assert described(house) == described(write(consumer_house(), shuffled))


def test_a_group_loads_with_two_members_that_claim_a_partition():
    """KAFKA-19862: the release of a partition, or a member's tombstone, is missing from a compacted log."""
    house = consumer_house()
    a = Consumer(house, "a", instance_id="i").join()
    ghost = Current(1, 0, assigned={house.state.topics["t"].id.bytes: {0: 1}})
    left = [records.current("g", "ghost", ghost), records.profile("g", "ghost", Profile(instance_id="i"))]

    a.house = house = write(house, left)
    for _ in range(2):
        house.clock.advance(SESSION_MS - 1000)
        assert E.NONE == a.beat(instance_id="i").error

    converge(a)
    assert (1, 6, "Stable") == (house.groups.group("g").members, len(a.partitions), state_of(house))


def test_a_classic_record_wins_over_older_consumer_records_which_are_then_removed():
    """KAFKA-21117, and a directory of Kafka's on which an older version of kbroker wrote."""
    new, old = consumer_house(), consumer_house()
    Consumer(new, "a").join()
    member = old.stable("g", "t")

    house = write(new, newest(old).items())

    assert [member.member_id] == [each.member_id for each in house.groups.describe("g").members]
    assert [group_key("g")] == [key for key, value in newest(house).items() if value is not None]


def test_a_group_that_an_older_version_deleted_stays_deleted():
    house = consumer_house()
    Consumer(house, "a").join()

    assert (E.NONE, []) == write(house, [(group_key("g"), None)]).listed()


def test_a_group_with_a_damaged_record_keeps_its_offsets(caplog):
    house = consumer_house()
    a = Consumer(house, "a").join()
    house.commit("g", {("t", 0): 7}, generation=a.epoch, member="a")
    key, value = records.current("g", "a", Current())

    house = write(house, [(key, value[:-3])])

    assert ({("t", 0): 7}, "Empty") == (house.committed("g"), state_of(house))
    assert "group left out" in caplog.text
    assert 6 == len(Consumer(house, "b").join().partitions)


STEPS = st.tuples(
    st.sampled_from(["beat", "beat", "beat", "release", "release", "lose", "leave", "turn", "turn", "crash"]),
    st.integers(0, 2),
)


class Reader(Consumer):
    """Acts as a stock client: reads on until it has released, and sends all fields after an error."""

    def __init__(self, house, member_id):
        super().__init__(house, member_id)
        self.reading = set()
        self.waits = self.loses = self.in_doubt = False

    def step(self, *, leave=False):
        if self.waits:
            return
        self.waits = True
        owned = {self.house.state.topics["t"].id.bytes: sorted(self.reading)}
        if leave or self.epoch <= 0:
            self.reading, self.assignment, self.epoch = set(), {}, 0
            self.send(**{"epoch": -1} if leave else self.join_fields())
        elif self.in_doubt:
            self.send(**self.join_fields() | {"epoch": self.epoch, "owned": owned})
        else:
            self.send(owned=owned)

    def _take(self, response):
        self.waits, self.in_doubt, self.loses = False, self.loses or bool(response.error), False
        if response.error in (E.FENCED_MEMBER_EPOCH, E.UNKNOWN_MEMBER_ID, E.GROUP_ID_NOT_FOUND):
            self.reading, self.assignment, self.epoch = set(), {}, 0
        elif not self.in_doubt:
            super()._take(response)
            self.reading |= set(self.partitions)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(STEPS, min_size=10, max_size=50))
def test_three_members_converge_without_a_partition_owned_twice(steps):
    house = consumer_house()
    readers = [Reader(house, name) for name in "abc"]
    for step, number in [*steps, *[(step, n) for n in (0, 1, 2) * 6 for step in ("beat", "turn", "release")]]:
        reader = readers[number]
        reader.loses = reader.loses or step == "lose"
        if step == "release":
            reader.reading &= set(reader.partitions)
        elif step == "turn":
            house.settle()
        elif step == "crash":
            house = house.again(crash="none")
            for each in readers:
                each.house, each.in_doubt, each.waits = house, each.in_doubt or each.waits, False
        else:
            reader.step(leave=step == "leave")
        read = [partition for each in readers for partition in each.reading]
        assert len(read) == len(set(read))

    assert ([2, 2, 2], "Stable") == ([len(each.reading) for each in readers], state_of(house))

"""The first start offset of a partition: `share.auto.offset.reset` is for a group's first start in a topic alone."""

import pytest

from kbroker.cluster.commands import CreatePartitions, MorePartitions
from kbroker.cooperative import run_now
from kbroker.coordination.record_building import size_of
from kbroker.groups.kinds import SHARE
from kbroker.groups.records import value_of
from kbroker.groups.share import listing
from kbroker.groups.share.events import LEAVE_EPOCH, ChangePartitions, ShareHeartbeat
from kbroker.groups.share.listing import Listing, ListingBuilder
from kbroker.protocol.messages.share_group_records import SharePartitionsValue, TopicPartitionsInfo
from kbroker.share.stored import NO_START
from tests.support.groups import GroupBroker
from tests.support.in_memory_broker import NODE


class Scene:
    """A coordinator with the topic "t" of two partitions. `moves`: it loads its groups anew after each step."""

    def __init__(self, *, moves, interval_ms=0):
        self.house = GroupBroker(settings={"group.share.assignment.interval.ms": str(interval_ms)})
        self.house.create("t", 2)
        self._moves = moves

    def handle(self, event):
        responses = []
        self.house.groups.handle("g", event._replace(to=responses.append), SHARE)
        self.house.settle()
        assert not responses[0].error
        if self._moves:
            self.house = self.house.again()
            self.house.settle()

    def join(self, *topics):
        self.handle(ShareHeartbeat(None, "anne", 0, frozenset(topics)))

    def leave(self):
        self.handle(ShareHeartbeat(None, "anne", LEAVE_EPOCH))

    def grow(self, name, count):
        topic = self.house.state.topics[name]
        had = len(topic.partitions)
        self.house.do(CreatePartitions([MorePartitions(topic.id, had, [(NODE,)] * (count - had))]))

    def starts(self, name):
        topic = self.house.state.topics[name]
        return [self.house.groups.first_start("g", topic.id.bytes, at) for at in range(len(topic.partitions))]


@pytest.fixture(params=[False, True], ids=["one coordinator", "the coordinator moves"])
def scene(request):
    return Scene(moves=request.param)


@pytest.mark.parametrize("is_empty", [False, True])
def test_added_partitions_begin_at_offset_0(scene, is_empty):
    scene.join("t")
    for count in (3, 5):
        if is_empty:
            scene.leave()
        scene.grow("t", count)
        scene.join("t")

    assert [NO_START, NO_START, 0, 0, 0] == scene.starts("t")


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_topic_that_is_created_after_the_subscription_begins_at_offset_0(scene, is_empty):
    scene.join("late")
    if is_empty:
        scene.leave()
    scene.house.create("late", 2)

    scene.join("late")

    assert [0, 0] == scene.starts("late")


def test_a_topic_that_is_created_while_the_first_assignment_waits_begins_at_offset_0():
    scene = Scene(moves=False, interval_ms=1000)
    scene.join("t", "late")
    scene.house.create("late")

    scene.house.clock.advance(1000)
    scene.join("t", "late")

    assert ([NO_START, NO_START], [0]) == (scene.starts("t"), scene.starts("late"))


def test_a_topic_that_is_deleted_before_the_first_assignment_and_created_again_begins_at_offset_0():
    scene = Scene(moves=False, interval_ms=1000)
    scene.join("t")
    scene.house.delete_topic("t")
    scene.house.clock.advance(1000)
    scene.join("t")
    scene.house.create("t")

    scene.house.clock.advance(1000)
    scene.join("t")

    assert [0] == scene.starts("t")


def test_members_that_wait_for_the_same_topics_share_one_set_of_their_names():
    """200 copies of 10,000 names take 100 MB."""
    scene = Scene(moves=False)

    for member in ("anne", "bob"):
        scene.handle(ShareHeartbeat(None, member, 0, frozenset(["t", "late"])))

    of_anne, of_bob = scene.house.groups.group("g")._missed.values()
    assert of_anne is of_bob


@pytest.mark.parametrize("meanwhile", [[], ["t"], ["other"]], ids=["nobody", "its member", "another topic"])
def test_a_topic_that_is_created_again_begins_at_offset_0(scene, meanwhile):
    scene.house.create("other")
    scene.join("t")
    scene.house.delete_topic("t")
    scene.join(*meanwhile) if meanwhile else scene.leave()
    scene.house.create("t", 3)

    scene.join("t")

    assert [0, 0, 0] == scene.starts("t")


def test_an_older_topic_that_a_running_group_adds_to_its_subscription_is_a_first_start(scene):
    scene.house.create("older")
    scene.join("t")

    scene.join("t", "older")

    assert [NO_START] == scene.starts("older")


def test_start_offsets_for_a_part_of_a_topic_let_its_other_partitions_begin_at_offset_0(scene):
    """As in Kafka 4.4, which cannot tell them from added partitions either."""
    scene.join()
    scene.leave()
    scene.handle(ChangePartitions(None, {scene.house.state.topics["t"].id.bytes: frozenset([0])}))

    scene.join("t")

    assert 0 == scene.starts("t")[1]


def test_a_topic_whose_offsets_were_deleted_is_a_first_start_again(scene):
    scene.join("t")
    scene.grow("t", 3)
    scene.join("t")
    scene.leave()

    scene.handle(ChangePartitions(None, remove=frozenset({scene.house.state.topics["t"].id.bytes})))
    assert [None] * 3 == scene.starts("t")
    scene.join("t")

    assert [NO_START] * 3 == scene.starts("t")


def test_a_group_forgets_the_oldest_names_without_a_topic(scene, monkeypatch):
    monkeypatch.setattr(listing, "AWAITED_MAX", 2)
    for name in "abc":
        scene.join(name)
    for name in "abc":
        scene.house.create(name)

    scene.join(*"abc")

    assert [[NO_START], [0], [0]] == [scene.starts(name) for name in "abc"]


@pytest.mark.parametrize(("room", "awaited"), [(0, []), (20, ["ö"]), (1000, ["ö", "x" * 200])])
def test_a_listing_has_the_bytes_of_the_general_encoder_and_its_stated_size(room, awaited):
    house, counts = GroupBroker(), {"a": 1, "b" * 126: 126, "c" * 127: 127}
    ids = {name: house.create(name, count).id.bytes for name, count in counts.items()}
    before = Listing(names=dict.fromkeys(["a", "ö", "x" * 200]))
    builder = ListingBuilder("g", before, house.groups.env.topics)
    size_bytes = builder.size_bytes + sum(
        before.growth_bytes(name, ids[name], n) for name, n in counts.items()
    )

    run_now(builder.add({ids[name]: range(count) for name, count in counts.items()}))
    _, record = run_now(builder.finish(size_bytes + room))

    topics = [
        TopicPartitionsInfo(topic_id=ids[name], topic_name=name, partitions=[*range(count)])
        for name, count in counts.items()
    ]
    topics[0].added_from = 0
    assert value_of(SharePartitionsValue(initialized_topics=topics, awaited_topics=awaited)) == record[1]
    assert size_bytes == builder.size_bytes
    assert size_of([record]) <= size_bytes + room

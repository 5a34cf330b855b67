"""ResetRunningGroup over a real log, with members that follow each protocol one request at a time."""

from itertools import count
from uuid import UUID

import pytest

from kbroker import is_compiled
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError
from kbroker.groups.events import (
    Commit,
    CommitResult,
    Fetcher,
    Heartbeat,
    Join,
    Leave,
    LeavingMember,
    Protocol,
    Sync,
)
from kbroker.groups.group_offsets import GroupOffsets
from kbroker.groups.running_reset.reset import REMEMBERED_SECONDS
from kbroker.protocol.messages import consumer_protocol as m
from kbroker.protocol.messages import own
from kbroker.protocol.messages.own import ResetAction, ResetState
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import EndMarker, Permit
from kbroker.server.handlers.running_reset import handle_reset_running_group
from tests.support import compacting
from tests.support.consumer_groups import Consumer, consumer_house
from tests.support.groups import beat as share_beat
from tests.support.groups import subscription
from tests.support.streams_groups import Streamer, streams_house

ALL = [0, 1, 2, 3]
OLD, NEW = 5, 8
LONG_MS = 300_000


def assignment_of(**partitions):
    topics = [m.TopicPartition(topic=topic, partitions=some) for topic, some in partitions.items()]
    return m.write(m.ConsumerProtocolAssignment(assigned_partitions=topics), 1)


class Reader:
    """A member that fetches the offset of each partition that it gets, and keeps it as its position."""

    def __init__(self, stage, name, instance_id=None):
        self.stage, self.name, self.instance_id = stage, name, instance_id
        self.positions, self.host = {}, "/host"

    def take(self, partitions, member_id=None, epoch=-1):
        new = [("t", at) for at in partitions if at not in self.positions]
        fetcher = Fetcher(member_id, epoch, self.name, self.host)
        found = run_now(self.stage.house.groups.fetching("g", new, fetcher)).offsets
        known = self.positions | {at: offset.offset for (_, at), offset in found.items()}
        self.positions = {at: known.get(at) for at in partitions}

    def commit(self, at, offset):
        return self.stage.house.commit("g", {("t", at): offset}, generation=self.epoch, member=self.id)


class Eager(Reader):
    """A classic member that gives up all its partitions before it joins."""

    keeps_partitions = False
    version = 1  # of its subscription
    assignors = ("range",)

    def __init__(self, *args):
        super().__init__(*args)
        self.id, self.epoch, self.next = "", -1, self.join

    def step(self):
        send, self.next = self.next, None
        if send is not None:
            send()

    def send(self, event):
        self.stage.house.groups.handle("g", event)

    def join(self):
        if not self.keeps_partitions:
            self.positions = {}
        owned = [m.TopicPartition(topic="t", partitions=list(self.positions))]
        metadata = m.write(m.ConsumerProtocolSubscription(topics=["t"], owned_partitions=owned), self.version)
        ids = self.id, self.instance_id, self.name, self.host
        protocols = tuple(Protocol(name, metadata) for name in self.assignors)
        self.send(Join(self.joined, *ids, LONG_MS, LONG_MS, "consumer", protocols, False, True))

    def joined(self, response):
        if response.error:
            return self.failed(response.error)
        self.id, self.epoch = response.member_id, response.generation
        ids = sorted(member_id for member_id, _, _ in response.members)
        given = tuple((each, self.assignment(ALL[at :: len(ids)])) for at, each in enumerate(ids))
        self.next = lambda: self.send(
            Sync(self.synced, self.epoch, self.id, self.instance_id, None, None, given)
        )

    def assignment(self, partitions):
        return assignment_of(t=partitions)

    def synced(self, response):
        if response.error:
            return self.failed(response.error)
        self.next = lambda: self.adopt(response.assignment)

    def adopt(self, assignment):
        topics = m.read(m.ConsumerProtocolAssignment, assignment).assigned_partitions if assignment else []
        before = set(self.positions)
        self.take([at for each in topics for at in each.partitions])
        self.next = self.join if before - set(self.positions) else self.beat

    def beat(self):
        self.send(Heartbeat(self.beaten, self.epoch, self.id, self.instance_id))

    def beaten(self, response):
        self.next = self.beat
        if response.error:
            self.failed(response.error)

    def failed(self, error):
        if error in (E.UNKNOWN_MEMBER_ID, E.ILLEGAL_GENERATION):
            self.positions = {}
        self.id = "" if error is E.UNKNOWN_MEMBER_ID else self.id
        self.next = self.join

    def leave(self):
        if self.instance_id is None:
            self.send(Leave(lambda _: None, (LeavingMember(self.id, None),)))


class Cooperative(Eager):
    keeps_partitions = True


class Dropping(Eager):
    """Like kafka-python, it keeps its positions without listing them, and can drop an assignment and join again."""

    keeps_partitions, version = True, 0
    drops = 0

    def adopt(self, assignment):
        if self.drops:
            self.drops -= 1
            return self.join()
        super().adopt(assignment)
        self.next = self.beat


class Modern(Reader):
    """A member of the consumer protocol."""

    def __init__(self, stage, name, instance_id=None):
        super().__init__(stage, name, instance_id)
        stage.started += 1
        self.id = f"{name}-{stage.started}"
        self.consumer = Consumer(stage.house, self.id, instance_id=instance_id, client_id=name)

    @property
    def epoch(self):
        return self.consumer.epoch

    def step(self):
        consumer = self.consumer
        consumer.house = self.stage.house
        if consumer.epoch:
            response = consumer.beat(owned=consumer.assignment, client_id=self.name)
        else:
            response = consumer.beat(**consumer.join_fields() | {"rebalance_timeout_ms": LONG_MS})
        if response.error in (E.UNKNOWN_MEMBER_ID, E.FENCED_MEMBER_EPOCH):
            consumer.epoch, consumer.assignment = 0, {}
        if response.error != E.COORDINATOR_NOT_AVAILABLE:
            self.take(consumer.partitions, self.id, consumer.epoch)

    def leave(self):
        self.consumer.beat(epoch=-2 if self.instance_id else -1, instance_id=self.instance_id)


class Stage:
    """A group "g" of the members "a" and "b", which has committed `OLD` in the `committed` partitions of "t"."""

    def __init__(self, kinds, *, static=False, committed=ALL):
        self.house, self.started = consumer_house(len(ALL)), 0
        self.house.commit("g", {("t", at): OLD for at in committed})
        self.members = []
        for name, kind in zip("ab", kinds, strict=True):
            self.members.append(kind(self, name, name if static else None))
            self.run(24)
        assert ALL == sorted(self.positions())

    def run(self, steps, seconds=0.5):
        """Let the members take turns at sending one request."""
        for number in range(steps):
            self.members[number % len(self.members)].step()
            self.house.settle()
            self.wait(seconds)

    def run_until(self, reached, seconds=0.5):
        for _ in range(100):
            if reached():
                return
            self.run(len(self.members), seconds)
        raise AssertionError("the group does not get there")

    def wait(self, seconds):
        self.house.clock.advance(int(seconds * 1000))
        self.house.settle()

    def positions(self):
        found = [each for member in self.members for each in member.positions.items()]
        assert len(found) == len(dict(found)), "two members read one partition"
        return dict(found)

    def holder(self, at=0):
        return next(each for each in self.members if at in each.positions)

    def offsets(self):
        return {at: offset for (_, at), offset in self.house.committed("g").items()}

    def start(self, offset=NEW, **fields):
        return ask(self.house, ResetAction.START, {0: offset}, **fields)

    def status(self, **fields):
        return ask(self.house, ResetAction.STATUS, {}, **fields)

    def finish(self):
        """Run until the group is at rest, and check that every partition is read from its committed offset."""
        self.run(40)
        assert self.offsets() == self.positions()
        assert ALL == sorted(self.positions())
        return self.status()


def ask(house, action, offsets, *, reset_id=1, previewed=OLD, never_written=(), settle=True, **fields):
    """Send a request. A partition is a topic and an index, or only an index in "t"."""

    def named(at):
        return dict(zip(("topic", "partition"), ("t", at) if isinstance(at, int) else at, strict=True))

    request = own.ResetRunningGroupRequest(
        group_id="g",
        action=action,
        reset_id=UUID(int=reset_id).bytes,
        offsets=[
            own.ResetOffset(**named(at), offset=offset, previewed_offset=previewed)
            for at, offset in offsets.items()
        ],
        never_written=[own.ResetTopicPartition(**named(at)) for at in never_written],
        **fields,
    )
    response = run_now(handle_reset_running_group(house.services, house.call(0), request))
    if settle:
        house.settle()
    return response


KINDS = {
    "eager": (Eager, Eager),
    "cooperative": (Cooperative, Cooperative),
    "consumer": (Modern, Modern),
    "mixed": (Cooperative, Modern),
}
each_kind = pytest.mark.parametrize("kinds", KINDS.values(), ids=KINDS)
each_protocol = pytest.mark.parametrize(
    "kinds", [KINDS["cooperative"], KINDS["consumer"]], ids=["classic", "consumer"]
)
AFTER = {0: NEW, 1: OLD, 2: OLD, 3: OLD}
BEFORE = dict.fromkeys(ALL, OLD)


# -- a reset that succeeds


@each_kind
@pytest.mark.parametrize("offset", [NEW, OLD, 0], ids=["skip", "same offset", "rewind"])
def test_the_holder_reads_from_the_new_offset(kinds, offset):
    stage = Stage(kinds)
    stage.holder().positions[0] = OLD + 1
    former = stage.holder()

    assert ResetState.REVOKING == stage.start(offset).state
    status = stage.finish()

    [each] = status.partitions
    assert (ResetState.WRITTEN, BEFORE | {0: offset}) == (status.state, stage.positions())
    assert (OLD, True, -1, -1) == (
        each.old_offset,
        each.is_fetched,
        each.first_commit,
        each.conflicting_commit,
    )
    assert (former.name, False) == (each.former_holder.client_id, each.is_former_holder_gone)
    assert stage.holder().id == each.holder.member_id


@each_protocol
def test_the_other_partitions_keep_their_positions(kinds):
    stage = Stage(kinds)
    for at in ALL:
        stage.holder(at).positions[at] = 99

    stage.start()
    stage.run(40)

    assert {0: NEW, 1: 99, 2: 99, 3: 99} == stage.positions()


@each_kind
def test_a_commit_during_the_revocation_is_accepted_and_then_replaced(kinds):
    stage = Stage(kinds)
    stage.start()

    assert [E.NONE] == stage.holder().commit(0, NEW + 2)
    [each] = stage.finish().partitions

    assert (AFTER, NEW + 2, -1) == (stage.offsets(), each.old_offset, each.conflicting_commit)


@pytest.mark.parametrize("kind", [Eager, Cooperative])
def test_a_member_that_is_faster_than_the_log_does_not_fetch_the_old_offset(kind):
    stage = Stage((kind, kind))
    stage.start()

    for _ in range(10):
        for member in stage.members * 10:
            member.step()
        stage.house.settle()

    assert AFTER == stage.positions()


@pytest.mark.parametrize("drops", range(4))
def test_a_holder_that_drops_its_assignments_still_reads_from_the_new_offset(drops):
    stage = Stage((Dropping, Dropping))
    stage.holder().drops = drops

    stage.start()
    stage.run(100)

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())


def test_a_commit_from_before_the_reset_is_fenced_in_a_consumer_group():
    stage = Stage(KINDS["consumer"])
    holder = stage.holder()
    epoch = holder.epoch
    stage.start()
    stage.finish()

    assert [E.STALE_MEMBER_EPOCH] == stage.house.commit(
        "g", {("t", 0): 6}, generation=epoch, member=holder.id
    )


def test_more_partitions_than_one_step_of_work_are_written_at_once():
    house = consumer_house(1500)
    house.commit("g", {("t", 0): OLD})

    ask(house, ResetAction.START, dict.fromkeys(range(1500), NEW))

    assert ResetState.WRITTEN == ask(house, ResetAction.STATUS, {}).state
    assert [NEW] * 1500 == list(house.committed("g").values())


# -- refusals


def test_groups_whose_partitions_cannot_be_withheld_are_refused():
    def reason(house):
        before = house.log_of("g")
        response = ask(house, ResetAction.START, {0: NEW})
        assert (ResetState.UNSUPPORTED, before) == (response.state, house.log_of("g"))
        return response.reason

    def classic(**fields):
        house = consumer_house()
        house.join("g", topics=["t"], **fields)
        return house

    streams, share, odd = streams_house(), consumer_house(), consumer_house()
    Streamer(streams, "a").join()
    share_beat(share, "a")
    odd.stable("g", "t", assignment=b"mine")

    assert "Kafka Streams" in reason(streams)
    assert "Kafka Streams" in reason(classic(protocols=(Protocol("stream", b""),)))
    assert "Kafka Connect" in reason(classic(protocol_type="connect"))
    assert "not consumers" in reason(classic(protocol_type="sr"))
    assert "share group" in reason(share)
    assert "cannot be decoded" in reason(odd)
    assert "cannot be decoded" in reason(classic(protocols=(Protocol("range", b"?"),)))


def offering(*assignors):
    return type("Offering", (Eager,), {"assignors": assignors})


@pytest.mark.parametrize("assignor", ["roundrobin", "RoundRobinAssigner", "sticky", "cooperative-sticky"])
def test_the_stock_assignors_are_accepted(assignor):
    stage = Stage([offering(assignor)] * 2)

    stage.start()

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())


@pytest.mark.parametrize("first, second", [(["faust"], ["faust"]), (["range"], ["range", "faust"])])
def test_a_group_in_which_a_member_offers_another_assignor_is_refused_unchanged(first, second):
    stage = Stage([offering(*first), offering(*second)])
    before = stage.house.log_of("g")

    response = stage.start()
    stage.finish()

    assert (ResetState.UNSUPPORTED, before) == (response.state, stage.house.log_of("g"))
    assert "the assignor 'faust'" in response.reason


def test_a_reset_is_cancelled_before_it_changes_an_assignment_of_an_assignor_that_arrives_late():
    class Late(offering("faust", "range")):
        def adopt(self, assignment):
            assert assignment_of(t=ALL) == assignment
            super().adopt(assignment)

    stage = Stage(KINDS["eager"])
    stage.start()
    former, stage.members = stage.members, [Late(stage, "c")]
    stage.run(1)
    for member in former:
        member.leave()

    status = stage.finish()

    assert (ResetState.CANCELLED, BEFORE) == (status.state, stage.positions())
    assert "the assignor 'faust'" in status.reason


def test_a_reset_is_cancelled_if_a_member_offers_another_assignor_before_the_revocation_begins():
    stage = Stage(KINDS["eager"], committed=[0, 1, 2])  # the revocation waits for a commit in partition 3
    assert ResetState.REVOKING == stage.start(never_written=[3], settle=False).state
    stage.members.append(late := offering("range", "faust")(stage, "c"))
    late.step()

    status = stage.finish()

    assert (ResetState.CANCELLED, OLD) == (status.state, stage.positions()[0])
    assert "the assignor 'faust'" in status.reason


@pytest.mark.parametrize(
    ("action", "offsets", "reset_id", "error"),
    [
        (3, {0: 1}, 1, E.INVALID_REQUEST),
        (ResetAction.START, {0: 1}, 0, E.INVALID_REQUEST),
        (ResetAction.START, {}, 1, E.INVALID_REQUEST),
        (ResetAction.START, {0: 1, ("t", 0): 2}, 1, E.INVALID_REQUEST),
        (ResetAction.START, {0: -1}, 1, E.INVALID_REQUEST),
        (ResetAction.START, dict.fromkeys(range(own.RESET_PARTITIONS_MAX + 1), 1), 1, E.INVALID_REQUEST),
        (ResetAction.START, {6: 1}, 1, E.UNKNOWN_TOPIC_OR_PARTITION),
        (ResetAction.START, {-1: 1}, 1, E.UNKNOWN_TOPIC_OR_PARTITION),
    ],
)
def test_an_invalid_request_is_rejected(action, offsets, reset_id, error):
    house = consumer_house()
    house.commit("g", {("t", 0): OLD})

    assert error == ask(house, action, offsets, reset_id=reset_id).error_code


@pytest.mark.parametrize(
    ("previewed", "offset", "state"),
    [(2, 4, "passed"), (-1, 4, "passed"), (4, 4, "passed"), (2, OLD, "revoking"), (4, 3, "revoking")],
)
def test_only_a_forward_move_that_the_group_has_passed_is_refused(previewed, offset, state):
    response = Stage(KINDS["consumer"]).start(offset, previewed=previewed)

    assert (state, OLD) == (response.state, response.partitions[0].old_offset)


@each_kind
def test_other_partitions_without_an_offset_get_0_before_the_first_rebalance_or_prevent_the_reset(kinds):
    stage = Stage(kinds, committed=[1])

    refused = stage.start(never_written=[2])
    assert (ResetState.UNCOMMITTED, [2, 3]) == (
        refused.state,
        [each.partition for each in refused.uncommitted],
    )
    assert ResetState.READY == ask(stage.house, ResetAction.VALIDATE, {0: NEW}, never_written=[2, 3]).state
    assert {1: OLD} == stage.offsets()

    stage.start(never_written=[1, 2, 3], settle=False)
    assert "Stable" == stage.house.groups.group("g").state
    stage.house.settle()
    assert "Stable" != stage.house.groups.group("g").state
    assert {1: OLD, 2: 0, 3: 0} == stage.offsets()


@each_kind
@pytest.mark.parametrize("offset", [0, NEW])
def test_a_partition_without_an_offset_that_is_moved_to_0_has_0_before_the_first_rebalance(kinds, offset):
    stage = Stage(kinds, committed=[1, 2, 3])

    ask(stage.house, ResetAction.START, {0: offset, 1: 0})
    stage.house = stage.house.again()

    assert {1: OLD, 2: OLD, 3: OLD} | ({} if offset else {0: 0}) == stage.offsets()


def test_offset_0_does_not_replace_a_commit_that_is_being_written():
    stage = Stage(KINDS["consumer"], committed=[0, 1, 2])
    holder = stage.holder(3)
    stage.house.commit("g", {("t", 3): OLD}, generation=holder.epoch, member=holder.id, settle=False)

    stage.start(never_written=[3])

    assert BEFORE == stage.offsets()


def test_offset_0_is_committed_although_an_open_transaction_has_an_offset():
    stage = Stage(KINDS["consumer"], committed=[1, 2, 3])
    commit_in_transaction(stage.house, OLD)

    ask(stage.house, ResetAction.START, {1: NEW}, never_written=[0])

    assert 0 == stage.offsets()[0]


def test_during_a_rebalance_all_subscribed_partitions_count_as_assigned():
    house = consumer_house(3)
    house.join("g", topics=["t"])

    assert [1, 2] == [each.partition for each in ask(house, ResetAction.VALIDATE, {0: NEW}).uncommitted]


def uncommitted_in(house, **fields):
    response = ask(house, ResetAction.VALIDATE, {0: NEW}, **fields)
    return response.state, [(each.topic, each.partition) for each in response.uncommitted]


def test_partitions_that_no_member_holds_count_only_during_a_rebalance():
    house = consumer_house(3)
    house.create("u", 1)
    house.commit("g", {("t", 1): OLD})
    house.stable("g", "t", assignment=assignment_of(t=[-1, 0, 1, 3], missing=[0]))
    assert (ResetState.READY, []) == uncommitted_in(house)

    house.join("g", topics=["missing", "u"])

    assert (ResetState.UNCOMMITTED, [("t", 2), ("u", 0)]) == uncommitted_in(house, never_written=[0, 2])


@pytest.mark.parametrize(
    ("offset", "fields", "settle", "counts"),
    [
        (0, {}, True, True),
        (-1, {}, True, False),
        (OLD, {"topic_id": b"\1" * 16}, True, False),
        (OLD, {}, False, False),
    ],
    ids=["zero", "negative", "of a deleted topic", "being written"],
)
def test_only_a_stored_offset_of_the_current_topic_counts_as_committed(offset, fields, settle, counts):
    house = consumer_house(2)
    joined = house.stable("g", "t", assignment=assignment_of(t=[0, 1]))
    sender = {"generation": joined.generation, "member": joined.member_id}
    house.commit("g", {("t", 1): house.offset(offset, **fields)}, settle=settle, **sender)

    assert ([] if counts else [("t", 1)]) == uncommitted_in(house)[1]


@pytest.mark.parametrize("settle", [True, False], ids=["committed", "being written"])
@pytest.mark.parametrize("at", [0, 1])
def test_one_passed_partition_prevents_the_whole_reset(at, settle):
    house = consumer_house(2)
    house.commit("g", {("t", 0): OLD, ("t", 1): OLD})
    house.commit("g", {("t", at): NEW + 1}, settle=settle)

    assert ResetState.PASSED == ask(house, ResetAction.START, {0: NEW, 1: NEW}).state
    assert {("t", at): NEW + 1, ("t", 1 - at): OLD} == house.committed("g")


@pytest.mark.parametrize(("previewed", "kept"), [(OLD, NEW + 1), (NEW + 1, NEW)], ids=["skip", "rewind"])
def test_a_reset_that_keeps_progress_leaves_a_partition_that_has_passed_a_skip(previewed, kept):
    house = consumer_house(2)
    house.commit("g", {("t", 0): OLD, ("t", 1): NEW + 1})

    ask(house, ResetAction.START, {0: NEW, 1: NEW}, previewed=previewed, keeps_progress=True)

    assert {("t", 0): NEW, ("t", 1): kept} == house.committed("g")


@pytest.mark.parametrize(
    ("other", "words"),
    [
        ((Protocol("range", subscription("t")), Protocol("stream", b"")), "Kafka Streams"),
        ((Protocol("range", b"?"),), "cannot be decoded"),
    ],
)
def test_one_unsupported_member_prevents_the_reset(other, words):
    house = consumer_house()
    house.stable("g", "t", assignment=assignment_of(t=[0]))
    house.join("g", protocols=other)

    assert words in ask(house, ResetAction.START, {0: NEW}).reason


def test_a_reset_is_known_only_by_its_own_id_and_for_a_limited_time():
    stage = Stage(KINDS["consumer"])
    stage.start()

    assert (ResetState.REVOKING, ResetState.BUSY) == (stage.start().state, stage.start(reset_id=2).state)
    assert ResetState.UNKNOWN == stage.status(reset_id=2).state
    stage.finish()
    assert ResetState.WRITTEN == stage.start().state

    stage.start(0, reset_id=2)
    assert ResetState.UNKNOWN == stage.finish().state
    assert ResetState.WRITTEN == stage.status(reset_id=2).state
    stage.run(60, REMEMBERED_SECONDS / 60)
    assert ResetState.UNKNOWN == stage.status(reset_id=2).state


def test_a_reset_is_not_forgotten_with_the_one_that_it_replaced():
    stage = Stage(KINDS["consumer"])
    stage.start()
    stage.finish()
    stage.run(40, REMEMBERED_SECONDS / 60)

    stage.start(0, reset_id=2)
    stage.run(40, REMEMBERED_SECONDS / 60)

    assert ResetState.WRITTEN == stage.status(reset_id=2).state


# -- no partition stays withheld


@each_kind
@pytest.mark.parametrize("steps", range(0, 20, 2))
def test_after_a_failover_every_partition_is_handed_out(kinds, steps):
    stage = Stage(kinds, static=True)
    stage.start()
    stage.run(steps)

    stage.house = stage.house.again()

    assert ResetState.UNKNOWN == stage.finish().state
    assert stage.offsets() in (BEFORE, AFTER)


@each_kind
@pytest.mark.parametrize("static", [False, True])
@pytest.mark.parametrize("steps", [0, 2, 6, 8])
def test_a_holder_may_restart(kinds, static, steps):
    stage = Stage(kinds, static=static)
    old = stage.holder()
    stage.start()
    stage.run(steps)

    old.leave()
    stage.members[stage.members.index(old)] = type(old)(stage, old.name, old.instance_id)
    stage.run(20)

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())


@each_kind
@pytest.mark.parametrize("static", [False, True])
def test_a_holder_that_does_not_respond_is_removed_after_30_seconds(kinds, static):
    stage = Stage(kinds, static=static)
    blocked = stage.holder()
    stage.members.remove(blocked)
    stage.start()

    stage.run(29, 1)
    assert (2, BEFORE) == (stage.house.groups.group("g").members, stage.offsets())
    stage.run(2, 1)
    assert 1 == stage.house.groups.group("g").members

    [each] = stage.finish().partitions
    assert (AFTER, blocked.name, True) == (
        stage.offsets(),
        each.former_holder.client_id,
        each.is_former_holder_gone,
    )


@each_kind
@pytest.mark.parametrize("slow", [0, 1])
def test_no_offset_is_written_until_every_holder_has_given_up_its_partitions(kinds, slow):
    stage = Stage(kinds)
    waiting = stage.members.pop(slow)
    ask(stage.house, ResetAction.START, dict.fromkeys(ALL, NEW))

    stage.run(10)
    assert BEFORE == stage.offsets()

    stage.members.append(waiting)
    assert (ResetState.WRITTEN, dict.fromkeys(ALL, NEW)) == (stage.finish().state, stage.positions())


def test_a_rebalance_that_is_already_waiting_for_a_member_ends_after_30_seconds():
    stage = Stage(KINDS["eager"])
    stage.members = [stage.members[0], Eager(stage, "c")]
    stage.run(6)

    stage.start()
    stage.run(31, 1)

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())


@pytest.mark.parametrize("kind", [Eager, Cooperative])
@pytest.mark.parametrize("steps", [0, 4, 6, 8, 10])
def test_the_group_may_be_upgraded(kind, steps):
    stage = Stage((kind, kind))
    stage.start()
    stage.run(steps)

    stage.members.insert(0, Modern(stage, "c"))
    stage.run(20)

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())
    assert "consumer" == stage.house.groups.group("g").kind


@pytest.mark.parametrize("steps", [0, 2, 4, 6])
def test_the_group_may_be_downgraded(steps):
    stage = Stage(KINDS["mixed"])
    assert stage.holder() is stage.members[0]
    stage.start()
    stage.run(steps)

    stage.members.pop().leave()

    assert (ResetState.WRITTEN, AFTER) == (stage.finish().state, stage.positions())
    assert "classic" == stage.house.groups.group("g").kind


@each_protocol
def test_a_topic_that_is_deleted_and_created_again_cancels_the_reset(kinds):
    stage = Stage(kinds)
    stage.start()

    stage.house.delete_topic("t")
    stage.house.create("t", len(ALL))
    stage.run(40)

    status = stage.status()
    assert (ResetState.CANCELLED, "the topic t was deleted") == (status.state, status.reason)
    assert (ALL, {}) == (sorted(stage.positions()), stage.offsets())


@each_protocol
@pytest.mark.parametrize(("deleted", "state"), [("u", "cancelled"), ("other", "written")])
def test_only_the_deletion_of_one_of_its_own_topics_cancels_a_reset(kinds, deleted, state):
    stage = Stage(kinds)
    for topic in "u", "other":
        stage.house.create(topic, 1)
    ask(stage.house, ResetAction.START, {0: NEW, ("u", 0): NEW})

    stage.house.delete_topic(deleted)
    stage.run(40)

    assert (state, BEFORE if deleted == "u" else AFTER) == (stage.status().state, stage.positions())


@each_protocol
def test_a_group_that_loses_its_members_is_reset_and_can_be_deleted(kinds):
    stage = Stage(kinds)
    stage.start()
    for member in stage.members:
        member.leave()
    stage.house.settle()

    assert (ResetState.WRITTEN, AFTER) == (stage.status().state, stage.offsets())
    assert {"g": E.NONE} == stage.house.delete("g")
    assert ResetState.UNKNOWN == stage.status().state


def test_an_assignment_that_cannot_be_decoded_cancels_the_reset():
    stage = Stage(KINDS["eager"])
    stage.start()
    for member in stage.members:
        member.assignment = lambda _: b"mine"

    stage.run_until(lambda: stage.status().state != ResetState.REVOKING)
    for member in stage.members:
        del member.assignment

    assert (ResetState.CANCELLED, BEFORE) == (stage.finish().state, stage.positions())


@each_protocol
def test_a_reset_that_is_unwritten_after_two_minutes_is_cancelled(kinds, monkeypatch):
    monkeypatch.setattr("kbroker.groups.running_reset.revocation._TIMEOUT_MS", LONG_MS)
    stage = Stage(kinds)
    slow = stage.holder()
    stage.start()
    stage.members.remove(slow)

    for _ in range(own.RESET_TIMEOUT_SECONDS // 20):
        assert ResetState.REVOKING == stage.status().state
        stage.run(1, 20)
        if isinstance(slow, Modern):
            slow.consumer.beat()
    stage.members.append(slow)

    assert (ResetState.CANCELLED, BEFORE) == (stage.finish().state, stage.positions())


@each_protocol
@pytest.mark.parametrize(("committed", "state"), [(ALL, "unconfirmed"), ([0, 1, 2], "cancelled")])
@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_after_a_failed_write_every_partition_is_handed_out(kinds, committed, state, monkeypatch):
    def refuse(*_):
        raise KafkaError(E.NOT_ENOUGH_REPLICAS)

    stage = Stage(kinds, committed=committed)
    offsets = stage.house.groups.hosted("g").offsets
    write = type(offsets)._write

    def write_and_fail(*args):
        write(*args)
        monkeypatch.setattr(Partition, "append_own", refuse)

    monkeypatch.setattr(type(offsets), "_write", write_and_fail)
    stage.start(never_written=[3])
    stage.run_until(lambda: stage.status().state != ResetState.REVOKING)
    monkeypatch.undo()
    stage.run(40)

    assert (state, ALL, OLD) == (stage.status().state, sorted(stage.positions()), stage.positions()[0])


@pytest.mark.parametrize("failing", [0, 1])
def test_a_reset_is_unconfirmed_if_one_of_its_writes_fails(failing, monkeypatch):
    house, numbers = consumer_house(1500), count()
    house.commit("g", {("t", 0): OLD})
    commit = GroupOffsets.commit

    def refuse_one(offsets, event, check):
        if next(numbers) == failing:
            return event.to(CommitResult(E.NOT_COORDINATOR))
        return commit(offsets, event, check)

    monkeypatch.setattr(GroupOffsets, "commit", refuse_one)
    ask(house, ResetAction.START, dict.fromkeys(range(1500), NEW))

    assert ResetState.UNCONFIRMED == ask(house, ResetAction.STATUS, {}).state


def test_a_reset_whose_write_is_slow_is_not_reported_as_cancelled(monkeypatch):
    house, held = consumer_house(), []
    house.commit("g", {("t", 0): OLD})
    commit = GroupOffsets.commit
    monkeypatch.setattr(GroupOffsets, "commit", lambda *arguments: held.append(arguments))
    ask(house, ResetAction.START, {0: NEW})

    house.clock.advance((own.RESET_TIMEOUT_SECONDS + 1) * 1000)
    house.settle()
    assert ResetState.REVOKING == ask(house, ResetAction.STATUS, {}).state

    commit(*held.pop())
    house.settle()
    assert ResetState.WRITTEN == ask(house, ResetAction.STATUS, {}).state


def test_a_reset_whose_coordinator_stops_during_the_write_is_logged_as_unconfirmed(monkeypatch, caplog):
    caplog.set_level("INFO")
    house, held = consumer_house(), []
    house.commit("g", {("t", 0): OLD})
    monkeypatch.setattr(GroupOffsets, "commit", lambda *arguments: held.append(arguments))
    ask(house, ResetAction.START, {0: NEW})
    assert held

    house.groups.stop()
    house.settle()

    assert 1 == caplog.text.count("offset reset unconfirmed")


# -- what the consumers do with the new offset


def written_but_not_fetched(kinds):
    stage = Stage(kinds)
    stage.start()
    stage.run_until(lambda: stage.status().state == ResetState.WRITTEN)
    assert not stage.status().partitions[0].is_fetched
    return stage


def test_only_the_holders_fetch_counts():
    stage = written_but_not_fetched(KINDS["eager"])
    for member in stage.members:
        member.take = lambda partitions: None
    stage.run(10)
    holder = stage.status().partitions[0].holder.client_id
    other = "a" if holder == "b" else "b"

    def is_counted(client_id, host, partitions):
        run_now(stage.house.groups.fetching("g", partitions, Fetcher(None, -1, client_id, host)))
        return stage.status().partitions[0].is_fetched

    assert not is_counted("exporter", "/host", [("t", 0)])
    assert not is_counted(other, "/host", [("t", 0)])
    assert not is_counted(holder, "/elsewhere", [("t", 0)])
    assert not is_counted(holder, "/host", None)
    assert is_counted(holder, "/host", [("t", 0)])


@each_protocol
def test_a_commit_below_the_new_offset_is_accepted_and_reported(kinds):
    stage = Stage(kinds)
    stage.start()
    stage.finish()

    for offset in NEW, NEW + 1:
        stage.holder().commit(0, offset)
    [each] = stage.status().partitions
    assert (NEW + 1, -1) == (each.first_commit, each.conflicting_commit)

    assert [E.NONE] == stage.holder().commit(0, OLD)
    [each] = stage.status().partitions
    assert (OLD, stage.holder().id) == (each.conflicting_commit, each.conflicting_member.member_id)


@pytest.mark.parametrize("kind", [Eager, Cooperative])
def test_the_fetch_of_a_static_member_counts_after_it_has_moved_to_another_host(kind):
    stage = Stage((kind, kind), static=True)
    old = stage.holder()
    moved = stage.members[stage.members.index(old)] = kind(stage, old.name, old.instance_id)
    moved.host = "/elsewhere"
    stage.run(10)

    stage.start()

    [each] = stage.finish().partitions
    assert (True, "/elsewhere") == (each.is_fetched, each.holder.client_host)


def test_a_commit_before_the_fetch_is_accepted_and_reported():
    stage = written_but_not_fetched(KINDS["consumer"])

    assert [E.NONE] == stage.members[0].commit(0, NEW + 1)

    [each] = stage.finish().partitions
    assert (False, NEW + 1) == (each.is_fetched, each.conflicting_commit)


def commit_in_transaction(house, offset):
    responses = []
    offsets = (("t", 0, house.offset(offset)),)
    permit = Permit(7, 0, house.get(GROUPS_TOPIC).new_guard(7))
    house.groups.commit("g", Commit(responses.append, -1, "", None, offsets, permit))
    house.settle()
    assert [E.NONE] == [each.error for each in responses]


def end_transaction(house, *, commit):
    responses = []
    house.groups.write_marker(0, EndMarker(7, 0, commit, 0, False), responses.append)
    house.settle()
    assert [E.NONE] == responses


@each_protocol
@pytest.mark.parametrize("reloads", [False, True])
def test_a_reset_supersedes_pending_transactional_offsets(kinds, reloads):
    stage = Stage(kinds)
    commit_in_transaction(stage.house, OLD + 1)
    stage.start()
    stage.finish()

    house = stage.house.again() if reloads else stage.house
    end_transaction(house, commit=True)

    assert NEW == house.committed("g")["t", 0] == house.again().committed("g")["t", 0]


@pytest.mark.parametrize("ends_first", [False, True])
def test_a_superseded_transactional_offset_stays_superseded_after_compaction(ends_first):
    stage = Stage(KINDS["consumer"])
    house = stage.house
    commit_in_transaction(house, OLD + 1)
    stage.start()
    stage.finish()
    if ends_first:
        end_transaction(house, commit=True)
        commit_in_transaction(house, OLD + 2)
        end_transaction(house, commit=False)

    log, records = house.get(GROUPS_TOPIC).log, len(house.log_of("g"))
    log.roll()
    house.settle()
    compacting.compact(house.broker, log)
    assert len(house.log_of("g")) < records
    house = house.again()
    if not ends_first:
        end_transaction(house, commit=True)

    assert NEW == house.committed("g")["t", 0] == house.again().committed("g")["t", 0]


@pytest.mark.parametrize(("commit", "reported"), [(True, OLD), (False, -1)])
def test_a_later_transaction_overwrites_the_reset_only_if_it_commits(commit, reported):
    stage = Stage(KINDS["eager"])
    stage.start()
    stage.finish()

    commit_in_transaction(stage.house, OLD)
    assert -1 == stage.status().partitions[0].conflicting_commit
    end_transaction(stage.house, commit=commit)

    [each] = stage.status().partitions
    assert (reported, None) == (each.conflicting_commit, each.conflicting_member)

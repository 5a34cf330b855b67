"""A balance, from the intent to the last move, on the cluster's state alone."""

import gc
import time
from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.cluster import commands as c
from kbroker.cluster.moves import planner
from kbroker.cluster.moves.steps import INCOMING_LARGE_MAX
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import SLICE
from tests.support.moves import DISK_BYTES, Stage
from tests.support.steps import in_steps


def spread(counts, brokers):
    return max(counts[id] for id in brokers) - min(counts[id] for id in brokers)


def grown(partitions=10, **options):
    """Five brokers, of which the first three hold the topic t; a balance has begun."""
    stage = Stage(**options)
    stage.create_on([0, 1, 2], "t", partitions, 3)
    stage.apply(c.BeginBalance())
    return stage


def test_new_brokers_are_filled_by_the_fewest_copies_and_lead_their_share():
    stage = grown()

    stage.settle()

    assert dict.fromkeys(range(5), 6) == stage.counts()
    assert dict.fromkeys(range(5), 2) == stage.leaders()
    assert (12, False) == (stage.copies, stage.state.intents.balancing)


def test_nothing_moves_unasked():
    stage = Stage()
    stage.create_on([0, 1, 2], "t", 10, 3)

    assert not stage.round()


@settings(max_examples=60, deadline=None)
@given(
    racks=st.lists(st.sampled_from("abc"), min_size=3, max_size=7) | st.just([None] * 5),
    shapes=st.lists(st.tuples(st.integers(1, 12), st.integers(1, 3)), min_size=1, max_size=6),
    size_bytes=st.sampled_from([0, 1 << 30]),
    seed=st.integers(0, 1000),
)
def test_a_balance_ends_even_from_any_layout_and_a_second_one_moves_nothing(racks, shapes, size_bytes, seed):
    """Moves end in any order, and controllers come and go."""
    stage, random, brokers = Stage(racks), Random(seed), range(len(racks))
    stage.size_bytes = size_bytes
    for number, (partitions, factor) in enumerate(shapes):
        among = random.sample(brokers, random.randint(factor, len(racks)))
        stage.create(f"t{number}", [tuple(random.sample(among, factor)) for _ in range(partitions)])

    def some_of(moves):
        assert all(len(each.adding) == len(each.removing) == 1 for _, _, each in moves)
        stage.replace_controller()
        return random.sample(moves, random.randint(min(1, len(moves)), len(moves)))

    stage.apply(c.BeginBalance())
    stage.settle(some_of)
    balanced = [each.replicas for _, _, each in stage.state.partitions()]
    stage.apply(c.BeginBalance())
    stage.settle()

    assert balanced == [each.replicas for _, _, each in stage.state.partitions()]
    assert [factor for partitions, factor in shapes for _ in range(partitions)] == list(map(len, balanced))
    for replicas in balanced:
        assert min(len(replicas), len(set(racks))) == len({racks[id] for id in replicas})
    for rack in set(racks):
        assert spread(stage.counts(), [id for id in brokers if racks[id] == rack]) <= 1
    assert all(each.leader == each.replicas[0] for _, _, each in stage.state.partitions())


def test_each_topic_is_spread_although_the_totals_are_even_already():
    stage = Stage([None] * 2)
    stage.create("t", [(0,)] * 4)
    stage.create("u", [(1,)] * 4)
    stage.apply(c.BeginBalance())

    stage.settle()

    assert [{(0,): 2, (1,): 2}] * 2 == [Counter(stage.replicas(name)) for name in "tu"]


def test_leadership_is_passed_on_through_a_broker_that_has_its_share():
    stage = Stage([None] * 3, {"kbroker.balance.excluded.topics": "fixed"})
    stage.create("fixed", [(0,)])
    stage.create("t", [(0, 1)])
    stage.create("u", [(1, 2)])
    stage.apply(c.BeginBalance())

    stage.settle()

    assert ({0: 1, 1: 1, 2: 1}, 0) == (stage.leaders(), stage.copies)


def test_a_broker_copies_few_large_partitions_at_a_time():
    stage = grown(30)
    stage.size_bytes = 1 << 30

    stage.round()
    stage.round()

    assert dict.fromkeys((3, 4), INCOMING_LARGE_MAX) == Counter(
        each.adding[0] for _, _, each in stage.moving()
    )


def test_excluded_topics_moves_of_users_and_cordoned_brokers_are_left_alone():
    stage = grown(options={"kbroker.balance.excluded.topics": "fixed"})
    stage.restart(4, cordoned=True)
    stage.create("fixed", [(0, 1)] * 6)
    stage.apply(c.Reassign([c.NewReplicas(stage.state.topics["t"].id, 0, (0, 1, 4))]))

    for _ in range(20):
        stage.round()
        stage.copy([move for move in stage.moving() if move[2].is_moved_by_plan])

    assert not stage.state.intents.balancing
    assert [(0, 1)] * 6 == stage.replicas("fixed")
    assert [(0, 1, 4)] == [each.reassignment.target for _, _, each in stage.moving()]
    assert (1, 9) == (stage.counts()[4], stage.counts()[3])


def test_a_disk_that_is_too_full_takes_nothing_and_is_named():
    stage = grown()
    stage.free_bytes[4] = DISK_BYTES // 10

    stage.settle()

    assert 0 == stage.counts()[4]
    assert spread(stage.counts(), range(4)) <= 1
    assert ["broker 4 cannot accept replicas"] == [each.partition(" because")[0] for each in stage.warnings]


def test_a_balance_waits_while_a_broker_is_down_and_says_so():
    stage = grown()
    stage.fence(4)

    assert not stage.round()
    assert ["balancing is waiting for broker 4. Start or remove it"] == stage.warnings
    stage.unfence(4)
    stage.settle()
    assert 6 == stage.counts()[4]


def test_a_cancelled_balance_takes_its_moves_back_also_after_a_snapshot():
    stage = grown()
    before = stage.replicas()
    stage.round()
    assert stage.moving()
    stage.state = ClusterState.restore(stage.state.snapshot())
    stage.replace_controller()
    assert stage.state.intents.balancing

    stage.apply(c.EndBalance(1))
    stage.round()

    assert before == stage.replicas()


def test_the_end_of_a_balance_does_not_end_a_later_one():
    stage = grown()

    stage.apply(c.BeginBalance())
    stage.apply(c.EndBalance(1))

    assert stage.state.intents.balancing


@pytest.mark.slow
@pytest.mark.parametrize("topics, racks", [(1, "abcab"), (2000, [None] * 5)])
def test_a_plan_for_ten_thousand_partitions_pauses_often(topics, racks, monkeypatch):
    """Counts the planner's decisions between two pauses. `pytest -s` shows the processor's time."""
    stage = Stage(racks)
    for number in range(topics):
        stage.create_on([0, 1, 2], f"t{number}", 10_000 // topics, 3, start=number)
    stage.apply(c.BeginBalance())
    calls, real = [0], planner._may_balance

    def counted(layout, placed):
        calls[-1] += 1
        return real(layout, placed)

    monkeypatch.setattr(planner, "_may_balance", counted)
    usage = stage.usage()
    gc.collect()
    times = [time.thread_time()]
    for _ in in_steps(stage.policy.decide(usage, 0)):
        calls.append(0)
        times.append(time.thread_time())
    print(
        f"all: {times[-1] - times[0]:.2f} s, longest: {max(map(float.__sub__, times[1:], times)) * 1000:.0f} ms"
    )

    assert sum(calls) > 10_000
    assert max(calls) <= SLICE

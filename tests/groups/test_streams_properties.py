"""Random lives of a streams group, and random input of its assignor."""

import random
from collections import Counter
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode as E
from kbroker.groups import changes
from kbroker.groups.events import Recall
from kbroker.groups.streams.assignor import Candidate, assign
from kbroker.groups.streams.member import NO_TASKS, Assignment, joined
from tests.support.raw_streams import subtopology
from tests.support.steps import pauses_of
from tests.support.streams_groups import (
    SESSION_MS,
    Streamer,
    as_assignment,
    pairs,
    streams_house,
    topology_of,
)

TOPOLOGY = topology_of(subtopology("0", ["t"], changelogs=["log"]), subtopology("1", ["u"]))


class Thread(Streamer):
    """A member as Java's client is. It starts tasks at once, stops them late, and says what it runs when that is news."""

    def __init__(self, house, member_id, process, instance_id):
        super().__init__(house, member_id, topology=TOPOLOGY, process_id=process, instance_id=instance_id)
        self.process, self.instance_id = process, instance_id
        self.waits = False  # for an answer
        self.stop_all()

    def stop_all(self):
        self.epoch, self.assignment, self.runs, self.said = 0, NO_TASKS, NO_TASKS, None

    def heartbeat(self, *, is_lost):
        if self.waits:
            return
        fields = {"owned": None if self.said == self.runs else self.runs}
        if not self.epoch:
            fields = {"owned": NO_TASKS} | self.joining
        self.waits, self.said = True, self.runs
        self.send(partial(self._take, is_lost), self.epoch, **{"instance_id": self.instance_id} | fields)

    def _take(self, is_lost, response):
        self.waits = False
        if is_lost:
            self.said = None
        if response.error:
            assert response.error in (E.UNKNOWN_MEMBER_ID, E.FENCED_MEMBER_EPOCH, E.UNRELEASED_INSTANCE_ID), (
                response
            )
            self.stop_all()
        elif not is_lost:
            self.epoch = response.epoch
            if response.assignment is not None:
                self.assignment = as_assignment(response.assignment)
                self.runs = Assignment(*map(joined, self.runs, self.assignment))

    def stop_revoked(self):
        self.runs = self.assignment


class Life:
    """A group, its members, and the accidents that they have."""

    def __init__(self, seed):
        self.chance = chance = random.Random(seed)
        interval = {"group.streams.assignment.interval.ms": chance.choice(["0", "1000"])}
        self.house = streams_house(4, standbys=chance.randrange(3), settings=interval)
        self.house.create("u", 3)
        self.threads, self.started = [], 0

    def start(self):
        taken = {each.instance_id for each in self.threads}
        instance_id = self.chance.choice([None, *sorted({"i", "j"} - taken)])
        self.started += 1
        self.threads.append(Thread(self.house, f"m{self.started}", self.chance.choice("pqr"), instance_id))

    def step(self):
        chance = self.chance
        thread = chance.choice(self.threads)
        match chance.choices(range(9), [40, 15, 5, 3, 2, 1, 1, 1, 1])[0]:
            case 0:
                thread.heartbeat(is_lost=chance.random() < 0.2)
                if chance.random() < 0.6:  # else the next steps come before its write, and amid its plan
                    self.house.settle()
            case 1:
                thread.stop_revoked()
            case 2:
                self.house.clock.advance(chance.choice([100, 1100, SESSION_MS // 3]))
                self.house.settle()
            case 3 if len(self.threads) < 6:
                self.start()
            case 4 if len(self.threads) > 1:
                self.threads.remove(thread)
                if chance.random() < 0.8:
                    thread.ask(-2 if thread.instance_id else -1, instance_id=thread.instance_id)
            case 5 if not thread.waits:
                thread.stop_all()
            case 6:
                self.house = self.house.again(crash="none")
                for each in self.threads:
                    each.house, each.said, each.waits = self.house, None, False
            case 7:
                self.house.delete_topic("u")
                self.house.create("u", chance.randrange(1, 6))
            case 8:
                for hosted in self.house.groups.hosted_groups():
                    hosted.handle(Recall())

    def check(self):
        """A member that the group has removed may run anything: its commits are refused."""
        known = {member.id for member, *_ in self.house.groups.group("g").description().members}
        threads = [each for each in self.threads if each.id in known]
        owners = Counter(task for each in threads for task in pairs(each.runs.active))
        copies = Counter((each.process, task) for each in threads for task in pairs(joined(*each.runs)))
        assert {*owners.values(), *copies.values()} <= {1}, (owners, copies)

    def come_to_rest(self):
        for _ in range(12):
            self.house.clock.advance(SESSION_MS // 6)
            for thread in self.threads * 2:
                thread.heartbeat(is_lost=False)
                self.house.settle()
                self.check()
                thread.stop_revoked()


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(12), *(pytest.param(n, marks=pytest.mark.long) for n in range(12, 400))]
)
def test_no_active_task_ever_has_two_owners_and_no_process_has_a_task_twice(seed, monkeypatch):
    monkeypatch.setattr(changes, "SLICES_AT_ONCE", seed % 2 * changes.SLICES_AT_ONCE)
    life = Life(seed)
    life.start()
    life.threads[0].heartbeat(is_lost=False)
    life.house.settle()

    for _ in range(250):
        life.step()
        life.check()
    life.come_to_rest()

    tasks = 4 + len(life.house.state.topics["u"].partitions)
    assert ("Stable", tasks) == (
        life.house.groups.group("g").state,
        sum(len(each.active) for each in life.threads),
    )


# -- the assignor


def assigned(processes, tasks, standbys=0, previous=None, offsets=None):
    """`processes`: the process of each member. Subtopologies whose id is a digit are stateful."""
    candidates = [
        Candidate(id, process, (previous or {}).get(id, NO_TASKS), (offsets or {}).get(id, {}))
        for id, process in processes.items()
    ]
    return run_now(assign(candidates, tasks, {id for id in tasks if id.isdigit()}, standbys))


def moves(before, after, role):
    return sum(
        len({*pairs(part[role])} - {*pairs(before.get(id, NO_TASKS)[role])}) for id, part in after.items()
    )


GROUPS = st.dictionaries(st.sampled_from("abcdefgh"), st.sampled_from("pqrs"), min_size=1)
TASKS = st.dictionaries(st.sampled_from("012xy"), st.integers(1, 12))


@given(GROUPS, GROUPS, TASKS, TASKS, st.integers(0, 3))
def test_a_target_is_whole_and_even_and_does_not_change_by_itself(
    earlier, processes, old_tasks, tasks, standbys
):
    target = assigned(processes, tasks, standbys, assigned(earlier, old_tasks, standbys))

    everything = [(id, each) for id in sorted(tasks) for each in range(tasks[id])]
    copies = min(standbys, len(set(processes.values())) - 1)
    loads = [len(pairs(part.active)) for part in target.values()]
    places = [(processes[id], task) for id, part in target.items() for role in part for task in pairs(role)]
    assert everything == sorted(task for part in target.values() for task in pairs(part.active))
    assert sorted([task for task in everything if task[0].isdigit()] * copies) == sorted(
        task for part in target.values() for task in pairs(part.standby)
    )
    assert (True, len(places)) == (max(loads) - min(loads) <= 1, len(set(places)))
    assert target == assigned(processes, tasks, standbys, target)


def test_a_new_member_takes_its_share_of_each_subtopology_and_nothing_else_moves():
    tasks = {"0": 40, "1": 40, "x": 40}
    before = assigned({"a": "a", "b": "b", "c": "c"}, tasks, 1)

    after = assigned({"a": "a", "b": "b", "c": "c", "d": "d"}, tasks, 1, before)

    assert (30, [50] * 4) == (moves(before, after, 0), [len(pairs(joined(*part))) for part in after.values()])
    assert all(9 <= len(some) <= 11 for some in after["d"].active.values())
    assert moves(before, after, 1) <= 30


def test_most_tasks_of_a_member_that_left_go_to_their_standbys():
    before = assigned({name: name for name in "abcde"}, {"0": 100}, 1)

    for gone in before:
        after = assigned({name: name for name in before if name != gone}, {"0": 100}, 1, before)

        cold = [
            task for id in after for task in pairs(after[id].active) if task not in pairs(joined(*before[id]))
        ]
        assert len(cold) <= 5, gone


def test_a_restarted_process_gets_the_tasks_whose_state_it_reports():
    offsets = {"a": {("0", 2): 9, ("0", 3): 9, ("0", 0): 1}, "b": {("0", 0): 9, ("0", 1): 9}}

    target = assigned({"a": "p", "b": "q"}, {"0": 4}, offsets=offsets)

    assert [{"0": {2, 3}}, {"0": {0, 1}}] == [part.active for part in target.values()]


def test_few_tasks_are_spread_over_processes_before_threads():
    before = assigned({"a": "p", "b": "p"}, {"0": 2})

    after = assigned({"a": "p", "b": "p", "c": "q", "d": "q"}, {"0": 2}, previous=before)

    assert [1, 0, 1, 0] == [len(part.active) for part in after.values()]


def test_ten_thousand_tasks_are_assigned_in_many_steps():
    candidates = [Candidate(f"m{n}", f"p{n // 4}", NO_TASKS, {}) for n in range(100)]

    assert pauses_of(assign(candidates, {"0": 10_000}, {"0"}, 1)) > 50

"""The defects of PySyncObj 0.3.17 that decision 0016 lists. Those of its files are in test_store.py."""

from __future__ import annotations

import hashlib
import pickle
import subprocess
import sys
from pathlib import Path
from unittest.mock import ANY

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.raft import followers, library, machine
from kbroker.cluster.raft import messages as m
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.model import NO_BROKER
from tests.support.raft import Group, ProposalOutcome, create


def sent(group, kind, sender=None, to=None):
    return [
        each
        for a, b, each in group.sent
        if isinstance(each, kind) and sender in (None, a) and to in (None, b)
    ]


def fill(group, id, count=30):
    for number in range(count):
        group.commit(id, create(f"t{number}"))


def test_the_source_of_pysyncobj_is_the_one_that_the_engine_was_written_for():
    """With another version: read what changed in the methods that engine.py names, then renew the pin and this hash."""
    folder = Path(library.syncobj.__file__).parent
    source = "".join(
        (folder / f"{name}.py").read_text() for name in ("syncobj", "transport", "node", "config")
    )

    assert (
        "3799840f4f386972be3c12e511156ebcfa061e0612c55fa41a9d6060cd6c7064"
        == hashlib.sha256(source.encode()).hexdigest()
    )


def test_pysyncobj_loads_no_cryptography_and_stays_unchanged_for_other_users():
    code = (
        "import sys, kbroker.cluster.raft.library\n"
        "print([name for name in ('cryptography', 'ctypes', 'pysyncobj') if name in sys.modules])\n"
        "import pysyncobj\n"
        "print(pysyncobj.syncobj.createJournal.__module__)"
    )

    assert "[]\npysyncobj.journal\n" == subprocess.check_output(
        [sys.executable, "-c", code], text=True, timeout=60
    )


def test_nothing_is_pickled_or_unpickled(monkeypatch, small_journal):
    with monkeypatch.context() as patch:
        for name in "loads", "load", "dumps", "dump", "Unpickler", "_Unpickler":
            patch.setattr(pickle, name, lambda *_, **__: pytest.fail("pickle was used"))
        group = Group().formed()
        group.crash(0)
        fill(group, 2)
        group.start(0, 3)

        assert 30 == len(group.converge())


def test_a_deposed_leader_does_not_apply_its_own_tail_when_it_hears_of_later_commits(small_journal, group):
    group.isolate(0)
    group[0].propose_as_leader(create("never committed"), outcome := ProposalOutcome())
    fill(group, 1)

    group.heal()

    assert "never committed" not in group.converge()
    assert ErrorCode.NOT_CONTROLLER == outcome.error.code


def test_a_follower_commits_only_entries_that_it_has_compared_with_the_leaders(group):
    status = group[0].status
    group.silence(0)
    outcome = group.propose(0, create("never committed"))
    group.run(0.1)

    group.inject(
        1, 0, m.Append(status.term + 1, status.index, status.term, [], commit_index=status.index + 1)
    )
    group.run(0.5)

    assert (False, {}) == (outcome.given, group[0].state.topics)


def test_a_repeated_append_does_not_cut_off_acknowledged_entries(group):
    """The follower does not know yet that the entries are committed."""
    term, index = group[0].status.term, group[0].status.index
    first, second = (m.Append(term, index + n, term, [(term, machine.NO_OP)], index) for n in (0, 1))
    group.silence(1)
    before = len(group.stored(1).entries)

    for message in first, second, first:
        group.inject(0, 1, message)
        group.run(0.01)

    assert before + 2 == len(group.stored(1).entries)


def test_each_entry_is_sent_once_to_a_healthy_follower(group):
    group.latency = (0.02, 0.1)
    group.sent.clear()
    for number in range(50):
        group.propose(0, create(f"t{number}"))
        group.run(0.01)
    group.run(2)

    assert 50 == sum(len(each.entries) for each in sent(group, m.Append, to=1))


def test_a_follower_with_a_conflicting_tail_and_a_long_backlog_converges_in_few_steps(group, monkeypatch):
    monkeypatch.setattr(followers, "BATCH_BYTES_MAX", 200)
    group.isolate(0)
    for number in range(20):
        group[0].propose_as_leader(create(f"lost{number}"), ProposalOutcome())
    fill(group, 1, 60)

    group.heal()

    assert 60 == len(group.converge())
    assert len(sent(group, m.Rejected, sender=0)) <= 3


@pytest.mark.parametrize("kind", [b"\x02", b"\x03"], ids=["membership", "code version"])
def test_pysyncobjs_own_commands_cannot_enter_the_log(group, kind):
    """Its changes of membership are unsafe."""
    with pytest.raises(ProtocolError, match="broker 1 proposed a command that this version does not support"):
        group.inject(1, 0, m.Forward(group[0].status.term, kind + pickle.dumps(["add", 3])))


def test_a_restart_with_other_founders_keeps_the_voters_of_the_journal(group):
    group.crash(0)
    group.voters = (0,)

    group.start(0)

    assert (0, 1, 2) == group.processes[0].voters.ids


def test_an_acknowledgement_of_an_earlier_term_commits_nothing(group):
    status = group[0].status
    group.silence(0)
    outcome = group.propose(0, create("t"))
    group.run(0.1)

    group.inject(1, 0, m.Appended(status.term - 1, status.index + 1, 0, learning=False))
    group.run(0.5)

    assert not outcome.given


def test_a_leader_steps_down_when_a_follower_has_a_later_term(group):
    term = group[0].status.term
    group.drop = lambda sender, to, message: isinstance(message, m.RequestPreVote)

    group.inject(2, 1, m.RequestVote(term + 1, 0, 0))
    group.run(1)

    assert (NO_BROKER, term + 1) == (group[0].leader, group[0].status.term)


def test_a_follower_that_waits_for_a_snapshot_gets_only_heartbeats(small_journal, group):
    group.crash(2)
    fill(group, 0)
    group.drop = lambda sender, to, message: isinstance(message, m.SnapshotPiece)
    group.sent.clear()

    group.start(2).run(5)

    assert sent(group, m.FetchSnapshot)
    assert len(sent(group, m.Append, to=2)) < 30
    group.heal()
    assert 30 == len(group.converge())


def test_a_command_larger_than_a_batch_arrives_whole(group):
    value = "x" * (3 * followers.BATCH_BYTES_MAX)

    group.commit(1, create("t", configs={"key": value}))

    assert {"key": value} == group[2].state.topic_config("t")


def test_a_leader_without_a_majority_steps_down(group):
    group.silence(0)

    group.run(3)

    assert NO_BROKER == group[0].leader


def test_a_barrier_on_a_deposed_leader_waits_for_what_the_new_leader_committed(group):
    group.silence(0)
    group.commit(1, create("t"))
    seen = []

    group[0].barrier(lambda *_: seen.append(list(group[0].state.topics)))
    group.run(0.1)
    group.heal()
    group.until(lambda: seen)

    assert [["t"]] == seen


def test_a_proposal_without_a_majority_times_out(group):
    group.crash(0, 1)

    outcome = group.propose(2, create("t"))
    group.run(16)

    assert ErrorCode.REQUEST_TIMED_OUT == outcome.error.code


def test_a_proposal_that_is_sent_again_to_a_new_leader_applies_once(group):
    group.drop = lambda sender, to, message: (sender, to) == (0, 2)
    outcome = group.propose(2, c.AllocateProducerIds(2, 10))
    group.until(lambda: group[1].state.next_producer_id)

    group.crash(0)
    group.converge()

    assert 2 == sum(b"producer-ids" in data for _, data in group.stored(1).entries)
    assert (0, 10) == (outcome.result, group[2].state.next_producer_id)


def test_a_proposal_that_arrives_inside_a_snapshot_is_answered_and_not_applied_again(small_journal, group):
    outcome = group.propose(2, c.AllocateProducerIds(2, 10))
    group.drop = lambda sender, to, message: to == 2
    group.until(lambda: group[1].state.next_producer_id)
    group.isolate(2)
    fill(group, 0)

    group.heal()
    group.converge()

    assert (ErrorCode.REQUEST_TIMED_OUT, 10) == (outcome.error.code, group[2].state.next_producer_id)


def test_a_voter_that_cannot_hear_the_leader_does_not_depose_it(group):
    term = group[0].status.term
    group.cut(0, 2)

    group.run(10)
    group.heal()
    group.converge()

    assert (0, term) == (group.leader, group[2].status.term)


def test_a_repeated_vote_counts_once():
    group = Group(voters=5).formed()
    term = group[0].status.term
    group.silence(1)
    group.inject(0, 1, m.TimeoutNow(term))

    for _ in range(3):
        group.inject(2, 1, m.Vote(term + 1))
    group.run(0.1)

    assert term + 1 not in group.leaders


def test_a_repeated_request_for_a_vote_is_answered_again(group):
    group.silence(1)
    group.sent.clear()

    for _ in range(2):
        group.inject(2, 1, m.RequestVote(9, 8, 100))
    group.run(0.1)

    assert [m.Vote(9, ANY), m.Vote(9, ANY)] == sent(group, m.Vote)


def test_a_listener_that_raises_does_not_apply_a_command_twice(group):
    seen = []
    group[1].on_change(lambda change: 1 / 0)
    group[1].on_change(seen.append)

    group[1].propose(c.AllocateProducerIds(1, 10), lambda *_: 1 / 0)
    group.commit(1, create("t"))

    assert (["t"], 10, 1) == (group.converge(), group[1].state.next_producer_id, len(seen))


def test_entries_outlive_the_five_minutes_after_which_pysyncobj_drops_them(group):
    fill(group, 0, 5)
    group.run(310)

    group.crash(0, 1, 2)

    assert 5 == len(group.start().converge())

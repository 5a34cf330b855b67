"""The Raft journal on a disk that loses power, fills up, fails and is damaged."""

from __future__ import annotations

import errno
import itertools
from unittest.mock import ANY

import pytest

from kbroker.cluster import journal
from kbroker.cluster.commands import DeleteTopics
from kbroker.cluster.raft import format, machine
from kbroker.cluster.raft import messages as m
from kbroker.errors import ErrorCode, StartError
from tests.support.long import long_except
from tests.support.raft import FOLDER, PATH, Group, create


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(3), 0))
def test_a_power_cut_at_any_step_of_appending_and_compacting_loses_no_acknowledged_command(
    small_journal, seed
):
    """With one voter no other disk hides a loss."""
    for step in itertools.count(1):
        group = Group(voters=1, seed=100 * seed + step).formed()
        group.disks[0].crash_at = group.disks[0].operations + step
        outcomes = {}
        while group.processes and len(outcomes) < 16:
            name = f"t{len(outcomes)}"
            outcomes[name] = group.propose(0, create(name))
            group.run(0.002)
        if group.processes:
            break

        assert {name for name, outcome in outcomes.items() if outcome.ok} <= set(group.start().converge())
    assert 3 <= sum(what == "rename" and PATH in path for what, path in group.disks[0].log)


@pytest.mark.slow
def test_a_power_cut_at_any_step_of_installing_a_snapshot_leaves_a_journal_that_opens(small_journal):
    for step in itertools.count(1):
        group = Group(seed=step).formed()
        group.isolate(2)
        for number in range(15):
            group.commit(0, create(f"t{number}"))
        group.disks[2].crash_at = group.disks[2].operations + step
        group.heal()
        group.run(1)
        if 2 in group.processes:
            break

        assert (15, False) == (len(group.start(2).converge()), group[2].went_back)
    assert step > 5


def test_a_command_is_on_a_majority_of_disks_when_any_broker_applies_it(group):
    group.sync_seconds = (0.1, 0.2)
    group.propose(0, create("t"))

    group.until(lambda: any(group[id].state.topics for id in group.voters))
    group.crash(0, 1, 2, keep="none")

    assert ["t"] == group.start(1, 2).converge()


def test_a_vote_survives_a_power_cut_at_the_moment_when_it_is_sent(group):
    group.silence(1)
    group.inject(2, 1, m.RequestVote(9, 8, 100))
    group.until(lambda: (1, 2, m.Vote(9, ANY)) in group.sent)
    group.crash(1, keep="none")
    group.start(1).run(0.1)

    group.inject(0, 1, m.RequestVote(9, 8, 100))
    group.run(0.1)

    assert (1, 0, m.Vote(9, ANY)) not in group.sent


def test_a_missing_frame_is_damage(group):
    for name in "ab":
        group.commit(0, create(name))
    bodies, _ = journal.whole_frames(group.disks[1].read(PATH), len(format.HEADER))
    del bodies[-2]

    with pytest.raises(StartError, match="entries before 4 are missing"):
        format.read(format.HEADER + b"".join(journal.frame_of(bytes(body)) for body in bodies), PATH)


@pytest.mark.parametrize(
    "data, words",
    [(b"", "is damaged"), (format.HEADER, "is damaged"), (b"kbroraf\x02", "by a newer version")],
)
def test_an_empty_or_newer_file_is_not_taken_for_a_new_disk(data, words):
    with pytest.raises(StartError, match=words):
        format.read(data, PATH)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_a_failed_fsync_stops_the_log_and_the_others_go_on(group, code):
    group.disks[0].fail = lambda what, path: code if what == "sync" else None

    outcome = group.propose(0, create("a"))
    group.commit(1, create("b"))

    assert ErrorCode.KAFKA_STORAGE_ERROR == outcome.error.code
    assert group.processes[0].failed.startswith("the cluster log was not written")


def test_commands_after_a_failed_fsync_and_a_restart_survive_a_power_cut():
    group = Group(voters=1).formed()
    group.disks[0].fail = lambda what, path: errno.EIO if what == "sync" else None
    group.propose(0, create("refused"))
    group.until(lambda: group.processes[0].failed)
    del group.processes[0]
    group.disks[0].kill()

    group.start().converge()
    group.commit(0, create("kept"))
    group.crash(0, keep="none")

    assert ["kept"] == list(group.start().converge())


def test_a_folder_that_is_removed_below_the_broker_stops_the_log(group):
    group.disks[1].rename(FOLDER, "/elsewhere")

    group.commit(0, create("t"))

    assert group.processes[1].failed.startswith("the cluster log was not written")


@pytest.mark.parametrize("lack", ["capacity", "no_descriptors"])
def test_a_leader_that_cannot_write_is_replaced_and_catches_up_when_it_can(group, lack):
    disk = group.disks[0]
    setattr(disk, lack, disk.size(PATH) + 5 if lack == "capacity" else errno.EMFILE)
    group.commit(1, create("t"))

    setattr(disk, lack, None)

    assert ["t"] == group.converge()
    assert group.stored(1).entries == group.stored(0).entries


def test_a_cluster_whose_disks_are_all_full_restarts_and_deletes_a_topic(group):
    [topic] = group.commit(0, create("t"))
    group.crash(0, 1, 2, keep="all")
    for disk in group.disks.values():
        disk.capacity = disk.used()

    group.start().commit(1, DeleteTopics([topic.id]))

    assert [] == group.converge()


def test_the_old_journal_goes_on_where_a_snapshot_has_no_room(small_journal):
    group = Group(voters=1).formed()
    group.disks[0].fail = lambda what, path: (
        errno.ENOSPC if (what, path) == ("append", f"{PATH}.new") else None
    )

    for number in range(20):
        group.commit(0, create(f"t{number}"))
    group.crash(0, keep="none")

    assert 20 == len(group.start().converge())


def test_a_snapshot_keeps_the_acknowledged_entries_that_follow_it(small_journal, group):
    term, index = group[0].status.term, group[0].status.index
    group.silence(1)

    group.inject(0, 1, m.Append(term, index, term, [(term, machine.NO_OP)] * 100, commit_index=index + 60))
    group.run(0.1)

    assert (index + 60, 40) == (group.stored(1).snapshot.index, len(group.stored(1).entries))

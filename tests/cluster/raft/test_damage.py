"""A damaged Raft journal costs no committed entry and no vote, and its broker rejoins."""

from unittest.mock import ANY

import pytest

from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft import store
from tests.support.raft import FOLDER, PATH, create

# Each gets the file and the file before its last write, and returns what is left.
DAMAGE = {
    "a bit of the last entry": lambda data, older: flipped(data, data.rindex(b"committed")),
    "a bit of the snapshot": lambda data, older: flipped(data, 60),
    "a bit of the version": lambda data, older: flipped(data, 7),
    "a zeroed end": lambda data, older: older[:-9].ljust(len(data), b"\0"),
    "shortened": lambda data, older: data[:-1],
    "emptied": lambda data, older: b"",
    "older": lambda data, older: older,
    "missing": lambda data, older: None,
}


def flipped(data, at):
    return data[:at] + bytes([data[at] ^ 2]) + data[at + 1 :]


def replace_journal(disk, content):
    if content is None:
        disk.remove(PATH)
    else:
        store.write_whole(disk, PATH, content)
    disk.sync_dir(FOLDER)


def commit_without_broker_2(group, damage):
    """Return broker 1's journal with this damage."""
    group.crash(2)
    older = group.disks[1].read(PATH)
    group.commit(0, create("committed"))
    return DAMAGE[damage](group.disks[1].read(PATH), older)


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_voter_elects_no_broker_that_lacks_a_committed_entry(group, damage):
    damaged = commit_without_broker_2(group, damage)
    group.crash(0, 1, keep="none")
    replace_journal(group.disks[1], damaged)

    group.start(1, 2).run(5)
    group.crash(1)
    group.start(1).run(5)

    assert group.leader is None
    assert ["committed"] == group.start(0).converge()
    assert damaged == group.disks[1].synced_files(FOLDER).get("raft.journal.damaged")
    group.crash(0, 1)
    assert ["committed"] == group.start(1).converge()


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_running_broker_writes_a_damaged_journal_anew(group, damage):
    replace_journal(group.disks[1], commit_without_broker_2(group, damage))

    group.commit(0, create("later"))
    group.run(store.CHECK_SECONDS + 1)

    assert (0, 1) == (group[0].status.repairs, group[1].status.repairs)
    group.crash(0, 1, keep="none")
    assert ["committed", "later"] == group.start(1, 2).converge()


def test_a_wrong_bit_in_any_byte_is_noticed_and_the_file_stays_until_there_is_a_copy(group):
    group.commit(0, create("t"))
    group.crash(0, 1, 2)
    disk = group.disks[1]
    whole = disk.read(PATH)

    for at in range(len(whole)):
        replace_journal(disk, flipped(whole, at))
        assert (1, flipped(whole, at)) == (group.start(1)[1].status.repairs, disk.read(PATH))
        group.crash(1)


def test_a_journal_from_before_a_compaction_is_noticed(small_journal, group):
    older = group.disks[1].read(PATH)
    for number in range(15):
        group.commit(0, create(f"t{number}"))
    group.crash(0, 1, 2)
    replace_journal(group.disks[1], older)

    assert 1 == group.start(1)[1].status.repairs
    assert 15 == len(group.start(0, 2).converge())


def test_a_voter_that_has_lost_its_vote_gives_no_second_one(group):
    older = group.disks[1].read(PATH)
    group.silence(1)
    group.inject(2, 1, m.RequestVote(9, 8, 100))
    group.until(lambda: (1, 2, m.Vote(9, ANY)) in group.sent)
    group.crash(1, keep="all")
    replace_journal(group.disks[1], older)
    group.start(1).run(0.1)

    group.inject(0, 1, m.RequestVote(9, 8, 100))
    group.run(0.1)

    assert (1, 0, m.Vote(9, ANY)) not in group.sent


def test_a_torn_write_and_a_lost_mark_are_no_damage(group):
    group.commit(0, create("t"))
    group.crash(0, 1, 2)
    replace_journal(group.disks[1], group.disks[1].read(PATH) + b"kbJ1\0\0")
    [mark] = (name for name in group.disks[2].list(FOLDER) if name.startswith("raft.synced"))
    group.disks[2].remove(f"{FOLDER}/{mark}")

    assert ["t"] == group.start(1, 2).converge()


def test_voters_that_are_all_damaged_form_no_empty_cluster(group):
    group.crash(0, 1, 2)
    for disk in group.disks.values():
        replace_journal(disk, b"garbage")

    group.start().run(5)

    assert all("raft.journal is damaged" in each.refused for each in group.processes.values())
    assert {b"garbage"} == {disk.read(PATH) for disk in group.disks.values()}

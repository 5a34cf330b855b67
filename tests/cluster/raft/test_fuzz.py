"""Mutated messages, entries and journals. More of them: python -m tests.cluster.raft.test_fuzz COUNT [SEED]"""

from __future__ import annotations

import random
import sys
import typing
from collections import Counter

import msgspec

from kbroker.cluster import journal
from kbroker.cluster.raft import format, machine
from kbroker.cluster.raft import messages as m
from kbroker.errors import ProtocolError, StartError
from tests.support.changing_voters import ChangingGroup
from tests.support.raft import PATH, create

ODD_BYTES = (
    b"\xdd\xff\xff\xff\xff",
    b"\xc6\x7f\xff\xff\xff",
    b"\xcf" + b"\xff" * 8,
    b"\xa1\xff",
    b"\x91" * 2000,
)


def mutated(data, rng):
    data = bytearray(data)
    for _ in range(rng.randint(1, 2)):
        at = rng.randint(0, len(data))
        data[at : at + rng.choice([0, 1, 1, 1, 8])] = rng.choice(
            [b"", rng.randbytes(1), rng.randbytes(1), rng.choice(ODD_BYTES)]
        )
    return bytes(data)


def fuzz(count, seed=0):
    """Return how often each reader took and refused its input. Any error but the reader's own is raised."""
    group = ChangingGroup(4)
    group.settle(group.promote(3))
    group.commit(1, create("t", 3, {"retention.ms": "1"}))
    group[0].hand_over(lambda: None)
    group.converge()
    assert set(typing.get_args(m.Message)) == {type(message) for _, _, message in group.sent}
    payloads = sorted({m.encode(message) for _, _, message in group.sent})
    entries = [data for _, data in group.stored(0).entries]
    bodies, _ = journal.whole_frames(group.disks[0].read(PATH), len(format.HEADER))
    rng, counts = random.Random(seed), Counter()

    def read_message():
        message = m.decode(mutated(rng.choice(payloads), rng))
        assert message == m.decode(m.encode(message))

    def read_entry():
        machine.decode(mutated(rng.choice(entries), rng))

    def read_journal():
        chosen = rng.choice(bodies)  # gets a right checksum, so that the decoder sees it
        frames = (journal.frame_of(mutated(body, rng) if body is chosen else bytes(body)) for body in bodies)
        stored = format.read(format.HEADER + b"".join(frames), PATH)
        machine.StateMachine().load(stored.snapshot, stored.entries, PATH)

    for _ in range(count):
        for read, refusal in (
            (read_message, ProtocolError),
            (read_entry, machine.Unreadable),
            (read_journal, StartError),
        ):
            try:
                read()
                counts[read.__name__, "taken"] += 1
            except refusal:
                counts[read.__name__, "refused"] += 1
    return counts


def test_mutated_bytes_are_read_or_refused_with_the_readers_own_error():
    assert 6 == len(fuzz(2000))


def test_a_field_that_a_later_version_adds_is_skipped():
    assert m.Vote(5, 1.5) == m.decode(msgspec.msgpack.encode([7, 5, 1.5, "later"]))


def test_the_vote_of_an_older_version_names_no_silence():
    assert m.Vote(5, 0.0) == m.decode(msgspec.msgpack.encode([7, 5]))


if __name__ == "__main__":
    print(dict(fuzz(*map(int, sys.argv[1:]))))

"""The messages that brokers exchange about the Raft log, and their codec: MessagePack arrays, tag first.

A new field goes to the end with a default; older brokers skip it. A new message may be sent only to peers whose
`Peers.version_of` knows it.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from kbroker.cluster.raft.format import UNDECODABLE, Count, Origin, Start
from kbroker.errors import ProtocolError

_Seconds = Annotated[float, msgspec.Meta(ge=-1e15, le=1e15)]  # the bounds refuse NaN


class _Message(msgspec.Struct, frozen=True, array_like=True):
    """The encoding that all messages share."""


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """A broker's relation to the cluster's log."""

    cluster_id: str | None = None
    origin: Origin | None = None  # None: it has no Raft journal
    ran_alone: bool = False  # it holds the log of a single broker
    elected: bool = False  # it has seen an election
    leads: bool = False
    learning: bool = False
    start: Start = Start()
    may_form: bool = True  # False: it has partitions and no log that knows their topics, or a peer with a log
    voters: tuple[int, ...] = ()  # of its journal. Versions before 0.7.0 name none: those of `origin` vote


class Hello(_Message, frozen=True, tag=1):
    """The first message on a link, repeated whenever the sender's standing changes."""

    number: Count  # grows with each
    standing: Standing
    your_start: Start  # the receiver's latest start that the sender knows
    your_index: Count  # a committed entry that the receiver has acknowledged
    term: Count = 0
    commit_index: Count = 0  # the sender's last committed entry
    commit_term: Count = 0


class FetchSnapshot(_Message, frozen=True, tag=2):
    """Ask for the next piece of the snapshot `index`, or for the first piece of the one that has replaced it."""

    index: Count
    offset: Count


class SnapshotPiece(_Message, frozen=True, tag=3):
    """A piece of a snapshot. `size` and `crc` are those of the whole."""

    index: Count
    term: Count
    size: Count
    crc: Count
    offset: Count
    data: bytes


class RequestPreVote(_Message, frozen=True, tag=4):
    """Ask whether the sender would get a vote in the term after `term`."""

    term: Count
    last_term: Count
    last_index: Count


class PreVote(_Message, frozen=True, tag=5):
    """The answer to RequestPreVote. It binds nobody."""

    term: Count
    granted: bool


class RequestVote(_Message, frozen=True, tag=6):
    """Ask for the vote of `term`."""

    term: Count
    last_term: Count
    last_index: Count


class Vote(_Message, frozen=True, tag=7):
    """The sender's one vote of `term`."""

    term: Count
    # See `LeaderSilence.own_seconds`. 0 is always safe: repeated votes have it, and versions before 0.13.0.
    silence_seconds: Annotated[float, msgspec.Meta(ge=0, le=1e15)] = 0.0


class TimeoutNow(_Message, frozen=True, tag=8):
    """Hand the lead over: the receiver stands for election at once."""

    term: Count


class Append(_Message, frozen=True, tag=9):
    """Entries that follow `previous_index`; without entries, a heartbeat."""

    term: Count
    previous_index: Count
    previous_term: Count
    entries: list[tuple[Count, bytes]]  # term, data
    commit_index: Count
    base_index: Count = 0  # the leader has entries up to here only as a snapshot
    settled_index: Count = 0  # all responsive brokers have applied up to here
    members: list[tuple[int, int, int, int]] = []  # the fields of each MemberStatus
    sent_at: _Seconds | None = None  # by the leader's real clock
    previous_digest: Count | None = None  # see `Journal.digest_at`. Versions before 0.10.0 name none


class Appended(_Message, frozen=True, tag=10):
    """The sender's disk holds the leader's entries up to `index`."""

    term: Count
    index: Count
    applied_index: Count
    learning: bool
    sent_at: _Seconds | None = None  # of the last Append that the sender has taken


class Rejected(_Message, frozen=True, tag=11):
    """The sender does not have the leader's entry `previous_index`. The logs may agree at `try_index`."""

    term: Count
    previous_index: Count
    try_index: Count
    learning: bool


class Forward(_Message, frozen=True, tag=12):
    """An entry for the leader of `term` to append."""

    term: Count
    data: bytes


FormingMessage = Hello | FetchSnapshot | SnapshotPiece
RaftMessage = (
    RequestPreVote | PreVote | RequestVote | Vote | TimeoutNow | Append | Appended | Rejected | Forward
)
Message = FormingMessage | RaftMessage

_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    """Return a message's bytes."""
    return msgspec.msgpack.encode(message)


def decode(payload: bytes) -> Message:
    """Return the message of `encode`; ProtocolError on other bytes."""
    try:
        return _decoder.decode(payload)
    except UNDECODABLE as error:
        raise ProtocolError(f"not a valid metadata log message: {error}") from error

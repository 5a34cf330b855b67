"""The messages that brokers exchange about the Raft log, and their codec: MessagePack arrays, tag first.

Add a new field at the end, with a default, so that older brokers skip it. Send a new message type only once the cluster's
feature level shows that all brokers support it.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from kbroker.cluster.raft.format import UNDECODABLE, Count, Origin, Start
from kbroker.errors import ProtocolError

_Seconds = Annotated[float, msgspec.Meta(ge=-1e15, le=1e15)]  # the bounds also reject NaN


class _Message(msgspec.Struct, frozen=True, array_like=True):
    """The encoding that all messages share."""


class RaftStatus(msgspec.Struct, frozen=True, array_like=True):
    """A broker's state with respect to the Raft log, which peers use to decide whether to form or join a cluster."""

    cluster_id: str | None = None
    origin: Origin | None = None  # None if the broker has no Raft journal
    ran_alone: bool = False  # the broker has a standalone broker's metadata log
    elected: bool = False  # the broker has seen an election
    leads: bool = False
    learning: bool = False
    start: Start = Start()
    # False if the broker must not be part of a new cluster, because it has partitions but no usable metadata log, or
    # because one of its peers already has a Raft log.
    may_form: bool = True
    # The voters in the broker's journal. Versions before 0.7.0 send none, and their voters are those in `origin`. A
    # starting broker must understand them until it has caught up and refused the rolling upgrade.
    voters: tuple[int, ...] = ()


class Hello(_Message, frozen=True, tag=1):
    """The first message on a connection. It is sent again whenever the sender's `RaftStatus` changes."""

    number: Count  # increases with each Hello that the sender sends
    status: RaftStatus
    your_start: Start  # the receiver's latest startup that the sender knows of
    your_index: Count  # a committed index that the receiver is known to have acknowledged
    term: Count = 0
    commit_index: Count = 0  # the sender's last committed entry
    commit_term: Count = 0


class FetchSnapshot(_Message, frozen=True, tag=2):
    """Request the bytes from `offset` onwards of the snapshot that was taken at log index `index`.

    If the receiver now has a newer snapshot, it responds with the beginning of that snapshot instead.
    """

    index: Count
    offset: Count


class SnapshotPiece(_Message, frozen=True, tag=3):
    """A piece of a snapshot. `size` and `crc` describe the complete snapshot."""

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
    """The response to `RequestPreVote`. Granting a pre-vote does not commit the sender to a vote."""

    term: Count
    granted: bool


class RequestVote(_Message, frozen=True, tag=6):
    """Ask the receiver to vote for the sender in `term`."""

    term: Count
    last_term: Count
    last_index: Count


class Vote(_Message, frozen=True, tag=7):
    """Grants the receiver the sender's only vote in `term`."""

    term: Count
    # How long the voter has not heard from a leader (`LeaderSilence.own_seconds`). 0 is always safe, and is the value
    # in repeated votes and in votes from versions before 0.13.0.
    silence_seconds: Annotated[float, msgspec.Meta(ge=0, le=1e15)] = 0.0


class TimeoutNow(_Message, frozen=True, tag=8):
    """Transfers the leadership by telling the receiver to start an election at once."""

    term: Count


class Append(_Message, frozen=True, tag=9):
    """The leader's entries after `previous_index`. An Append without entries is a heartbeat."""

    term: Count
    previous_index: Count
    previous_term: Count
    entries: list[tuple[Count, bytes]]  # the term and data of each entry
    commit_index: Count
    base_index: Count = 0  # the leader has the entries up to this index only in its snapshot
    settled_index: Count = 0  # all responsive brokers have applied the log up to this index
    # Each broker's replication progress, as tuples of `MemberStatus` fields.
    members: list[tuple[int, int, int, int]] = []
    sent_at: _Seconds | None = None  # the send time on the leader's monotonic clock

    # The `Journal.digest_at` of the entry `previous_index`. Versions before 0.10.0 do not send it.
    previous_digest: Count | None = None


class Appended(_Message, frozen=True, tag=10):
    """Acknowledges that the sender has synced the leader's entries up to `index`."""

    term: Count
    index: Count
    applied_index: Count
    learning: bool
    sent_at: _Seconds | None = None  # copied from the last Append that the sender accepted


class Rejected(_Message, frozen=True, tag=11):
    """The sender does not have the leader's entry `previous_index`. The leader should retry from `try_index`."""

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
    """Decode the result of `encode`. Raises ProtocolError if `payload` is malformed."""
    try:
        return _decoder.decode(payload)
    except UNDECODABLE as error:
        raise ProtocolError(f"not a valid metadata log message: {error}") from error

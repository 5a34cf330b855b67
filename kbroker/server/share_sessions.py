"""Share sessions (KIP-932): the partitions that one member of a share group fetches from this broker.

A session is closed with its connection, which releases its acquired records. As in a fetch session, only the *ready*
partitions, which may have new records, are read.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.server.fetch_sessions import FINAL_EPOCH, WaitingRequest
from kbroker.server.recent_uses import SESSION_NOTE_SECONDS
from kbroker.share.shares import Shares
from kbroker.share.stored import ShareKey

if TYPE_CHECKING:
    from kbroker.share.partition import SharePartition

# The maximum number of partitions in one session or request. A request that exceeds it gets INVALID_REQUEST.
PARTITIONS_MAX = 10_000
# The maximum number of partitions in all sessions, about 250 MB. A session that exceeds it is closed with
# SHARE_SESSION_LIMIT_REACHED.
ALL_PARTITIONS_MAX = 1_000_000
# The maximum wait of a fetch that is blocked by its member's own unacknowledged records. A member that is slow to
# acknowledge then sends about one ShareFetch per interval.
OWING_WAIT_MS_MAX = 1000
# The cost of changing the state of one partition's records, in the scheduler's work items. It includes the share state
# write at the end of the loop iteration.
PARTITION_ITEMS = 4


class Member(NamedTuple):
    """The owner of a session and its record locks. The same member id under another principal is a different owner."""

    principal: str
    group_id: str
    member_id: str


class FollowedPartition:
    """One partition of a session."""

    __slots__ = ("_admitted", "_asking", "key", "session", "share")

    def __init__(self, session: ShareSession, key: ShareKey) -> None:
        self.session = session
        self.key = key
        self.share: SharePartition | None = None
        self._admitted = False
        self._asking = False

    def serving(self, shares: Shares) -> SharePartition | None:
        """Return the share partition, or None until the session may use it. Raises KafkaError if it is unavailable.

        The session first waits for a write of the share state, which detects whether the start offset was reset since
        the previous write. `partition_moved` is called when that write completes.
        """
        share = self.share
        if share is not None and share.ended:
            was_admitted = self._admitted
            self.unfollow()
            if not was_admitted and share.ended is not ErrorCode.FENCED_STATE_EPOCH:
                raise KafkaError(share.ended)
            share = None
        if share is None:
            share = self.share = shares.follow(self.key)
        if not self._admitted and not self._asking:
            self._asking = True
            share.when_written(partial(self._on_written, share))
        return share if self._admitted else None

    def _on_written(self, share: SharePartition, error: ErrorCode) -> None:
        if share is self.share:
            self._admitted, self._asking = not error, False
            self.partition_moved()

    def partition_moved(self) -> None:
        """Mark the partition as ready, because it may have records to acquire."""
        session = self.session
        session.ready[self] = None
        if session.on_ready is not None:
            session.on_ready.ready()

    def unfollow(self) -> None:
        """Stop following the share partition, without releasing the member's record locks."""
        share, self.share = self.share, None
        self._admitted = self._asking = False
        if share is not None:
            share.unfollow(self)


class ShareSession:
    """The partitions that one member fetches."""

    __slots__ = ("connection", "entries", "epoch", "member", "note_at", "on_ready", "owing_wait_ms", "ready")

    def __init__(self, member: Member) -> None:
        self.member = member
        self.connection: object = None  # the connection of the latest request
        self.epoch = 1  # the epoch that the next request must have
        self.entries: dict[ShareKey, FollowedPartition] = {}
        # The partitions that may have records to acquire, in read order.
        self.ready: dict[FollowedPartition, None] = {}
        self.on_ready: WaitingRequest | None = None
        # The wait of the next fetch that is blocked by this member's own unacknowledged records.
        self.owing_wait_ms = 0
        self.note_at = 0.0  # the monotonic time at which `topics_to_note` is next due

    def follow(self, key: ShareKey) -> None:
        """Add a partition if it is new. Raises KafkaError if the session already has PARTITIONS_MAX partitions."""
        if key not in self.entries:
            if len(self.entries) >= PARTITIONS_MAX:
                raise too_many_partitions()
            entry = self.entries[key] = FollowedPartition(self, key)
            self.ready[entry] = None
            self.note_at = 0.0

    def topics_to_note(self, now: float) -> set[bytes]:
        """Return the session's topic ids to record for DescribeClients, or an empty set if that was done recently."""
        if now < self.note_at:
            return set()
        self.note_at = now + SESSION_NOTE_SECONDS
        return {key.topic_id for key in self.entries}

    def forget(self, key: ShareKey) -> None:
        """Remove a partition."""
        entry = self.entries.pop(key, None)
        if entry is not None:
            entry.unfollow()
            self.ready.pop(entry, None)

    def set_waiting(self, waiting: WaitingRequest | None) -> None:
        """Set the request to wake when a partition becomes ready, or clear it with None."""
        self.on_ready = waiting

    def read_ended(self, *, owes: bool) -> None:
        """Double `owing_wait_ms` if the member's unacknowledged records blocked the read (`owes`), otherwise reset it."""
        self.owing_wait_ms = min(2 * self.owing_wait_ms + 1, OWING_WAIT_MS_MAX) if owes else 0

    def end_wait(self) -> None:
        """Make the waiting ShareFetch, if any, respond immediately without records."""
        if self.on_ready is not None:
            self.on_ready.respond_now()

    def end(self) -> None:
        """Remove all partitions."""
        self.end_wait()
        for key in list(self.entries):
            self.forget(key)


class ShareSessions:
    """The share sessions of a broker, at most `slots`."""

    def __init__(self, slots: int, shares: Shares) -> None:
        self._slots = slots
        self._shares = shares
        self._sessions: dict[Member, ShareSession] = {}
        self._by_connection: dict[object, dict[ShareSession, None]] = {}

    def __len__(self) -> int:
        return len(self._sessions)

    def open(self, member: Member, connection: object) -> ShareSession:
        """Open a session that replaces the member's previous one and keeps its locks.

        Raises KafkaError if no slot is free.
        """
        former = self._sessions.get(member)
        if former is not None:
            self._remove(former)
        if len(self._sessions) >= self._slots:
            why = (
                f"This broker has reached its limit of {self._slots} share sessions. Raise "
                "group.share.max.share.sessions."
            )
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, why)
        session = self._sessions[member] = ShareSession(member)
        self._bind(session, connection)
        return session

    def use(self, member: Member, epoch: int, connection: object) -> ShareSession:
        """Return a member's existing session and advance its epoch.

        Raises KafkaError if it is missing or the epoch is wrong.
        """
        session = self._sessions.get(member)
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND)
        if epoch not in (session.epoch, FINAL_EPOCH):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session.epoch = 1 if epoch == 0x7FFFFFFF else epoch + 1
        if session.connection is not connection:
            self._bind(session, connection)
        session.end_wait()
        return session

    def check_partitions(self) -> None:
        """Raise SHARE_SESSION_LIMIT_REACHED if the sessions have more than ALL_PARTITIONS_MAX partitions."""
        if sum([len(session.entries) for session in self._sessions.values()]) > ALL_PARTITIONS_MAX:
            why = (
                f"The share sessions on this broker have reached the limit of {ALL_PARTITIONS_MAX} "
                "partitions. Add brokers."
            )
            raise KafkaError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, why)

    def close(self, session: ShareSession) -> None:
        """End a session, and release the member's records. Does nothing if the session has ended or was replaced."""
        if self._sessions.get(session.member) is not session:
            return
        self._shares.release_all(session.member.group_id, session.member)
        self._remove(session)

    def closing(self, session: ShareSession) -> Work[None]:
        """Close a session, yielding after each partition.

        Meanwhile, requests cannot use it, but a new session may replace it.
        """
        session.epoch = FINAL_EPOCH
        session.end_wait()
        for key in list(session.entries):
            if key in session.entries and (share := self._shares.if_open(key)) is not None:
                share.release_all(session.member)
            session.forget(key)
            yield PARTITION_ITEMS
        self.close(session)

    def of_connection(self, connection: object) -> list[ShareSession]:
        """Return the sessions whose latest request arrived on `connection`."""
        return list(self._by_connection.get(connection, ()))

    def _remove(self, session: ShareSession) -> None:
        del self._sessions[session.member]
        self._bind(session, None)
        session.end()

    def _bind(self, session: ShareSession, connection: object) -> None:
        if session.connection is not None:
            others = self._by_connection[session.connection]
            del others[session]
            if not others:
                del self._by_connection[session.connection]
        session.connection = connection
        if connection is not None:
            self._by_connection.setdefault(connection, {})[session] = None


def too_many_partitions() -> KafkaError:
    """Return the error for a session or a request beyond PARTITIONS_MAX."""
    why = f"A share consumer may fetch at most {PARTITIONS_MAX} partitions from one broker. Start more consumers."
    return KafkaError(ErrorCode.INVALID_REQUEST, why)

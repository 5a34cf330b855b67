"""`Followers`: a leader's view of the other brokers' logs during one term, and the entries that it sends them.

A follower gets new entries only after it has acknowledged all earlier ones. Until then it gets heartbeats, which also
find the last entry that both logs share. At most one batch per follower is therefore in flight, and stale responses can
be recognized. No message refers to an entry that the leader has not synced (rule H1).

A broker that is being removed from the voters receives the entry that removes it only after that entry is committed. If
the broker received the entry earlier, it would neither start an election nor vote for brokers that do not have the
entry. A failure of just the leader could then leave the cluster unable to elect a new one.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass
from math import inf

from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.engine import Send
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.timing import HEARTBEAT_SECONDS, LEASE_SECONDS
from kbroker.cluster.voters import Voters

# Maximum bytes of entries in one Append. A larger entry is sent in an Append of its own.
BATCH_BYTES_MAX = 1 << 20


@dataclass(slots=True)
class _Follower:
    """A follower's replication progress on its current connection."""

    sent_index: int  # the next Append continues after this index
    match_index: int = 0  # the last acknowledged index; 0 until the logs are known to match somewhere
    applied_index: int = 0
    told: tuple[int, int] | None = None  # the commit index and `settled_index` sent in the last Append
    # When the follower last had all committed entries. Reset while the follower reports `Ballot.learning`.
    ready_at: float = -inf


@dataclass(slots=True)
class _Seen:
    """A follower's last acknowledgement. Unlike `_Follower`, it is kept when the connection closes."""

    index: int
    heard_at: float
    caught_up_at: float = -inf


class Followers:
    """The followers of one leader, both voters and observers.

    `connected` is the caller's set of connected peers with the same log, which the caller keeps up to date.
    """

    def __init__(
        self,
        node_id: int,
        voters: Voters,
        journal: Journal,
        connected: Set[int],
        send: Send,
        real_time: Callable[[], float],
    ) -> None:
        self.term = journal.ballot.term
        self.heartbeat_at = -inf
        # The leader and all responsive followers have applied the log up to this index.
        self.settled_index = 0
        self._node_id = node_id
        self._voters = voters
        self._journal = journal
        self._connected = connected
        self._send = send
        self._real_time = real_time
        # For each follower, the monotonic time at which the last Append that it acknowledged was sent.
        self._confirmed_at: dict[int, float] = {}
        self._followers: dict[int, _Follower] = {}
        self._seen: dict[int, _Seen] = {}

    @property
    def confirmed_at(self) -> float:
        """The monotonic time before which no other leader can have been elected.

        A majority of the voters has acknowledged Appends that were sent at or after this time.
        """
        others = (self._confirmed_at.get(voter, -inf) for voter in self._voters.without(self._node_id))
        return sorted([self._real_time(), *others])[-self._voters.majority]

    def ready(self, now: float) -> list[int]:
        """Return the voters and observers that had all committed entries within the last `LEASE_SECONDS`.

        A follower that may have lost its Raft state (`Ballot.learning`) is excluded.
        """
        return [peer for peer, each in self._followers.items() if now - each.ready_at < LEASE_SECONDS]

    def send(self, now: float, applied_index: int) -> None:
        """Send each follower its new entries or a new commit index, or else a heartbeat if one is due."""
        journal = self._journal
        heartbeat = now >= self.heartbeat_at
        if heartbeat:
            self.heartbeat_at = now + HEARTBEAT_SECONDS
        self._settle(now, applied_index)
        news = self._commit_index, self.settled_index
        for peer in sorted(self._connected):
            follower = self._followers.setdefault(peer, _Follower(journal.synced_index))
            previous = follower.sent_index = max(follower.sent_index, journal.base_index)
            idle = follower.match_index == previous
            entries = self._entries_for(peer, previous) if idle else []
            if entries or heartbeat or follower.told is None or (idle and follower.told != news):
                follower.sent_index += len(entries)
                follower.told = news
                self._send(peer, self._append(previous, entries, now))

    @property
    def _commit_index(self) -> int:
        """The commit index to send to followers.

        The value is capped at the index that the leader has synced to disk, because a leader that is the only voter
        commits entries before it syncs them.
        """
        return min(self._journal.commit_index, self._journal.synced_index)

    def _entries_for(self, peer: int, previous: int) -> list[tuple[int, bytes]]:
        journal, changed_at = self._journal, self._journal.voters_index
        if previous >= journal.synced_index:
            return []
        entries = journal.after(previous, BATCH_BYTES_MAX)[: journal.synced_index - previous]
        undecided = changed_at > max(journal.commit_index, previous)
        if undecided and peer not in self._voters and peer in journal.voter_set_at(changed_at - 1).ids:
            return entries[: changed_at - previous - 1]
        return entries

    def _append(self, previous: int, entries: list[tuple[int, bytes]], now: float) -> m.Append:
        journal = self._journal
        term = journal.term_at(previous)
        assert term is not None
        return m.Append(
            self.term,
            previous,
            term,
            entries,
            self._commit_index,
            journal.base_index,
            self.settled_index,
            self.members(now),
            self._real_time(),
            journal.digest_at(previous),
        )

    def _settle(self, now: float, applied_index: int) -> None:
        for peer, follower in self._followers.items():
            if follower.match_index and now - self._seen[peer].heard_at < LEASE_SECONDS:
                applied_index = min(applied_index, follower.applied_index)
        self.settled_index = max(self.settled_index, applied_index)

    def on_response(self, peer: int, response: m.Appended | m.Rejected, now: float) -> None:
        """Update a follower's progress from its response to an Append of this term."""
        follower = self._followers.get(peer)
        if follower is None:
            return
        if isinstance(response, m.Appended):
            follower.match_index = max(follower.match_index, response.index)
            follower.sent_index = max(follower.sent_index, response.index)
            follower.applied_index = max(follower.applied_index, response.applied_index)
            seen = self._seen.setdefault(peer, _Seen(0, now))
            seen.index, seen.heard_at = follower.match_index, now
            if follower.match_index == self._journal.last_index:
                seen.caught_up_at = now
            if response.learning:
                follower.ready_at = -inf
            else:
                if follower.match_index >= self._journal.commit_index:
                    follower.ready_at = now
                # Use the time at which the Append was sent, because the response may have waited in the socket while
                # this process was paused. Old versions omit `sent_at`, and a starting broker must be able to lead them
                # until it has caught up and can tell the operator that a rolling upgrade is impossible.
                self._confirmed_at[peer] = self._real_time() if response.sent_at is None else response.sent_at
        elif response.previous_index == follower.sent_index:
            index = max(response.try_index, follower.match_index, self._journal.base_index)
            # Resend from the index that the follower suggests, provided that it is before the rejected index. Otherwise
            # the follower needs a snapshot, which it fetches by itself.
            if index < follower.sent_index:
                follower.sent_index, follower.told = index, None

    def disconnected(self, peer: int) -> None:
        """Forget a follower's progress, because it may reconnect with a different disk."""
        self._followers.pop(peer, None)

    def members(self, now: float) -> list[tuple[int, int, int, int]]:
        """Return the `MemberStatus` fields of the leader and of each follower that has acknowledged an Append in this term.

        Observers are omitted while they are disconnected.
        """

        def ms_ago(then: float) -> int:
            return -1 if then == -inf else int((now - then) * 1000)

        return [(self._node_id, self._journal.last_index, 0, 0)] + [
            (peer, seen.index, ms_ago(seen.heard_at), ms_ago(seen.caught_up_at))
            for peer, seen in self._seen.items()
            if peer in self._connected or peer in self._voters
        ]

"""`Core`: the Raft protocol. Turns received messages and ticks into outgoing messages and committed entries.

It uses no disk or timers, and does not decode commands. It checks every message's term, and appends a follower's
entries itself, because PySyncObj's handler truncates matching entries and commits entries that it has not compared with
the leader's log.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf

from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.divergence import Conflict
from kbroker.cluster.raft.elections import Elections
from kbroker.cluster.raft.engine import Engine, Send
from kbroker.cluster.raft.followers import Followers
from kbroker.cluster.raft.format import Snapshot, with_voters
from kbroker.cluster.raft.journal import Journal, digest_of
from kbroker.cluster.raft.leader_silence import LeaderSilence, Predecessor
from kbroker.cluster.raft.timing import QUORUM_SECONDS, RaftTime
from kbroker.cluster.voters import Voters, VoterSet
from kbroker.errors import ProtocolError
from kbroker.model import NO_BROKER
from kbroker.seams import Random


class Core:
    """One member of the Raft group, voter or observer. Keeps `voters` equal to the journal's latest voter set."""

    def __init__(
        self,
        node_id: int,
        voters: Voters,
        journal: Journal,
        *,
        time: RaftTime,
        random: Random,
        send: Send,
        on_commit: Callable[[int, bytes], None],
        fetch_snapshot: Callable[[int], None],
    ) -> None:
        self.connected: set[int] = set()  # connected peers that have a copy of the same Raft log
        self.settled_index = 0  # all responsive brokers have applied the log up to this index

        # Each broker's replication progress as last reported by a leader, as tuples of `MemberStatus` fields.
        self.members: list[tuple[int, int, int, int]] = []
        self.members_at = 0.0  # when `members` was last updated

        # For each broker, the highest committed index that it is known to have had on disk.
        self.acknowledged: dict[int, int] = {}
        # The leader that this broker replaced when it last won an election.
        self.predecessor: Predecessor | None = None
        self._silence = LeaderSilence(time.now)
        self.engine = Engine(node_id, journal, self._silence, now=time.now, send=send, on_commit=on_commit)
        self._node_id = node_id
        self._voters = voters
        self._journal = journal
        self._time = time
        self._send = send
        self._fetch_snapshot = fetch_snapshot
        self._elections = Elections(
            node_id, voters, journal, self.engine, self.connected, time=time, random=random, send=send
        )
        self._followers: Followers | None = None
        # The brokers to which the leadership may be transferred. None unless a transfer is in progress.
        self._successors: Collection[int] | None = None
        self._applied_index = journal.commit_index
        # A (term, index) pair. Up to that index, this broker's log is known to match the log of that term's leader.
        self._verified = (0, 0)
        self._last_acknowledged = (0, 0)  # the term and index in the last acknowledgement sent

        # The last term in which this broker received an Append, and the leader of that term.
        self._term_leader = (0, int(NO_BROKER))
        # The `sent_at` of the last accepted Append. Acknowledgements echo it to the leader.
        self._append_sent_at: float | None = None
        self._voter_set: VoterSet | None = None
        self._follow_voters()

    @property
    def due(self) -> float:
        """The time of the next `tick`, if no message arrives."""
        return self._elections.due if self._followers is None else self._followers.heartbeat_at

    @property
    def confirmed_at(self) -> float:
        """The monotonic time up to which this broker is known to have been the only leader."""
        return -inf if self._followers is None else self._followers.confirmed_at

    @property
    def takes_proposals(self) -> bool:
        """Whether there is a leader that accepts proposals.

        A leader accepts none during a leadership transfer, so that its successor can catch up.
        """
        return self.engine.leader != NO_BROKER and (self._successors is None or not self.engine.leads)

    @property
    def ready_brokers(self) -> frozenset[int]:
        """The leader and its caught-up followers, including observers (see `Followers.ready`).

        Empty unless this broker leads.
        """
        if self._followers is None or not self.engine.leads:
            return frozenset()
        return frozenset([self._node_id, *self._followers.ready(self._time.now())])

    def set_successors(self, successors: Collection[int] | None) -> None:
        """Start transferring leadership to one of `successors`. Pass None to stop the transfer."""
        self._successors = successors

    def set_held_back(self, held_back: bool) -> None:
        """Set whether this voter is prevented from starting an election by itself."""
        self._elections.held_back = held_back

    def change_voters(self, voter_set: VoterSet) -> None:
        """Append a new voter set as the leader, and use it for majorities at once.

        The caller, `VoterChanges`, must have checked that the change is safe.
        """
        assert self.engine.leads
        self.engine.submit(with_voters(voter_set))
        self._follow_voters()

    def tick(self) -> None:
        """Handle timeouts, pass committed entries to `on_commit`, and send pending Appends or acknowledgements."""
        self._elections.tick()
        self.engine.tick(QUORUM_SECONDS + self._time.slack())
        if not self.engine.leads:
            self._followers = None
            if self._is_following and self._verified_and_synced > self._last_acknowledged:
                self._acknowledge()
            return
        if self._followers is None or self._followers.term != self.engine.term:
            self.predecessor = self._silence.elected()
            self._followers = Followers(
                self._node_id, self._voters, self._journal, self.connected, self._send, self._time.real
            )
        now = self._time.now()
        self._followers.send(now, self._applied_index)
        if self._successors is not None:
            others = self._voters.without(self._node_id)
            self.engine.hand_over(each for each in others if each in self._successors)
        self._note_progress(
            self._followers.members(now), self._followers.settled_index, self._journal.commit_index
        )

    def connect(self, peer: int) -> None:
        """Begin to exchange messages with a peer."""
        self.connected.add(peer)
        self.engine.set_connected(peer, True)
        self._elections.peer_connected()

    def disconnect(self, peer: int) -> None:
        """Record that the connection to a peer has closed. If the peer was the leader, prepare for an election."""
        self.connected.discard(peer)
        self.engine.set_connected(peer, False)
        self.engine.discount(peer)
        if self._followers is not None:
            self._followers.disconnected(peer)
        if peer == self.engine.leader:
            self.engine.follow(self.engine.term)
            self._elections.leader_lost()

    def applied(self, index: int) -> None:
        """Record that the entries up to `index` have been applied, and report that to the leader."""
        self._applied_index = index
        if self._is_following:
            self._acknowledge()

    def install(self, snapshot: Snapshot) -> bool:
        """Replace the journal's entries with a peer's snapshot. Return False if the journal already covers it."""
        journal = self._journal
        if snapshot.index <= journal.commit_index or journal.term_at(snapshot.index) == snapshot.term:
            return False
        if snapshot.term > self.engine.term:
            self._raise_term(snapshot.term)
        if self.engine.leader == NO_BROKER:
            # End any candidacy, because its votes were counted for the voter set from before the snapshot.
            self.engine.follow(self.engine.term)
        journal.reset(snapshot)
        self._silence.forget()
        self._follow_voters()
        self.engine.skip_to(snapshot.index)
        return True

    def receive(self, sender: int, message: m.RaftMessage) -> None:
        """Handle a message from a connected peer. Duplicate, late and reordered messages are harmless."""
        engine = self.engine
        if message.term > engine.term:
            self._raise_term(message.term)
        current = message.term == engine.term
        match message:
            case m.Append() if current:
                self._append(sender, message)
            case m.Append():
                # Reply with the current term, so that the deposed leader steps down.
                self._send(sender, m.PreVote(engine.term, granted=False))
            case m.Appended() | m.Rejected():
                if current and engine.leads:
                    self._on_response(sender, message)
            case m.Forward():
                if current and engine.leads and self.takes_proposals:
                    engine.submit(message.data)
            case _:
                self._elections.receive(sender, message)

    def _follow_voters(self) -> None:
        if self._voter_set is not self._journal.voter_set:
            self._voter_set = self._journal.voter_set
            self._voters.replace(self._voter_set)
            self.engine.set_voters(self._voter_set.ids)

    def _raise_term(self, term: int) -> None:
        self.engine.follow(term)
        self._followers = None
        self._elections.term_raised()

    def _on_response(self, sender: int, response: m.Appended | m.Rejected) -> None:
        if self._followers is None:
            return
        index = response.index if isinstance(response, m.Appended) else 0
        if index > self._journal.last_index:
            raise ProtocolError(f"broker {sender} acknowledged entry {index}, which was never sent")
        self._followers.on_response(sender, response, self._time.now())
        # Do not count the response of a broker that may have lost its Raft state (`learning`) towards a majority. That
        # broker may have forgotten the terms that it knew, so it could help a deposed leader to commit.
        if sender in self._voters and not response.learning:
            self.engine.count_response(sender, index)

    def _append(self, leader: int, message: m.Append) -> None:
        journal, previous = self._journal, message.previous_index
        # Reject the Append only if this term already has another leader. The sender need not be in the local voter set,
        # because this broker may have missed the entry that made the sender a voter.
        if self.engine.leads or self._has_other_leader(message.term, leader):
            raise _conflict(
                f"broker {leader} sent entries but is not the leader for term {message.term}", leader, message
            )
        self.engine.follow(message.term, leader)
        self._elections.leader_heard()
        self._silence.heard(leader)
        self._note_progress(message.members, message.settled_index, message.commit_index)
        if previous >= journal.base_index and not journal.holds(
            previous, message.previous_term, message.previous_digest
        ):
            self._check_uncommitted(leader, previous, message)
            if previous <= message.base_index:
                self._fetch_snapshot(leader)
            # Tell the leader to retry from the end of this log if it is too short, and otherwise from the commit index.
            # Committed entries are the same on all brokers, so a conflict of any length costs only one round trip.
            try_index = journal.last_index if previous > journal.last_index else journal.commit_index
            self._send(leader, m.Rejected(message.term, previous, try_index, journal.ballot.learning))
            return
        try:
            self._take_entries(leader, message)
        finally:
            self._follow_voters()
        self._verified = max(self._verified, (message.term, previous + len(message.entries)))
        self._append_sent_at = message.sent_at
        self.engine.commit_to(min(message.commit_index, self._verified[1]))
        self._acknowledge()

    def _has_other_leader(self, term: int, leader: int) -> bool:
        """Record the first leader seen in `term`, and return whether `leader` is a different broker.

        Voters restored from old disk copies can elect a second leader in the same term. That leader's Appends must not
        be accepted, because this broker has compared its log only with the first leader's log.
        """
        if self._term_leader[0] != term:
            self._term_leader = term, leader
        return self._term_leader[1] != leader

    def _take_entries(self, leader: int, message: m.Append) -> None:
        journal = self._journal
        for index, (term, data) in enumerate(message.entries, message.previous_index + 1):
            if index > journal.base_index and not journal.holds(index, term, digest_of(data)):
                if index <= journal.last_index:
                    self._check_uncommitted(leader, index, message)
                    journal.truncate_from(index)
                journal.add(data, index, term)

    def _check_uncommitted(self, leader: int, index: int, message: m.Append) -> None:
        if index <= self._journal.commit_index:
            why = f"the log of broker {leader} differs from this broker's at the committed entry {index}"
            raise _conflict(why, leader, message)

    @property
    def _is_following(self) -> bool:
        return self.engine.leader in self.connected and self._verified[0] == self.engine.term

    @property
    def _verified_and_synced(self) -> tuple[int, int]:
        term, index = self._verified
        return term, min(index, self._journal.synced_index)

    def _acknowledge(self) -> None:
        # Acknowledge only entries that are synced to disk (rule H2).
        term, index = self._last_acknowledged = self._verified_and_synced
        self._send(
            self.engine.leader,
            m.Appended(term, index, self._applied_index, self._journal.ballot.learning, self._append_sent_at),
        )

    def _note_progress(
        self, members: list[tuple[int, int, int, int]], settled_index: int, commit_index: int
    ) -> None:
        self.members, self.members_at = members, self._time.now()
        self.settled_index = max(self.settled_index, settled_index)
        for member, index, _, _ in members:
            self.acknowledged[member] = max(self.acknowledged.get(member, 0), min(index, commit_index))


def _conflict(why: str, leader: int, message: m.Append) -> Conflict:
    followers = (member for member, index, *_ in message.members if index >= message.commit_index)
    return Conflict(why, (leader, *followers))

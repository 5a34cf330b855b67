"""`Core`: the Raft protocol of a broker that has a journal. Messages and ticks in; messages and committed entries out.

Knows no disk, no timers and no commands. It checks every message's term, and appends a follower's entries itself:
PySyncObj's handler cuts off entries that match, and commits entries that it has not compared with the leader's.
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
    """One member of the Raft group, with or without a vote. It keeps `voters` equal to the journal's latest set."""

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
        self.connected: set[int] = set()  # peers that have a journal of the same log
        self.settled_index = 0  # all responsive brokers have applied up to here
        self.members: list[tuple[int, int, int, int]] = []  # as a leader last reported them
        self.members_at = 0.0  # the time of that report
        self.acknowledged: dict[int, int] = {}  # per broker, a committed entry that it had on its disk
        self.predecessor: Predecessor | None = None  # as of this broker's last election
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
        self._successors: Collection[int] | None = None  # while this broker hands the lead over
        self._applied_index = journal.commit_index
        self._verified = (0, 0)  # a term, and the index up to which the journal equals that of its leader
        self._last_acknowledged = (0, 0)  # a term, and an index
        self._term_leader = (0, int(NO_BROKER))  # the last term in which this broker has followed, and whom
        self._append_sent_at: float | None = None  # of that leader's last Append
        self._voter_set: VoterSet | None = None
        self._follow_voters()

    @property
    def due(self) -> float:
        """The time of the next `tick`, if no message arrives."""
        return self._elections.due if self._followers is None else self._followers.heartbeat_at

    @property
    def confirmed_at(self) -> float:
        """The real time up to which this broker is known to have been the only leader."""
        return -inf if self._followers is None else self._followers.confirmed_at

    @property
    def takes_proposals(self) -> bool:
        """Whether there is a leader for proposals. One that hands over takes none, so that a follower catches up."""
        return self.engine.leader != NO_BROKER and (self._successors is None or not self.engine.leads)

    @property
    def ready_brokers(self) -> frozenset[int]:
        """A leader, and its followers that are no learners and have just held all committed entries."""
        if self._followers is None or not self.engine.leads:
            return frozenset()
        return frozenset([self._node_id, *self._followers.ready(self._time.now())])

    def set_successors(self, successors: Collection[int] | None) -> None:
        """Begin the attempt to let one of these voters lead, or end it with None."""
        self._successors = successors

    def set_held_back(self, held_back: bool) -> None:
        """Keep this voter from standing for election, or let it stand again."""
        self._elections.held_back = held_back

    def change_voters(self, voter_set: VoterSet) -> None:
        """Append a set as the leader, and count by it from now on. `VoterChanges` knows when that is safe."""
        assert self.engine.leads
        self.engine.submit(with_voters(voter_set))
        self._follow_voters()

    def tick(self) -> None:
        """Act on time-outs, hand out committed entries, and tell the leader or the followers what is new."""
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
        """Note that the link to a peer has ended."""
        self.connected.discard(peer)
        self.engine.set_connected(peer, False)
        self.engine.discount(peer)
        if self._followers is not None:
            self._followers.disconnected(peer)
        if peer == self.engine.leader:
            self.engine.follow(self.engine.term)
            self._elections.leader_lost()

    def applied(self, index: int) -> None:
        """Note that the state has all entries up to `index`, and tell the leader."""
        self._applied_index = index
        if self._is_following:
            self._acknowledge()

    def install(self, snapshot: Snapshot) -> bool:
        """Go on from another broker's snapshot. Return False if the journal has its entries already."""
        journal = self._journal
        if snapshot.index <= journal.commit_index or journal.term_at(snapshot.index) == snapshot.term:
            return False
        if snapshot.term > self.engine.term:
            self._raise_term(snapshot.term)
        if self.engine.leader == NO_BROKER:
            self.engine.follow(self.engine.term)  # a candidate has counted the votes of another set
        journal.reset(snapshot)
        self._silence.forget()
        self._follow_voters()
        self.engine.skip_to(snapshot.index)
        return True

    def receive(self, sender: int, message: m.RaftMessage) -> None:
        """Handle a connected peer's message. Repeated, late and reordered messages do no harm."""
        engine = self.engine
        if message.term > engine.term:
            self._raise_term(message.term)
        current = message.term == engine.term
        match message:
            case m.Append() if current:
                self._append(sender, message)
            case m.Append():
                self._send(sender, m.PreVote(engine.term, granted=False))  # tells a deposed leader the term
            case m.Appended() | m.Rejected():
                if current and engine.leads:
                    self._answered(sender, message)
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

    def _answered(self, sender: int, answer: m.Appended | m.Rejected) -> None:
        if self._followers is None:
            return
        index = answer.index if isinstance(answer, m.Appended) else 0
        if index > self._journal.last_index:
            raise ProtocolError(f"broker {sender} acknowledged entry {index}, which was never sent")
        self._followers.answered(sender, answer, self._time.now())
        # A learner has forgotten the terms that it knew: it would help a deposed leader to commit.
        if sender in self._voters and not answer.learning:
            self.engine.count_answer(sender, index)

    def _append(self, leader: int, message: m.Append) -> None:
        journal, previous = self._journal, message.previous_index
        # The sender need not be among the voters: this broker may lack its promotion.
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
            # Committed entries are equal everywhere, so that a conflict of any length costs one round trip.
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
        """Note the leader of a term. Old copies can elect a second one, for whom `_verified` does not hold."""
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
        term, index = self._last_acknowledged = self._verified_and_synced  # rule H2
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

"""`Elections`: decides when a voter stands for election, and whether it takes part in one. `Engine` holds the election.

A voter first asks for pre-votes, which change nothing (Ongaro's thesis, 9.6). So asking is harmless, and a voter asks
as soon as it has no link to a leader: at a start, and when the leader's connection is closed.

Every broker but a learner answers, also one that takes itself or the candidate for no voter: its set may be the older
one. A candidate counts only the answers of its own set.
"""

from __future__ import annotations

from collections.abc import Set
from math import inf

from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.engine import Engine, Send
from kbroker.cluster.raft.format import FIRST_TERM
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.timing import ELECTION_SECONDS, LEASE_SECONDS, RaftTime
from kbroker.cluster.voters import Voters
from kbroker.model import NO_BROKER
from kbroker.seams import Random

# Voters that lose their leader at the same moment ask one after the other, by id.
STAGGER_SECONDS = 0.03
# Time between two rounds of pre-votes.
ROUND_SECONDS = 0.15
# Time that an election gets. It grows with each that brings no leader, up to BALLOTS_MAX times.
BALLOT_SECONDS = 0.4
BALLOTS_MAX = 10


class Elections:
    """The election timer and the pre-votes of one broker. `connected` is the live set of peers with the same log."""

    def __init__(
        self,
        node_id: int,
        voters: Voters,
        journal: Journal,
        engine: Engine,
        connected: Set[int],
        *,
        time: RaftTime,
        random: Random,
        send: Send,
    ) -> None:
        assert journal.origin is not None
        self.held_back = False  # this voter does not stand by itself
        self._node_id = node_id
        self._voters = voters
        self._founder = journal.origin.founder
        self._journal = journal
        self._engine = engine
        self._connected = connected
        self._time = time
        self._random = random
        self._send = send
        self._deadline = 0.0  # of the leader's silence, of an election or of a round of pre-votes
        self._leader_heard_at = -inf
        self._ballots = 0  # elections since there was a leader
        self._pre_votes: set[int] = set()  # empty unless this voter is asking
        self._votes: set[int] = set()  # of this voter's last candidacy

    @property
    def due(self) -> float:
        """The time at which `tick` has something to do."""
        engine = self._engine
        return inf if engine.leads or (engine.leader == NO_BROKER and not self._can_win()) else self._deadline

    def tick(self) -> None:
        """Give up a silent leader, and ask for pre-votes."""
        if self._time.now() < self.due:
            return
        engine, journal = self._engine, self._journal
        if engine.leader != NO_BROKER:
            engine.follow(engine.term)
        if self._can_win():
            self._wait(ROUND_SECONDS)
            for voter in self._reachable():
                self._send(voter, m.RequestPreVote(engine.term, journal.last_term, journal.last_index))
            self._count_pre_vote(self._node_id)

    def leader_heard(self) -> None:
        """Begin the election time-out anew."""
        self._leader_heard_at = self._time.now()
        self._ballots = 0
        self._pre_votes.clear()
        self._wait(ELECTION_SECONDS + self._time.slack())

    def leader_lost(self) -> None:
        """Ask for pre-votes without a time-out: the link to the leader has ended."""
        before = sum(voter < self._node_id for voter in self._reachable())
        self._deadline = self._time.now() + STAGGER_SECONDS * (before + 0.5)

    def peer_connected(self) -> None:
        """Leave the first election of a cluster to its founder."""
        if self._engine.term == FIRST_TERM and self._node_id != self._founder:
            self._wait(ELECTION_SECONDS + self._time.slack())

    def term_raised(self) -> None:
        """Forget the pre-votes of the former term."""
        self._pre_votes.clear()
        self._wait(ROUND_SECONDS)

    def receive(self, sender: int, message: m.RaftMessage) -> None:
        """Handle a message of an election. Its term is the current one or an earlier one."""
        engine = self._engine
        if self._journal.ballot.learning:
            return
        if message.term < engine.term:
            if isinstance(message, m.RequestPreVote | m.RequestVote):
                self._send(sender, m.PreVote(engine.term, granted=False))
            return
        match message:
            case m.RequestPreVote():
                self._answer_pre_vote(sender, message)
            case m.PreVote(granted=True) if self._pre_votes:
                self._count_pre_vote(sender)
            case m.RequestVote():
                self._answer_vote(sender, message)
            # PySyncObj would count a repeated vote again, and that of anybody.
            case m.Vote() if sender not in self._votes and sender in self._voters:
                self._votes.add(sender)
                engine.count_vote(sender, message)
            case m.TimeoutNow() if sender == engine.leader and self._may_stand():
                self._stand()
        if engine.leads:
            self.leader_heard()

    def _answer_pre_vote(self, sender: int, request: m.RequestPreVote) -> None:
        engine = self._engine
        theirs, ours = (
            (request.last_term, request.last_index),
            (self._journal.last_term, self._journal.last_index),
        )
        has_leader = engine.leads or (
            engine.leader not in (NO_BROKER, sender)
            and self._time.now() - self._leader_heard_at < LEASE_SECONDS
        )
        granted = theirs >= ours and not has_leader
        # Two voters that ask at the same moment would split the votes: one of them gives way.
        if granted and (not self._pre_votes or theirs > ours or sender < self._node_id):
            self._pre_votes.clear()
            self._deadline = max(self._deadline, self._time.now() + ROUND_SECONDS / 2)
        self._send(sender, m.PreVote(engine.term, granted))

    def _answer_vote(self, sender: int, request: m.RequestVote) -> None:
        if self._journal.ballot.voted_for == sender:  # PySyncObj would not answer again
            self._send(sender, m.Vote(request.term))
            return
        self._engine.decide_vote(sender, request)
        if self._journal.ballot.voted_for == sender:
            self._wait_for_ballot()

    def _count_pre_vote(self, voter: int) -> None:
        self._pre_votes.add(voter)
        if self._voters.is_majority(self._pre_votes):
            self._stand()

    def _stand(self) -> None:
        self._votes.clear()
        self._wait_for_ballot()
        self._engine.stand()

    def _wait_for_ballot(self) -> None:
        self._pre_votes.clear()
        self._ballots = min(self._ballots + 1, BALLOTS_MAX)
        self._wait(BALLOT_SECONDS * self._ballots + self._time.slack())

    def _wait(self, seconds: float) -> None:
        self._deadline = self._time.now() + seconds * (1 + self._random.random() / 2)

    def _may_stand(self) -> bool:
        return self._node_id in self._voters and not self._journal.ballot.learning

    def _can_win(self) -> bool:
        # The first election waits until every voter has its journal: one that got it later would be a learner.
        needed = len(self._voters) if self._engine.term == FIRST_TERM else self._voters.majority
        return self._may_stand() and not self.held_back and len(self._reachable()) + 1 >= needed

    def _reachable(self) -> list[int]:
        return [voter for voter in self._voters if voter in self._connected]

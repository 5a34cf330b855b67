"""`Elections`: decides when a voter starts an election, and whether it takes part in one. `Engine` runs the election.

A voter first asks for pre-votes, which change no term or vote (Ongaro's thesis, 9.6). Asking is therefore harmless, and a
voter asks as soon as it has no connection to a leader: at startup, and when the leader's connection closes.

Every broker responds, unless it is a learner, which is still catching up after it joined the cluster or lost its Raft
state. It responds even if its own voter set excludes itself or the candidate, because that set may be outdated. A
candidate counts only the responses from its own voter set.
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

# Delay between the pre-vote requests of voters that lose their leader at the same moment. They ask in order of id.
STAGGER_SECONDS = 0.03
# Time between two rounds of pre-votes.
ROUND_SECONDS = 0.15
# How long a candidate waits for votes. Each election without a winner lengthens the next wait by this much, up to
# BALLOTS_MAX times this value.
BALLOT_SECONDS = 0.4
BALLOTS_MAX = 10


class Elections:
    """The election timer and the pre-votes of one broker.

    `connected` has the ids of the connected peers that belong to the same Raft log (the same `Origin`), however many of
    its entries they have. The caller keeps the set up to date.
    """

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
        self.held_back = False  # if true, this voter starts no election by itself
        self._node_id = node_id
        self._voters = voters
        self._founder = journal.origin.founder
        self._journal = journal
        self._engine = engine
        self._connected = connected
        self._time = time
        self._random = random
        self._send = send
        # The time at which the current wait times out. The wait is for a leader's heartbeat, for votes or for
        # pre-votes.
        self._deadline = 0.0
        self._leader_heard_at = -inf
        self._ballots = 0  # elections since a leader was last heard
        self._pre_votes: set[int] = set()  # the pre-votes granted in the current round, if one is running
        self._votes: set[int] = set()  # the brokers that voted for this one in its last candidacy

    @property
    def due(self) -> float:
        """The time at which `tick` has something to do."""
        engine = self._engine
        return inf if engine.leads or (engine.leader == NO_BROKER and not self._can_win()) else self._deadline

    def tick(self) -> None:
        """If the election timer has expired, forget the leader, and request pre-votes if enough voters are reachable."""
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
        """Restart the election timer, and abandon any round of pre-votes."""
        self._leader_heard_at = self._time.now()
        self._ballots = 0
        self._pre_votes.clear()
        self._wait(ELECTION_SECONDS + self._time.slack())

    def leader_lost(self) -> None:
        """Schedule pre-votes without waiting for the election timeout, because the leader's connection has closed."""
        before = sum(voter < self._node_id for voter in self._reachable())
        self._deadline = self._time.now() + STAGGER_SECONDS * (before + 0.5)

    def peer_connected(self) -> None:
        """In a new cluster, postpone this broker's first election unless it is the founder, which should go first."""
        if self._engine.term == FIRST_TERM and self._node_id != self._founder:
            self._wait(ELECTION_SECONDS + self._time.slack())

    def term_raised(self) -> None:
        """Forget the pre-votes of the former term."""
        self._pre_votes.clear()
        self._wait(ROUND_SECONDS)

    def receive(self, sender: int, message: m.RaftMessage) -> None:
        """Handle an election message. The caller has already raised the local term to at least the message's term."""
        engine = self._engine
        if self._journal.ballot.learning:
            return
        if message.term < engine.term:
            if isinstance(message, m.RequestPreVote | m.RequestVote):
                self._send(sender, m.PreVote(engine.term, granted=False))
            return
        match message:
            case m.RequestPreVote():
                self._respond_to_pre_vote(sender, message)
            case m.PreVote(granted=True) if self._pre_votes:
                self._count_pre_vote(sender)
            case m.RequestVote():
                self._respond_to_vote(sender, message)
            # Filter the votes here, because PySyncObj would count duplicates and votes from non-voters.
            case m.Vote() if sender not in self._votes and sender in self._voters:
                self._votes.add(sender)
                engine.count_vote(sender, message)
            case m.TimeoutNow() if sender == engine.leader and self._may_stand():
                self._stand()
        if engine.leads:
            self.leader_heard()

    def _respond_to_pre_vote(self, sender: int, request: m.RequestPreVote) -> None:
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
        # Two voters that request pre-votes at the same moment would split the vote. The voter with the older log
        # therefore abandons its own request. If the logs are equal, the voter with the higher id does.
        if granted and (not self._pre_votes or theirs > ours or sender < self._node_id):
            self._pre_votes.clear()
            self._deadline = max(self._deadline, self._time.now() + ROUND_SECONDS / 2)
        self._send(sender, m.PreVote(engine.term, granted))

    def _respond_to_vote(self, sender: int, request: m.RequestVote) -> None:
        # Repeat a vote that was already granted, because PySyncObj would not respond a second time.
        if self._journal.ballot.voted_for == sender:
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
        # A new cluster's first election waits until all voters are connected. A voter that copied the log only after
        # that election would be treated as having lost its disk, and could not vote until it had caught up.
        needed = len(self._voters) if self._engine.term == FIRST_TERM else self._voters.majority
        return self._may_stand() and not self.held_back and len(self._reachable()) + 1 >= needed

    def _reachable(self) -> list[int]:
        return [voter for voter in self._voters if voter in self._connected]

"""`Engine`: wraps PySyncObj's `SyncObj` in typed methods. No other module uses the private names of `SyncObj`.

PySyncObj keeps the term, role and leader, runs elections, grants and counts votes, and appends or forwards proposals.
It also advances the leader's commit index, steps down without a majority, and delivers committed entries in order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Any

from kbroker.cluster.raft import library
from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.leader_silence import LeaderSilence
from kbroker.cluster.raft.library import syncobj
from kbroker.model import NO_BROKER

Send = Callable[[int, m.Message], None]

_Node = syncobj.Node
_Role = syncobj._RAFT_STATE


class _Trimmed(syncobj.SyncObj):  # type: ignore[misc]
    """A subclass of PySyncObj's `SyncObj` that overrides the methods that could lose data or that kbroker replaces."""

    def __init__(self, *arguments: Any, on_commit: Callable[[int, bytes], None], **options: Any) -> None:
        self.on_commit = on_commit
        super().__init__(*arguments, **options)

    def _SyncObj__doApplyCommand(self, data: bytes) -> None:
        """Pass the entry to `on_commit`. PySyncObj's version unpickles it, and applies it again if a callback raises."""
        self.on_commit(self.raftLastApplied + 1, data)

    def _SyncObj__sendAppendEntries(self) -> None:
        """Do nothing, because `Followers` sends the entries.

        PySyncObj's implementation loops endlessly while it has no snapshot to send, and corrupts large entries.
        """

    def _SyncObj__tryLogCompaction(self) -> None:
        """Do nothing, because `RaftLog` compacts the log.

        PySyncObj's version drops entries even if no snapshot is on disk.
        """

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Disable PySyncObj's election timer, which has no pre-vote. `Elections` has the real timer."""
        return inf


class _Transport(syncobj.Transport):  # type: ignore[misc]
    """A transport that turns PySyncObj's dictionaries into typed messages."""

    def __init__(self, journal: Journal, silence: LeaderSilence, send: Send) -> None:
        super().__init__(None, None, None)
        self._journal = journal
        self._silence = silence
        self._send = send

    def send(self, node: Any, message: dict[str, Any]) -> None:
        term = self._journal.ballot.term
        match message["type"]:
            case "request_vote":
                self._send(node.id, m.RequestVote(term, message["last_log_term"], message["last_log_index"]))
            case "response_vote":
                self._send(node.id, m.Vote(term, self._silence.own_seconds))
            case "timeout_now":
                self._send(node.id, m.TimeoutNow(term))
            case "apply_command":
                self._send(node.id, m.Forward(term, message["command"]))
            case other:
                raise AssertionError(f"PySyncObj sends {other}")


class Engine:
    """One broker's `SyncObj`. Entries up to the journal's commit index count as applied.

    PySyncObj always treats this broker as a voter. The caller must therefore let only voters start an election, and
    must never remove the leader from the voter set.
    """

    def __init__(
        self,
        node_id: int,
        journal: Journal,
        silence: LeaderSilence,
        *,
        now: Callable[[], float],
        send: Send,
        on_commit: Callable[[int, bytes], None],
    ) -> None:
        self._node_id = node_id
        self._journal = journal
        self._silence = silence
        self._now = now
        self._transport = _Transport(journal, silence, send)
        library.now.set(now())
        self._raft: Any = _Trimmed(
            _Node(node_id),
            [],
            syncobj.SyncObjConf(
                autoTick=False, journalFile=journal, commandsWaitLeader=False, commandsQueueSize=0
            ),
            transport=self._transport,
            on_commit=on_commit,
        )
        self.skip_to(journal.commit_index)

    @property
    def term(self) -> int:
        """The current term."""
        return self._journal.ballot.term

    @property
    def leader(self) -> int:
        """The leader of the current term, or NO_BROKER."""
        node = self._raft._getLeader()
        return NO_BROKER if node is None else int(node.id)

    @property
    def leads(self) -> bool:
        """Whether this broker is the leader."""
        return bool(self._raft._isLeader())

    def set_voters(self, voters: Iterable[int]) -> None:
        """Count majorities among `voters` from now on. A new voter starts as alive, with no acknowledged entries."""
        others = {_Node(voter) for voter in voters if voter != self._node_id}
        for node in others - self._raft._SyncObj__otherNodes:
            self._raft._SyncObj__raftMatchIndex[node] = 0
            self._raft._SyncObj__lastResponseTime[node] = self._now()
        self._raft._SyncObj__otherNodes = others

    def set_connected(self, peer: int, connected: bool) -> None:
        """Note whether a peer can be reached."""
        if connected:
            self._transport._onNodeConnected(_Node(peer))
        else:
            self._transport._onNodeDisconnected(_Node(peer))

    def tick(self, quorum_seconds: float = inf) -> None:
        """Append or forward proposals, and deliver committed entries.

        A leader steps down if no majority has responded for `quorum_seconds`.
        """
        library.now.set(self._now())
        self._raft.conf.leaderFallbackTimeout = quorum_seconds
        self._raft._checkCommandsToApply()
        self._raft.doTick()

    def submit(self, data: bytes) -> None:
        """Append an entry, or forward it to the leader. Without a leader it is dropped."""
        library.now.set(self._now())
        self._raft._applyCommand(data, None)
        self._raft._checkCommandsToApply()

    def stand(self) -> None:
        """Begin the next term as a candidate."""
        self._raft._SyncObj__raftElectionDeadline = -inf
        self.tick()
        self._raft._SyncObj__raftElectionDeadline = inf

    def decide_vote(self, candidate: int, request: m.RequestVote) -> None:
        """Vote for `candidate` if this broker has not voted in this term and the candidate's log is not behind."""
        self._receive(
            candidate,
            type="request_vote",
            term=request.term,
            last_log_term=request.last_term,
            last_log_index=request.last_index,
        )

    def count_vote(self, voter: int, vote: m.Vote) -> None:
        """Count a vote, and become leader on a majority. The caller must filter out duplicates and non-voters."""
        self._silence.voted(vote.silence_seconds)
        self._receive(voter, type="response_vote", term=vote.term)

    def count_response(self, voter: int, index: int) -> None:
        """Record that `voter` is alive and has acknowledged the entries up to `index`."""
        self._receive(voter, type="next_node_idx", next_node_idx=index + 1, reset=False, success=True)

    def discount(self, voter: int) -> None:
        """Forget which entries a voter has acknowledged, because it may reconnect without them."""
        self._raft._SyncObj__raftMatchIndex[_Node(voter)] = 0

    def hand_over(self, successors: Iterable[int]) -> None:
        """Ask the most up-to-date of `successors` to start an election, provided that it has all entries."""
        held = self._raft._SyncObj__raftMatchIndex
        best = max(((held.get(_Node(voter), 0), voter) for voter in successors), default=None)
        if best is not None:
            self._raft.transferLeadership(_Node(best[1]))

    def follow(self, term: int, leader: int = NO_BROKER) -> None:
        """Become a follower in the current term or a later one."""
        if term > self.term:
            self._raft._SyncObj__setCurrentTerm(term, None)
        self._raft._SyncObj__setState(_Role.FOLLOWER)
        self._raft._SyncObj__raftLeader = None if leader == NO_BROKER else _Node(leader)

    def spend_vote(self) -> None:
        """Record this term's vote as cast for the current leader, or for nobody, so that no other candidate gets it."""
        self._raft._SyncObj__setCurrentTerm(self.term, self.leader)

    def commit_to(self, index: int) -> None:
        """Raise a follower's commit index."""
        if index > self._journal.commit_index:
            self._raft._SyncObj__raftCommitIndex = index
            self._journal.setRaftCommitIndex(index)

    def skip_to(self, index: int) -> None:
        """Treat the entries up to `index` as committed and applied, at startup or after installing a snapshot."""
        self._raft._SyncObj__raftCommitIndex = self._raft._SyncObj__raftLastApplied = index

    def _receive(self, sender: int, **message: Any) -> None:
        library.now.set(self._now())
        self._transport._onMessageReceived(_Node(sender), message)

"""`Enrollment`: exchanges each broker's `RaftStatus` with its peers, and creates this broker's first journal.

It also detects that a broker's disk was restored from an older copy. Each broker counts its startups on its own disk,
and its peers store the latest count on theirs. The peers also know which committed entries the broker has acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from kbroker.cluster.commands import FormCluster
from kbroker.cluster.local import LocalLog
from kbroker.cluster.peers import CALL_SECONDS, FOUNDER_CALL_SECONDS, SEARCH_SECONDS_MAX, Peers
from kbroker.cluster.raft import forming
from kbroker.cluster.raft.divergence import Conflict, Divergence
from kbroker.cluster.raft.engine import Send
from kbroker.cluster.raft.format import FIRST_TERM, Origin, Snapshot, Start
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.machine import first_snapshot
from kbroker.cluster.raft.messages import Hello, RaftStatus
from kbroker.cluster.state import ClusterState
from kbroker.errors import StartError, StartOption
from kbroker.model import NO_BROKER, new_uuid, same_cluster_id, uuid_text
from kbroker.observe import logs
from kbroker.seams import Random
from kbroker.storage.identity import MARKER_FILE

logger = logs.get_logger("cluster")

# How long a starting broker waits for members of an existing cluster to connect. FOUNDERS_LISTEN_SECONDS applies before
# it founds a cluster with other brokers. ALONE_LISTEN_SECONDS applies before it founds or leads a cluster as the only
# voter.
FOUNDERS_LISTEN_SECONDS = FOUNDER_CALL_SECONDS * 1.5
ALONE_LISTEN_SECONDS = CALL_SECONDS * 1.25


class Enrollment:
    """Founds or joins the Raft group for this broker.

    `alone` is the closed metadata log from when the broker ran standalone, if it did.
    """

    def __init__(
        self,
        folder: str,
        journal: Journal,
        *,
        peers: Peers,
        random: Random,
        send: Send,
        cluster_id: str | None,
        alone: LocalLog | None,
        may_form: bool,
        witnesses: Iterable[int],
        damage: StartError | None,  # set if the Raft journal on disk is damaged, and so counts as missing
    ) -> None:
        self.start_id = random.getrandbits(62)
        self._folder = folder
        self._journal = journal
        self._peers = peers
        self._random = random
        self._send = send
        self._cluster_id = alone.state.cluster_id if alone else cluster_id
        self._alone = alone
        self._may_form = may_form and damage is None
        self._witnesses = frozenset(witnesses)
        self._damage = damage
        self._heard: dict[int, Hello] = {}  # the latest Hello from each connected peer
        self._told: dict[int, RaftStatus] = {}
        self._hellos_sent = 0
        self._leads = False
        # The peer that has proved that this broker's Raft journal is an old copy, or None. This is set only if the
        # journal lists this broker as the only voter.
        self._outdated_by: int | None = None
        self.divergence = Divergence()
        self._has_diverged = False  # this broker's log has permanently split from the cluster's
        if journal.origin is not None:
            self._check(journal.origin)
            self._count_start()

    def _check(self, origin: Origin) -> None:
        if self._cluster_id is not None and not same_cluster_id(self._cluster_id, origin.cluster_id):
            raise StartError(
                f"{self._folder} belongs to cluster {origin.cluster_id}, not {self._cluster_id}. Use another "
                "data directory",
                StartOption.DATA_DIR,
            )

    @property
    def is_listening(self) -> bool:
        """Whether this broker must still wait before it founds a cluster or leads one as its only voter.

        Members of an existing cluster may still connect during the wait.
        """
        if self._journal.origin is not None and not self._is_lone_voter:
            return False
        with_others = len(self._peers.voters) > 1 and self._journal.origin is None
        return not self._has_heard_all(FOUNDERS_LISTEN_SECONDS if with_others else ALONE_LISTEN_SECONDS)

    @property
    def is_outdated(self) -> bool:
        """Whether the Raft journal is an old copy from when this broker was the only voter.

        If so, the broker refuses to start, and must not exchange Raft messages with any member.
        """
        return self._outdated_by is not None

    @property
    def _is_lone_voter(self) -> bool:
        return self._peers.voters.ids == (self._peers.node_id,)

    def _has_heard_all(self, seconds: float) -> bool:
        silent = any(peer not in self._heard for peer in self._peers.connected)
        return self._peers.has_searched(SEARCH_SECONDS_MAX if silent else seconds)

    def greet(self, *, leads: bool, acknowledged: Mapping[int, int]) -> None:
        """Send a Hello to each connected peer that has not been sent this broker's current `RaftStatus`."""
        self._leads, journal = leads, self._journal
        status = self._status()
        if status.origin is None and any(hello.status.origin for hello in self._heard.values()):
            # Tell the other peers not to found a cluster with this broker, because one peer already has a Raft log. The
            # would-be founder may have no connection to that peer, and so may not know of the log.
            status = replace(status, may_form=False)
        for peer in sorted(self._peers.connected):
            if self._told.get(peer) != status:
                self._told[peer] = status
                self._hellos_sent += 1
                hello = Hello(
                    self._hellos_sent,
                    status,
                    journal.start_of(peer),
                    acknowledged.get(peer, 0),
                    journal.ballot.term,
                    journal.commit_index,
                    journal.term_at(journal.commit_index) or 0,
                )
                self._send(peer, hello)

    def hear(self, peer: int, hello: Hello) -> None:
        """Record a peer's Hello, unless a later one has arrived. Detect from it whether the local log is outdated."""
        if peer not in self._heard or self._heard[peer].number < hello.number:
            self._heard[peer] = hello
            if self._outdates_lone_voter(hello):
                self._outdated_by = peer

    def _outdates_lone_voter(self, hello: Hello) -> bool:
        """Return whether this broker is the only voter in its journal, and `hello` shows that the journal is outdated.

        A sole voter has all committed entries, so a peer that knows of later ones proves that the journal was restored
        from an old copy. The same is true if the peer leads in this term or a later one. Unlike other restored brokers,
        a sole voter cannot simply catch up, because it may already have committed entries of its own.
        """
        journal = self._journal
        if not self._is_lone_voter or journal.origin is None or journal.ballot.learning:
            return False
        return hello.status.origin == journal.origin and (
            self._knew_later_state(hello)
            or hello.commit_index > journal.last_index
            or (
                hello.commit_index > 0
                and journal.term_at(hello.commit_index) not in (None, hello.commit_term)
            )
            or (hello.status.leads and hello.term >= journal.ballot.term)
        )

    def forget(self, peer: int) -> None:
        """Forget the Hellos exchanged with a peer whose connection has closed."""
        self._heard.pop(peer, None)
        self._told.pop(peer, None)

    def members(self) -> list[int]:
        """Return the connected peers that have a journal of the same log."""
        origin = self._journal.origin
        return [peer for peer, hello in self._heard.items() if origin and hello.status.origin == origin]

    def compare_starts(self) -> int | None:
        """Record the peers' latest startups, and detect whether this broker's disk was restored from an old copy.

        Return a peer that proves the restore, or None. Such a peer remembers a startup or a log entry of this broker
        that is missing from this broker's disk. Observers run the check too, because the missing entries may have made
        them voters.
        """
        witness = None
        for peer in self.members():
            hello = self._heard[peer]
            self._journal.note_start(peer, hello.status.start)
            if self._knew_later_state(hello):
                witness = peer
            if self._knew_later_start(hello):
                self._count_start()
        return witness

    def _knew_later_state(self, hello: Hello) -> bool:
        return self._knew_later_start(hello) or hello.your_index > self._journal.last_index

    def _knew_later_start(self, hello: Hello) -> bool:
        own = self._journal.start_of(self._peers.node_id)
        return hello.your_start.number >= own.number and hello.your_start.id != own.id

    def note_conflict(self, conflict: Conflict, now: float) -> None:
        """Record that a leader's log conflicts with this broker's log, and check whether the split is permanent."""
        learners = (id for id, each in self._statuses().items() if each.learning)
        self._has_diverged |= self.divergence.note(conflict, learners, self._peers.voters, now)

    def refusal(self) -> StartError | None:
        """Return the error that prevents this broker from being part of the cluster, or None."""
        node_id, voters, statuses = self._peers.node_id, self._peers.voters, self._statuses()
        if self._outdated_by is not None:
            return StartError(
                f"{self._folder} is an old copy from when this broker was the only voter, and broker "
                f"{self._outdated_by} has a newer log. Remove that folder so that this broker joins the "
                "others. If none of the other brokers is a voter, also recover the cluster from the most "
                "recent of their data directories (`kbroker recover --data-dir DIR`)"
            )
        if self._has_diverged:
            return StartError(
                f"{self._folder} contains committed entries that the log of "
                f"{forming.brokers(self.divergence.holders)} does not have, because some voters were "
                "started from outdated copies of their data directories. To keep this broker's metadata "
                "log, stop all brokers and recover the cluster from its data directory "
                "(`kbroker recover --data-dir DIR`). To keep the other "
                "brokers' log instead, check whether clients have written to this broker since the logs "
                "diverged. If so, start this broker on an empty data directory. If no client has, remove that "
                "folder so that this broker joins the others"
            )
        no_log = not self._may_form and forming.has_no_log(node_id, voters, statuses)
        if no_log and self._has_heard_all(ALONE_LISTEN_SECONDS):
            return self._damage or StartError(
                f"the data directory has been used before, but neither {self._folder} nor another broker has "
                "a metadata log with its topics. First start another broker of the original cluster, or "
                f"restore that folder. If neither is possible, remove {MARKER_FILE} from the data directory, "
                "and start this broker once as a standalone broker so that it adopts the partitions"
            )
        why = forming.refusal(node_id, voters, statuses, self._folder)
        return None if why is None else StartError(why)

    def source(self) -> forming.Source | None:
        """Return the broker that provides this broker's first snapshot, or None if this broker must still wait."""
        source = forming.source(self._peers.node_id, self._peers.voters, self._statuses())
        founds = source is not None and source.broker == self._peers.node_id
        return None if founds and (self.is_listening or self._unheard_witnesses()) else source

    def _unheard_witnesses(self) -> frozenset[int]:
        return self._witnesses.difference(self._statuses())

    def found(self) -> None:
        """Create the Raft journal of a new cluster, starting from this broker's standalone state if it has one."""
        if self._alone is not None:
            state, index = self._alone.state, self._alone.status.index
        else:
            named = filter(None, (self._statuses()[founder].cluster_id for founder in self._peers.voters))
            state, index = ClusterState(), 1
            state.apply(FormCluster(next(named, None) or uuid_text(new_uuid(self._random))))
        origin = Origin(
            state.cluster_id, self._random.getrandbits(62), self._peers.voters.ids, self._peers.node_id
        )
        self._journal.begin(origin, first_snapshot(state, index, FIRST_TERM), learning=False)
        self._alone = None
        self._count_start()
        logger.info(
            "cluster formed", cluster=origin.cluster_id, voters=len(origin.voters), topics=len(state.topics)
        )

    def join(self, sender: int, snapshot: Snapshot) -> bool:
        """Create the Raft journal from a peer's snapshot. Return False if `sender` is no longer the broker to copy from."""
        source = self.source()
        if source is None or source.broker != sender or self.refusal():
            return False
        origin = self._heard[sender].status.origin
        assert origin is not None
        self._journal.begin(origin, snapshot, learning=source.learning)
        self._count_start()
        role = "learner" if source.learning else "voter"
        logger.info("cluster joined", cluster=origin.cluster_id, through=sender, role=role)
        return True

    def waiting_for(self) -> str:
        """Return a message that explains why no leader is elected yet, and why each missing voter is missing."""
        peers, statuses = self._peers, self._statuses()
        voters = forming.present_voters(peers.voters, peers.node_id, statuses)
        missing = [
            f"broker {voter} is missing ({'it does not answer' if voter in peers.connected else peers.why_missing(voter)})"
            for voter in voters
            if voter not in statuses
        ]
        if not voters and not peers.connected:
            missing.append(f"no broker has responded ({peers.why_missing(NO_BROKER)})")
        unheard = self._unheard_witnesses()
        if unheard and not missing and forming.has_no_log(peers.node_id, voters, statuses):
            return (
                f"a new cluster cannot be formed without {forming.brokers(unheard)}, which may have an "
                "earlier cluster's log. Start all brokers, or lower kbroker.cluster.founding.brokers"
            )
        return "; ".join([forming.obstacle(voters, statuses), *missing])

    def _count_start(self) -> None:
        node_id = self._peers.node_id
        known = [self._journal.start_of(node_id), *(self._heard[peer].your_start for peer in self.members())]
        self._journal.note_start(node_id, Start(max(start.number for start in known) + 1, self.start_id))

    def _statuses(self) -> dict[int, RaftStatus]:
        heard = {peer: hello.status for peer, hello in self._heard.items()}
        return heard | {self._peers.node_id: self._status()}

    def _status(self) -> RaftStatus:
        origin, ballot = self._journal.origin, self._journal.ballot
        if origin is None:
            return RaftStatus(self._cluster_id, ran_alone=self._alone is not None, may_form=self._may_form)
        return RaftStatus(
            origin.cluster_id,
            origin,
            elected=ballot.term > FIRST_TERM or ballot.learning,
            leads=self._leads,
            learning=ballot.learning,
            start=self._journal.start_of(self._peers.node_id),
            voters=self._peers.voters.ids,
        )

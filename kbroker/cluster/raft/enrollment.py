"""`Enrollment`: tells peers this broker's standing, learns theirs, and gives the broker its first journal.

It also finds out that a voter's disk went back in time. Each voter counts its starts on its disk, and the others keep
the latest on theirs. They also know which committed entries it had acknowledged.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cluster.commands import FormCluster
from kbroker.cluster.local import LocalLog
from kbroker.cluster.peers import Peers
from kbroker.cluster.raft import forming
from kbroker.cluster.raft.engine import Send
from kbroker.cluster.raft.format import FIRST_TERM, Origin, Snapshot, Start
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.machine import first_snapshot
from kbroker.cluster.raft.messages import Hello, Standing
from kbroker.cluster.state import ClusterState
from kbroker.errors import StartError
from kbroker.model import new_uuid, uuid_text
from kbroker.observe import logs
from kbroker.seams import Random

logger = logs.get_logger("cluster")


class Enrollment:
    """This broker's way into the Raft group. `alone` is the closed log of the time when it ran alone, if there is one."""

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
        damage: StartError | None,  # of the journal on the disk, which counts as missing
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
        self._damage = damage
        self._heard: dict[int, Hello] = {}  # the latest on each link
        self._told: dict[int, Standing] = {}
        self._hellos_sent = 0
        if journal.origin is not None:
            self._check(journal.origin)
            self._count_start()

    def _check(self, origin: Origin) -> None:
        if origin.voters != self._peers.voters.ids:
            raise StartError(
                f"{self._folder} belongs to a cluster whose voters are {forming.brokers(origin.voters)}, not "
                f"{forming.brokers(self._peers.voters)}: voters are fixed, so name those in kbroker.cluster.voters"
            )
        if self._cluster_id not in (None, origin.cluster_id):
            raise StartError(
                f"{self._folder} belongs to cluster {origin.cluster_id}, not {self._cluster_id}: "
                "use another data directory (--data-dir)"
            )

    def greet(self, *, leads: bool, acknowledged: Mapping[int, int]) -> None:
        """Send a Hello to each peer that does not know this broker's present standing."""
        standing = self._standing(leads=leads)
        for peer in sorted(self._peers.connected):
            if self._told.get(peer) != standing:
                self._told[peer] = standing
                self._hellos_sent += 1
                self._send(
                    peer,
                    Hello(
                        self._hellos_sent, standing, self._journal.start_of(peer), acknowledged.get(peer, 0)
                    ),
                )

    def hear(self, peer: int, hello: Hello) -> None:
        """Note a peer's standing."""
        if peer not in self._heard or self._heard[peer].number < hello.number:
            self._heard[peer] = hello

    def forget(self, peer: int) -> None:
        """Note that the link to a peer has ended."""
        self._heard.pop(peer, None)
        self._told.pop(peer, None)

    def members(self) -> list[int]:
        """Return the connected peers that have a journal of the same log."""
        origin = self._journal.origin
        return [peer for peer, hello in self._heard.items() if origin and hello.standing.origin == origin]

    def compare_starts(self) -> int | None:
        """Remember the other voters' starts. Return a peer that knew this voter in a later state than its disk holds."""
        journal, node_id, voters = self._journal, self._peers.node_id, self._peers.voters
        witness = None
        for peer in self.members():
            hello, own = self._heard[peer], journal.start_of(node_id)
            if peer in voters:
                journal.note_start(peer, hello.standing.start)
            if hello.your_start.number >= own.number and hello.your_start.id != own.id:
                self._count_start()
                witness = peer
            if hello.your_index > journal.last_index:
                witness = peer
        return witness if node_id in voters else None

    def refusal(self) -> StartError | None:
        """Return why this broker cannot be part of the cluster."""
        voters, standings = self._peers.voters, self._standings()
        if self._damage is not None and forming.has_no_log(voters, standings):
            return self._damage
        why = forming.refusal(self._peers.node_id, voters, standings, self._folder)
        return None if why is None else StartError(why)

    def source(self) -> forming.Source | None:
        """Return where this broker gets its first journal, or None while it must wait."""
        return forming.source(self._peers.node_id, self._peers.voters, self._standings())

    def found(self) -> None:
        """Begin the journal of a new cluster."""
        if self._alone is not None:
            state, index = self._alone.state, self._alone.status.index
        else:
            named = (each.cluster_id for each in self._standings().values() if each.cluster_id)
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
        """Begin the journal with a peer's snapshot. Return False if that peer is no longer the one to copy from."""
        source = self.source()
        if source is None or source.broker != sender or self.refusal():
            return False
        origin = self._heard[sender].standing.origin
        assert origin is not None
        self._journal.begin(origin, snapshot, learning=source.learning)
        self._count_start()
        role = (
            "learner" if source.learning else "voter" if self._peers.node_id in origin.voters else "observer"
        )
        logger.info("cluster joined", cluster=origin.cluster_id, through=sender, role=role)
        return True

    def waiting_for(self) -> str:
        """Return what the election of a leader waits for, and why each missing voter is missing."""
        peers, standings = self._peers, self._standings()
        missing = [
            f"broker {voter} is missing ({'it does not answer' if voter in peers.connected else peers.why_missing(voter)})"
            for voter in peers.voters
            if voter not in standings
        ]
        return "; ".join([forming.obstacle(peers.voters, standings), *missing])

    def _count_start(self) -> None:
        node_id = self._peers.node_id
        known = [self._journal.start_of(node_id), *(self._heard[peer].your_start for peer in self.members())]
        self._journal.note_start(node_id, Start(max(start.number for start in known) + 1, self.start_id))

    def _standings(self) -> dict[int, Standing]:
        heard = {peer: hello.standing for peer, hello in self._heard.items() if peer in self._peers.voters}
        return heard | {self._peers.node_id: self._standing(leads=False)}

    def _standing(self, *, leads: bool) -> Standing:
        origin, ballot = self._journal.origin, self._journal.ballot
        if origin is None:
            return Standing(self._cluster_id, ran_alone=self._alone is not None, may_form=self._may_form)
        return Standing(
            origin.cluster_id,
            origin,
            elected=ballot.term > FIRST_TERM or ballot.learning,
            leads=leads,
            learning=ballot.learning,
            start=self._journal.start_of(self._peers.node_id),
        )

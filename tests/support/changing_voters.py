"""A `Group` whose voters change: all brokers are linked and registered, and leases and commits are checked as it runs."""

from __future__ import annotations

import itertools
from math import inf
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.model import Endpoint
from tests.support.raft import Group, ProposalOutcome


def endpoint_of(id):
    return Endpoint("INTERNAL", f"broker-{id}", 9093, "PLAINTEXT")


def registration(id, level=features.LEVEL):
    return c.RegisterBroker(
        id, UUID(int=id), UUID(int=id), [endpoint_of(id)], feature_level=level, fenced=True
    )


class ChangingGroup(Group):
    """Brokers 0 to `brokers` - 1, of which the first `voters` found the cluster. Broker 0 leads."""

    def __init__(self, brokers, voters=3, seed=0):
        super().__init__(voters, seed)
        self.ids = range(brokers)
        self.elected_at = {}  # per term
        self.confirmed_at = {}  # per term: the latest
        self.silent_since = {}  # per term: the start of the silence that its leader counts
        self.committed_terms = {}  # per index
        self.formed().start(*self.ids[voters:])
        self.until(lambda: all(self[id].applied_index for id in self.ids))
        for id in self.ids:
            self.commit(id, registration(id))
        self.run(0.5)

    def voters_of(self, id):
        return self.processes[id].voters.ids

    def promote(self, id, through=None):
        self[self.leader if through is None else through].promote(id, outcome := ProposalOutcome())
        return outcome

    def demote(self, id, through=None):
        self[self.leader if through is None else through].demote(id, outcome := ProposalOutcome())
        return outcome

    def settle(self, outcome):
        """Wait until a change has succeeded, and all have heard of it."""
        self.until(lambda: outcome.given)
        assert outcome.ok, outcome.error
        self.run(0.5)

    def pass_lead(self, to):
        self[self.leader].hand_over(lambda: None, to=[to])
        self.until(lambda: self.leader == to)
        self.run(0.5)

    def keep_apart(self, *sides):
        """Lose all messages but those within a side. The links stay."""
        self.drop = lambda sender, to, message: not any(sender in side and to in side for side in sides)

    def _connect(self):
        for a, b in itertools.combinations(sorted(self.processes.keys() - self.isolated), 2):
            if b not in self.processes[a].connected:
                link = {a: 0, b: 0}
                for one, other in (a, b), (b, a):
                    self.processes[one].connected[other] = link
                    self.processes[one].tell_connected(other)

    def _happen(self, event):
        super()._happen(event)
        process = event.process
        log = process.log
        if self.processes.get(process.node_id) is not process or log._core is None:
            return
        index, term = log._machine.index, log._machine.term
        assert self.committed_terms.setdefault(index, term) == term, "two entries committed at one index"
        engine = log._core.engine
        if engine.leads:
            self.elected_at.setdefault(engine.term, self.now)
            later = (at for term, at in self.elected_at.items() if term > engine.term)
            assert log.confirmed_at <= min(later, default=inf), "a lease outlasts an election"
            self._check_silence(log, engine.term)

    def _check_silence(self, log, term):
        self.confirmed_at[term] = max(self.confirmed_at.get(term, -inf), log.confirmed_at)
        if log.leader == log._peers.node_id and log.predecessor is not None:
            self.silent_since.setdefault(term, self.now - log.predecessor.silence_seconds)
        for later, since in self.silent_since.items():
            earlier = (at for each, at in self.confirmed_at.items() if each < later)
            assert max(earlier, default=-inf) <= since, "a successor counts too much silence (rule F6)"

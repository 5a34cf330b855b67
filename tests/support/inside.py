"""The embedded broker in the test's own process: for tests that look at its node, or change what it is made of."""

from __future__ import annotations

from kbroker import testing
from kbroker.cluster.commands import SetDemotion


class Broker(testing.Broker):
    """Runs where `call` would bring it, from the start."""

    _inside = True


def demote(broker, reason):
    """Mark a single broker as the controller of a cluster marks a slow one."""

    def propose(node):
        [own] = node.cluster.state.brokers.values()
        node.cluster.propose(SetDemotion(own.id, own.epoch, reason, 1), lambda result, error: None)

    broker.call(propose)


def saturate(broker, monkeypatch):
    """Let two producers wait for a broker's disk from now on, and let the shortest wait count."""
    monkeypatch.setattr("kbroker.server.handlers.refusals.SATURATED_SECONDS_MIN", 1e-9)
    broker.call(lambda node: [node.directory.admission.ask(sender, 1 << 30) for sender in range(3)])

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

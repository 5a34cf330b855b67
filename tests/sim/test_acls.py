"""ACLs reach every broker of a cluster, also one that was away."""

import pytest

from kbroker.cluster.commands import AlterAcls
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode
from tests.sim.cluster import SimCluster
from tests.support.acls import AUTHORIZER, allow, creating, deleting


@pytest.mark.parametrize("wiped", [False, True])
def test_a_broker_that_was_away_serves_by_the_newest_acls(wiped):
    with SimCluster(3, options=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as sim:
        sim.start()
        sim.wait(sim.client.ask(sim[2], creating(allow("READ", "TOPIC", "old"))))
        sim[2].kill()
        if wiped:
            sim[2].wipe()
        sim.wait(sim.client.ask(sim[0], deleting()))
        sim.wait(sim.client.ask(sim[1], creating(allow("READ", "TOPIC", "new"))))

        sim.start()

        for broker in sim[2], sim[1], sim[0]:
            told = sim.wait(sim.client.metadata("old", "new", at=broker)).topics
            assert [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.TOPIC_AUTHORIZATION_FAILED] == [
                each.error_code for each in told
            ]


def test_a_snapshot_tells_which_acls_it_adds_and_removes():
    old, kept, new = (allow("READ", "TOPIC", name) for name in ("old", "kept", "new"))
    behind, ahead = ClusterState(), ClusterState()
    behind.apply(AlterAcls([old, kept]))
    ahead.apply(AlterAcls([new, kept]))

    change = behind.install(ahead.snapshot())

    assert ([new], [old]) == (change.acls_added, change.acls_removed)
    assert ahead.snapshot() == behind.snapshot()


@pytest.mark.parametrize("size, options, warnings", [(3, AUTHORIZER, 1), (3, {}, 0), (1, AUTHORIZER, 0)])
def test_a_cluster_with_acls_warns_of_links_without_tls(size, options, warnings):
    with SimCluster(size, options=options) as sim:
        sim.start()

        assert warnings == len(sim[0].lines("can act as a broker"))

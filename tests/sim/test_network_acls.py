"""ACLs for networks after an upgrade: no client is let in while a broker may ignore a denial."""

from unittest.mock import patch

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import AlterAcls
from kbroker.errors import ErrorCode as E
from kbroker.errors import StartError
from tests.sim.cluster import SimCluster
from tests.sim.old_registrations import leave_behind
from tests.support.acls import AUTHORIZER, allow, creating, deny

ALL = "0.0.0.0/0"  # holds the client
DENIAL = deny("ALL", "TOPIC", "denied", user="*", host=ALL)
PERMISSION = allow("ALL", "TOPIC", "allowed", user="*", host=ALL)
OPEN = allow("ALL", "TOPIC", "denied", user="*")


@pytest.fixture
def sim():
    """Three brokers, of which broker 2 has not returned since it ran an old version."""
    with SimCluster(3, options=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as sim:
        sim.start()
        leave_behind(sim, 2, features.NETWORK_ACLS - 1)
        yield sim


def visible(sim, broker):
    told = sim.wait(sim.client.metadata("allowed", "denied", at=broker)).topics
    return [each.name for each in told if each.error_code != E.TOPIC_AUTHORIZATION_FAILED]


def create(sim, *acls):
    return sim.wait(sim.client.ask(sim[0], creating(*acls))).results


def test_the_first_network_locks_out_the_versions_that_would_ignore_it(sim):
    assert [0, 0, 0] == [each.error_code for each in create(sim, OPEN, DENIAL, PERMISSION)]
    sim.run(0.5)
    assert ["allowed"] == visible(sim, sim[0]) == visible(sim, sim[1])

    with (
        patch.object(features, "LEVEL", features.NETWORK_ACLS - 1),
        pytest.raises(StartError, match="the cluster uses feature level 10"),
    ):
        sim.start(sim[2])


def test_a_permission_that_an_old_version_stored_is_activated_and_logged(sim):
    sim.propose(sim[0], AlterAcls([OPEN, DENIAL, PERMISSION]))
    sim.run(0.5)

    assert features.NETWORK_ACLS == sim[0].state.level_in_use
    assert ["allowed"] == visible(sim, sim[0]) == visible(sim, sim[1])
    [logged] = sim[1].lines("stored permission for a network")
    assert "allowed" in str(logged)


def test_a_malformed_network_activates_nothing(sim):
    sim.propose(sim[0], AlterAcls([allow("ALL", "TOPIC", "allowed", host="10.0.0.0/33")]))
    sim.run(0.5)

    assert ["denied"] == visible(sim, sim[0])
    assert sim[0].state.level_in_use < features.NETWORK_ACLS

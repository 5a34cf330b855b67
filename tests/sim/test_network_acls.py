"""ACLs for networks in a rolling upgrade: no client is let in while a broker may ignore a denial."""

from unittest.mock import patch

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import AlterAcls, UnregisterBroker
from kbroker.errors import ErrorCode as E
from kbroker.errors import StartError
from tests.sim.cluster import SimCluster
from tests.support.acls import AUTHORIZER, allow, creating, deleting, deny

ALL = "0.0.0.0/0"  # holds the client
DENIAL = deny("ALL", "TOPIC", "denied", user="*", host=ALL)
PERMISSION = allow("ALL", "TOPIC", "allowed", user="*", host=ALL)
OPEN = allow("ALL", "TOPIC", "denied", user="*")


@pytest.fixture
def sim():
    """Three brokers, of which broker 2 has an older version."""
    with SimCluster(3, options=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as sim:
        sim.start()
        sim.stop(sim[2])
        start_older(sim, sim[2])
        sim.run(0.5)
        yield sim


def start_older(sim, broker):
    with patch.object(features, "LEVEL", features.NETWORK_ACLS - 1):
        sim.start(broker)


def restart(sim, broker):
    sim.stop(broker)
    sim.start(broker)
    sim.run(0.5)


def visible(sim, broker):
    told = sim.wait(sim.client.metadata("allowed", "denied", at=broker)).topics
    return [each.name for each in told if each.error_code != E.TOPIC_AUTHORIZATION_FAILED]


def create(sim, *acls):
    return sim.wait(sim.client.ask(sim[0], creating(*acls))).results


def test_a_network_is_refused_with_its_whole_request_until_the_last_broker_is_upgraded(sim):
    refused = create(sim, OPEN, DENIAL)

    assert ([E.UNSUPPORTED_VERSION] * 2, {}) == ([each.error_code for each in refused], sim[0].state.acls)
    assert "Upgrade or unregister broker 2" in refused[0].error_message

    restart(sim, sim[2])
    assert sim[0].state.level_in_use < features.NETWORK_ACLS, "the way back stays open"
    assert [0, 0, 0] == [each.error_code for each in create(sim, OPEN, DENIAL, PERMISSION)]
    sim.run(0.5)
    assert [["allowed"]] * 3 == [visible(sim, each) for each in sim.brokers]

    sim.stop(sim[2])
    with pytest.raises(StartError, match="the cluster uses feature level 10"):
        start_older(sim, sim[2])


@pytest.mark.parametrize("older_is", ["upgraded", "unregistered"])
def test_a_stored_denial_holds_at_once_and_a_stored_permission_when_no_older_broker_is_left(sim, older_is):
    sim.propose(sim[2], AlterAcls([OPEN, DENIAL, PERMISSION]))
    restart(sim, sim[0])

    assert [] == visible(sim, sim[0]) == visible(sim, sim[1])
    [announced] = sim[0].lines("will let clients in after the upgrade")
    assert "allowed" in str(announced)

    if older_is == "upgraded":
        restart(sim, sim[2])
    else:
        sim.stop(sim[2])
        sim.propose(sim[0], UnregisterBroker(2))
    sim.until(lambda: sim[0].state.level_in_use >= features.NETWORK_ACLS, 0.5)

    assert features.NETWORK_ACLS == sim[0].state.level_in_use  # the removal of a voter raises it further
    sim.run(0.5)
    assert ["allowed"] == visible(sim, sim[0]) == visible(sim, sim[1])
    assert 1 == len(sim[1].lines("stored permission for a network"))


def test_a_stored_permission_that_is_deleted_during_the_upgrade_never_lets_anybody_in(sim):
    sim.propose(sim[2], AlterAcls([PERMISSION, allow("ALL", "TOPIC", "allowed", host="10.0.0.0/33")]))

    [deleted] = sim.wait(sim.client.ask(sim[0], deleting(host_filter=ALL))).filter_results
    restart(sim, sim[2])

    assert (1, ["denied"]) == (len(deleted.matching_acls), visible(sim, sim[0]))
    assert sim[0].state.level_in_use < features.NETWORK_ACLS

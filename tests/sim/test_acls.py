"""ACLs reach every broker of a cluster, also one that was away."""

import pytest

from kbroker.cluster import snapshot
from kbroker.cluster.commands import AlterAcls, EnableNetworkAcls, UseLevel
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, KafkaError, StartError
from kbroker.protocol.messages.topics import CreatePartitionsRequest, CreatePartitionsTopic
from tests.sim.cluster import SimCluster
from tests.support.acls import AUTHORIZER, allow, creating, deleting

FIREWALLED = {"kbroker.cluster.allow.plaintext": "true"}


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


@pytest.mark.quick
def test_a_snapshot_tells_which_acls_it_adds_and_removes():
    old, kept, new = (allow("READ", "TOPIC", name) for name in ("old", "kept", "new"))
    behind, ahead = ClusterState(), ClusterState()
    behind.apply(AlterAcls([old, kept]))
    ahead.apply(AlterAcls([new, kept]))

    change = behind.install(ahead.snapshot())

    assert ([new], [old]) == (change.acls_added, change.acls_removed)
    assert ahead.snapshot() == behind.snapshot()


def test_a_snapshot_with_networks_in_use_has_a_version_that_older_brokers_refuse():
    behind, ahead = ClusterState(), ClusterState()
    ahead.apply(EnableNetworkAcls())

    assert [1, 2] == [snapshot.decode(each.snapshot()).version for each in (behind, ahead)]
    assert behind.install(ahead.snapshot()).level_changed


def test_a_single_broker_refuses_a_directory_that_uses_a_later_level():
    with SimCluster(1) as sim:
        sim.start()
        sim[0].node.cluster.propose(UseLevel(99), lambda *_: None)
        sim.run(1)
        sim.stop(sim[0])

        with pytest.raises(StartError, match="uses feature level 99"):
            sim.start()


@pytest.mark.parametrize(
    "size, options, warnings",
    [
        (3, AUTHORIZER | FIREWALLED, 1),
        (3, AUTHORIZER | {"super.users": "User:admin; User:ANONYMOUS"}, 1),
        (3, AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}, 1),
        (3, {}, 0),
        (1, AUTHORIZER, 0),
    ],
)
def test_a_cluster_with_acls_that_may_have_links_without_tls_warns_of_them(size, options, warnings):
    with SimCluster(size, options=options) as sim:
        sim.start()

        assert warnings == len(sim[0].lines("can act as a broker"))


def test_a_member_with_acls_and_a_link_without_tls_writes_nothing_and_starts_with_the_option_from_its_error():
    with SimCluster(3, options=AUTHORIZER | {"super.users": "User:admin;User:ANONYMOUS2"}) as sim:
        with pytest.raises(StartError, match=r"listener PLAINTEXT is PLAINTEXT.*bypass all ACLs") as refusal:
            sim.start()
        sim.run(1)
        assert [] == sim[0].files()

        for broker in sim.brokers:
            broker.options |= dict([str(refusal.value).rpartition(", set ")[2].split("=")])
        sim.start()

        with pytest.raises(KafkaError, match="TOPIC_AUTHORIZATION_FAILED"):
            sim.wait(sim.client.create_topic("t"))


def grow(client):
    request = CreatePartitionsRequest(topics=[CreatePartitionsTopic(name="t", count=2, assignments=None)])
    return client.call(request, lambda response: response.results[0])


@pytest.mark.parametrize(
    "change",
    [
        lambda client: client.create_topic("t"),
        lambda client: client.delete_topic("t"),
        lambda client: client.set_config("t", "retention.ms", "1"),
        grow,
    ],
    ids=["create", "delete", "configure", "grow"],
)
def test_a_principal_without_acls_adds_nothing_to_the_clusters_log(change):
    with SimCluster(3, options=AUTHORIZER | FIREWALLED) as sim:
        sim.start()
        sim.run(5)
        before = sim[0].node.cluster.status.index

        with pytest.raises(KafkaError) as denied:
            sim.wait(change(sim.client))
        sim.run(1)

        assert ErrorCode.TOPIC_AUTHORIZATION_FAILED == denied.value.code
        assert before == sim[0].node.cluster.status.index


@pytest.mark.parametrize("resource", [("CLUSTER",), ("TOPIC", "t")])
def test_a_principal_that_may_create_a_topic_is_checked_against_the_newest_state(resource):
    with SimCluster(3, options=AUTHORIZER | FIREWALLED) as sim:
        sim.start()
        log = sim[0].node.cluster
        log.propose(AlterAcls([allow("CREATE", *resource, user="ANONYMOUS")]), lambda *_: None)
        sim.run(5)
        before = log.status.index

        sim.wait(sim.client.create_topic("t", at=sim[0]))

        assert before + 2 == log.status.index  # a barrier and the command

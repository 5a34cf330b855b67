"""Brokers that start without an authorizer in a cluster that has ACLs."""

from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from kbroker.errors import StartError
from kbroker.node.stored_acls import check_enforced
from tests.sim.backups import backed_up, saved
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL
from tests.support.acls import AUTHORIZER, allow, creating, deleting

SECURED = AUTHORIZER | {"super.users": "User:ANONYMOUS"}
UNSECURED = dict.fromkeys(SECURED, "")
ACL = allow("READ", "TOPIC", "t")
REFUSAL = r"the cluster has ACLs.*Set authorizer\.class\.name=.*kbroker\.adopt\.without\.acls=true"
SIZES = [1, pytest.param(3, marks=pytest.mark.slow)]


def new_cluster(size, options):
    return SimCluster(size, voters=0 if size == 1 else size, options=options)


def restart(sim, broker, options):
    sim.stop(broker)
    broker.options |= options
    sim.start(broker)


@contextmanager
def restored(size, options):
    """Yield a cluster with `options` that was restored from the backup of a cluster with an ACL."""
    with backed_up(1, SECURED) as source:
        source.wait(source.client.ask(source[0], creating(ACL)))
        saved(source)
    with new_cluster(size, options | {"kbroker.restore.url": URL}) as sim:
        sim.store.objects.update(source.store.objects)
        sim.start()
        assert [ACL] == list(sim.newest.state.acls)
        yield sim


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    "fix", [SECURED, {"kbroker.adopt.without.acls": "true"}], ids=["authorizer", "override"]
)
def test_a_broker_that_would_ignore_the_acls_starts_only_with_a_fix_from_its_error(size, fix):
    with new_cluster(size, SECURED) as sim:
        sim.start()
        sim.wait(sim.client.ask(sim[0], creating(ACL)))

        with pytest.raises(StartError, match=REFUSAL):
            restart(sim, sim[0], UNSECURED)

        restart(sim, sim[0], fix)
        assert [ACL] == list(sim[0].state.acls)


@pytest.mark.slow
def test_a_broker_needs_no_authorizer_if_the_last_acl_was_deleted_while_it_was_down():
    with new_cluster(3, SECURED) as sim:
        sim.start()
        sim.wait(sim.client.ask(sim[0], creating(ACL)))
        sim.stop(sim[0])
        sim.wait(sim.client.ask(sim[1], deleting()))

        restart(sim, sim[0], UNSECURED)

        assert sim[0].serving


@pytest.mark.parametrize("size", SIZES)
def test_a_cluster_that_was_restored_without_an_authorizer_survives_its_restarts(size):
    with restored(size, {}) as sim:
        for options in ({}, {"kbroker.restore.url": ""}):
            for broker in sim.brokers:
                broker.power_cut()
                broker.options |= options
            sim.start()

        assert [ACL] == list(sim.newest.state.acls)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("options", [SECURED, {}], ids=["at the restore", "later"])
def test_a_restored_broker_that_has_had_an_authorizer_needs_it(size, options):
    with restored(size, options) as sim:
        if not options:
            restart(sim, sim[0], SECURED)
        sim[0].power_cut()

        with pytest.raises(StartError, match=REFUSAL):
            restart(sim, sim[0], UNSECURED)


@pytest.mark.slow
def test_a_new_disk_in_a_restored_cluster_does_not_allow_a_start_without_an_authorizer():
    with restored(3, SECURED) as sim:
        sim[0].kill()
        sim[0].wipe()

        with pytest.raises(StartError, match=REFUSAL):
            restart(sim, sim[0], UNSECURED | {"kbroker.restore.url": ""})


def test_a_broker_without_the_restore_option_joins_without_an_authorizer_only_during_the_restore():
    settings = Mock(
        node_id=1, authorizer_class_name="", kbroker_adopt_without_acls=False, kbroker_restore_url=""
    )
    state = Mock(acls=[ACL], brokers={0: Mock()}, is_restoring=True)
    unmarked = Mock(disk=Mock(exists=lambda path: False))

    check_enforced(settings, state, unmarked)

    state.is_restoring = False
    with pytest.raises(StartError, match=REFUSAL):
        check_enforced(settings, state, unmarked)

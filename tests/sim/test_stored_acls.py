"""Brokers that start without an authorizer in a cluster that has ACLs."""

from contextlib import contextmanager

import pytest

from kbroker.bucket import layout
from kbroker.errors import StartError
from tests.sim.backups import backed_up, saved, write
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL
from tests.support.acls import AUTHORIZER, allow, creating, deleting

SECURED = AUTHORIZER | {"super.users": "User:ANONYMOUS"}
UNSECURED = dict.fromkeys(SECURED, "")
ACL = allow("READ", "TOPIC", "t")
REFUSAL = r"the cluster has ACLs.*Set authorizer\.class\.name=.*kbroker\.adopt\.without\.acls=true"
BACKUP_REFUSAL = REFUSAL.replace("the cluster", "the backup")
OVERRIDE = {"kbroker.adopt.without.acls": "true"}
FIXES = pytest.mark.parametrize("fix", [SECURED, OVERRIDE], ids=["authorizer", "override"])
SIZES = [1, pytest.param(3, marks=pytest.mark.slow)]


def new_cluster(size, options):
    return SimCluster(size, voters=0 if size == 1 else size, options=options)


def restart(sim, broker, options):
    sim.stop(broker)
    broker.options |= options
    sim.start(broker)


@contextmanager
def restoring(size, options):
    """Yield a stopped cluster with `options` that will restore the backup of a cluster with an ACL and a record."""
    with backed_up(1, SECURED) as source:
        source.wait(source.client.ask(source[0], creating(ACL)))
        write(source, b"private")
        saved(source)
    with new_cluster(size, options | {"kbroker.restore.url": URL}) as sim:
        sim.store.objects.update(source.store.objects)
        yield sim


def downloaders(sim):
    """Return the brokers that have read records from the bucket."""
    return {broker for broker, _, name in sim.store.requests if layout.data_number(name)}


@pytest.mark.parametrize("size", SIZES)
@FIXES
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
@FIXES
def test_a_backup_with_acls_is_refused_before_the_download_and_restored_with_a_fix_from_the_error(size, fix):
    with restoring(size, {}) as sim:
        with pytest.raises(StartError, match=BACKUP_REFUSAL):
            sim.start()
        sim.run(60)
        assert (set(), []) == (downloaders(sim), [each for each in sim.brokers if each.serving])

        for broker in sim.brokers:
            broker.kill()
            broker.options |= fix
        sim.start()

        assert ([ACL], True) == (list(sim.newest.state.acls), bool(downloaders(sim)))


def test_a_refused_restore_has_not_begun():
    with restoring(1, {}) as sim:
        with pytest.raises(StartError, match=BACKUP_REFUSAL):
            sim.start()

        restart(sim, sim[0], {"kbroker.restore.url": ""})

        assert None is sim[0].state.restored


@pytest.mark.slow
def test_a_broker_that_has_read_an_older_point_without_acls_takes_no_part_in_the_restore_of_a_newer_one():
    with backed_up(1) as source:
        saved(source)
    with restoring(3, SECURED) as sim:
        late, older, newer = sim[2], source.store.objects, dict(sim.store.objects)

        def show_point(broker, operation, name):
            sim.store.objects.clear()
            sim.store.objects.update(older if broker == late.name else newer)

        sim.store.on_request.append(show_point)
        late.options |= UNSECURED
        for broker in sim.brokers:
            broker.start()
        sim.until(lambda: any(broker == late.name for broker, _, _ in sim.store.requests))
        late.pause()
        sim.until(lambda: sim[0].state.is_restoring)
        late.resume()

        with pytest.raises(StartError, match=BACKUP_REFUSAL):
            sim.start()
        assert late.name not in downloaders(sim)


@FIXES
def test_a_directory_with_the_marker_that_version_0_25_wrote_after_a_restore_opens(fix):
    with restoring(1, SECURED) as sim:
        sim.start()
        sim.stop()
        sim[0].disk.open(f"{DATA_DIR}/.acls-enforced", create=True).close()

        sim[0].options |= UNSECURED | fix
        sim.start()

        assert [b"private"] == list(sim[0].records("t", 0).values())


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("url", [URL, ""], ids=["with --restore", "without --restore"])
def test_a_cluster_that_was_restored_without_an_authorizer_needs_the_override_at_every_start(size, url):
    with restoring(size, OVERRIDE) as sim:
        sim.start()

        with pytest.raises(StartError, match=REFUSAL):
            restart(sim, sim[0], {"kbroker.adopt.without.acls": "false", "kbroker.restore.url": url})

        restart(sim, sim[0], OVERRIDE)
        assert [ACL] == list(sim[0].state.acls)

"""A broker that runs alone does not start afresh if its volume, its metadata log or its journal is missing."""

import re
import shlex
from contextlib import contextmanager
from itertools import count

import pytest

from kbroker.bucket import layout
from kbroker.errors import StartError
from kbroker.node.restore.own_bucket import PATIENCE_SECONDS
from kbroker.storage.identity import MARKER_FILE
from kbroker.storage.journal.format import FILES as JOURNAL_FILES
from tests.sim.backups import OPTIONS, backed_up, saved, write
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL

OPEN = {"kbroker.cluster.open": "true"}
# The options that the Helm chart sets for one broker.
CHART = OPEN | {
    "kbroker.cluster.seed": "127.0.9.9:9092",
    "kbroker.cluster.voter.count": "1",
    "kbroker.cluster.founding.brokers": "1",
}
WITHOUT_FSYNC = {"kbroker.fsync.before.ack": "false"}
alone = pytest.mark.parametrize("options", [{}, OPEN, CHART], ids=["standalone", "open", "chart"])


def refusal(sim, match):
    """Return the error of a start that is refused, and refused again."""
    for _ in range(2):
        with pytest.raises(StartError, match=match) as raised:
            sim.start(sim[0])
        sim.until(lambda: not sim[0].running)
    return str(raised.value)


def values(sim):
    sim.start()
    return sim.wait(sim.client.values("t"))


def run_advice(broker, error):
    """Run the `rm` or `touch` command that the error suggests."""
    command, *paths = shlex.split(re.search(r"run `(.*?)`", error)[1])
    for path in paths:
        if command == "rm":
            broker.disk.remove(path)
        else:
            assert "touch" == command
            broker.disk.open(path, create=True).close()


@contextmanager
def with_record(options, size=1):
    with SimCluster(size, voters=0 if size == 1 else size, options=options) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[list(range(size))]))
        write(sim, b"a")
        yield sim


@contextmanager
def unmounted(options):
    """Yield a stopped broker with restore points and an empty disk, and its former disk."""
    with backed_up(1, options) as sim:
        write(sim, b"a")
        saved(sim)
        sim.stop()
        volume = sim[0].copy_disk()
        sim[0].wipe()
        yield sim, volume


def grow(sim):
    """Add a second broker that joins through the first."""
    seed = {"kbroker.cluster.open": "false", "kbroker.cluster.seed": f"{sim[0].ip}:{sim[0].port}"}
    sim.start(sim.add_broker(seed))


# -- an empty directory next to restore points


@alone
def test_an_empty_directory_next_to_restore_points_is_refused_until_the_volume_is_mounted(options):
    with unmounted(options) as (sim, volume):
        refusal(sim, f"{URL} has restore points up to 20.*Mount the broker's volume")
        assert options or [] == sim[0].files()

        sim[0].restore(volume)

        assert [b"a"] == values(sim)
        saved(sim)


@alone
@pytest.mark.parametrize("restores", [True, False])
def test_the_refused_directory_takes_the_suggested_restore_or_the_suggested_prefix(options, restores):
    with unmounted(options) as (sim, _):
        error = refusal(sim, "has restore points")
        source, prefix = re.search(r"`--restore (\S+) --set kbroker.bucket.url=(\S+)`", error).groups()
        assert error.endswith(f"set only kbroker.bucket.url={prefix}")

        sim[0].options |= {"kbroker.bucket.url": prefix, "kbroker.restore.url": source * restores}
        sim.start()

        assert restores == ("t" in sim[0].state.topics)
        saved(sim, sim.store.places[prefix])


def test_a_failed_restore_does_not_lift_the_refusal():
    with unmounted({}) as (sim, _):
        sim[0].options |= {"kbroker.bucket.url": "", "kbroker.restore.url": "s3://simulated/typo"}
        refusal(sim, "typo")

        sim[0].options |= {"kbroker.bucket.url": URL, "kbroker.restore.url": ""}

        refusal(sim, "has restore points")


@pytest.mark.parametrize("options", [{}, CHART], ids=["standalone", "chart"])
def test_a_damaged_restore_point_is_evidence_too(options):
    with unmounted(options) as (sim, _):
        sim.store.objects[layout.point_name(99)] = b"damaged"

        refusal(sim, "has restore points, so")


@pytest.mark.parametrize("fault", ["hangs", "fails"])
def test_a_first_start_continues_if_the_bucket_does_not_respond(fault):
    with SimCluster(1, voters=0, options=OPTIONS) as sim:
        sim.store.objects[layout.point_name(1)] = b""
        began = sim.now
        sim[0].start()
        if fault == "hangs":
            sim[0].threads.pool("first-start", 1).delay = lambda: 1000
        else:
            sim.store.faults["down"] = 1

        sim.start()

        assert (fault == "hangs") * PATIENCE_SECONDS == pytest.approx(sim.now - began, abs=0.5)
        assert 1 == len(sim[0].lines("without checking its bucket"))


@alone
def test_only_the_first_start_asks_the_bucket_and_only_once(options):
    with SimCluster(1, voters=0, options=OPTIONS | options) as sim:
        early = []
        sim.store.on_request.append(lambda _, operation, name: sim[0].serving or early.append(operation))
        sim.start()
        assert (["list"], []) == (early, sim[0].lines("without checking"))
        saved(sim)

        sim[0].kill()
        sim.start()

        assert ["list"] == early


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [False, True])
def test_a_founder_with_a_new_disk_joins_its_cluster_even_if_it_starts_first(is_first):
    with backed_up(1, OPEN) as sim:
        grow(sim)
        grow(sim)
        sim.until(lambda: len(sim[0].node.cluster.committed_voters) == 3, 200)
        saved(sim)
        sim.stop(*(sim.brokers if is_first else [sim[0]]))
        sim[0].wipe()

        sim.start(sim[0])

        assert is_first != ("t" in sim[0].state.topics)


@pytest.mark.slow
def test_one_pod_is_refused_next_to_the_restore_points_of_several_brokers():
    with backed_up(3) as source:
        saved(source)
    with SimCluster(1, voters=0, options=OPTIONS | CHART) as sim:
        sim.store.objects.update(source.store.objects)

        refusal(sim, "has restore points")


@pytest.mark.slow
def test_several_founders_are_not_refused_next_to_restore_points():
    with unmounted({}) as (source, _), SimCluster(3, options=OPTIONS) as sim:
        sim.store.objects.update(source.store.objects)

        sim.start()

        assert all(each.serving for each in sim.brokers)


def test_a_founder_that_others_may_join_is_not_refused_for_a_damaged_restore_point():
    with unmounted(OPEN) as (sim, _):
        sim.store.objects[layout.point_name(99)] = b"damaged"

        sim.start()

        assert sim[0].serving


def test_a_founder_that_another_broker_is_joining_is_not_refused():
    with unmounted(OPEN) as (sim, _):
        sim[0].start()

        grow(sim)

        sim.start()
        assert [] == sim[0].lines("has restore points")


def test_a_broker_without_a_bucket_does_not_mention_one():
    with with_record({}) as sim:
        assert [] == sim[0].lines("bucket")


# -- the metadata log


def test_a_founder_without_partitions_may_wait_for_its_cluster_without_the_folder():
    with SimCluster(1, voters=0, options=OPEN) as sim:
        sim.start()
        sim.stop()
        sim[0].remove("cluster")

        sim.start()

        assert sim[0].serving


@alone
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_a_directory_without_its_cluster_folder_is_refused_until_the_folder_is_back(options, ending):
    with with_record(options) as sim:
        sim.stop() if ending == "stop" else sim[0].kill()
        folder = f"{DATA_DIR}/cluster"
        sim[0].disk.rename(folder, "/moved")

        refusal(sim, "metadata log")

        if options:
            sim[0].remove("cluster")
        sim[0].disk.rename("/moved", folder)
        assert [b"a"] == values(sim)


@pytest.mark.parametrize("options", [{}, WITHOUT_FSYNC], ids=["fsync", "no fsync"])
def test_the_records_can_be_salvaged_as_the_error_says_and_are_then_protected_again(options):
    with with_record(options) as sim:
        for _ in range(2):
            sim.stop()
            sim[0].remove("cluster")

            run_advice(sim[0], refusal(sim, "Put the folder back"))

            assert [b"a"] == values(sim)


def test_a_pod_s_records_can_be_salvaged_as_its_error_says():
    with with_record(CHART) as sim:
        sim.stop()
        sim[0].remove("cluster")
        refusal(
            sim, f"remove {MARKER_FILE} from the data directory, and start this broker once as a standalone"
        )
        for name in CHART:
            del sim[0].options[name]
        refusal(sim, "Put the folder back")

        sim[0].remove(MARKER_FILE)

        assert [b"a"] == values(sim)


def test_an_emptied_cluster_folder_is_refused_too():
    with with_record({}) as sim:
        sim.stop()
        for name in sim[0].files("cluster/*"):
            sim[0].remove(name)

        refusal(sim, "Put the folder back")


@pytest.mark.parametrize("options", [{}, CHART], ids=["standalone", "chart"])
def test_a_directory_without_partitions_is_refused_too_but_accepts_a_restore(options):
    with unmounted({}) as (source, _), SimCluster(1, voters=0, options=options) as sim:
        sim.store.objects.update(source.store.objects)
        sim.start()
        sim.stop()
        sim[0].remove("cluster")
        refusal(sim, "metadata log")

        sim[0].options["kbroker.restore.url"] = URL

        assert [b"a"] == values(sim)


def test_restore_flags_do_not_lift_the_refusal_of_a_directory_with_records():
    with with_record({}) as sim:
        sim.stop()
        sim[0].remove("cluster")
        sim[0].options["kbroker.restore.url"] = URL

        refusal(sim, "Put the folder back")


def test_a_directory_of_an_earlier_release_is_protected_from_its_next_start():
    with with_record({}) as sim:
        sim.stop()
        sim[0].remove(MARKER_FILE)

        sim.start()

        assert sim[0].disk.exists(f"{DATA_DIR}/{MARKER_FILE}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "keep"),
    [
        ({}, "none"),
        ({}, "torn"),
        (WITHOUT_FSYNC, "none"),
        (WITHOUT_FSYNC, "all"),
        (CHART, "none"),
        (CHART, "torn"),
    ],
)
def test_no_power_cut_in_the_first_start_leads_to_a_refusal(options, keep):
    for point in count():
        with SimCluster(1, voters=0, seed=point, options=OPTIONS | options) as sim:
            broker, left = sim[0], iter(range(point))
            broker.power_cut_at(lambda operation, path, left=left: next(left, None) is None, keep)
            broker.start()
            sim.until(lambda broker=broker: broker.serving or not broker.running)
            if has_served := broker.serving:
                assert broker.files(MARKER_FILE)
                broker.power_cut(keep)
            broker.mend_disk()

            sim.start()

            if has_served:
                break
    assert point > 10


def test_without_fsync_a_marker_file_that_outlives_the_first_metadata_log_is_no_reason_to_refuse():
    with SimCluster(1, voters=0, options=WITHOUT_FSYNC) as sim:
        sim.start()
        sim[0].disk.sync_dir(DATA_DIR)
        sim[0].power_cut("none")
        assert ([MARKER_FILE], []) == (sim[0].files(MARKER_FILE), sim[0].files("cluster/*"))

        sim.start()


# -- the journal


def kill_with_journal(sim):
    sim.wait(sim.client.create_topic("other", replicas=[[0]]))
    while not sim[0].node.directory.identity.journal_id:
        both = [sim.spawn(sim.client.produce("other", 0, b"b")), sim.spawn(sim.client.produce("t", 0, b"a"))]
        for each in both:
            sim.wait(each)
    write(sim, b"last")
    sim[0].kill()


@alone
@pytest.mark.parametrize("names", [JOURNAL_FILES, JOURNAL_FILES[1:]], ids=["both", "second"])
def test_a_crashed_broker_without_its_journal_is_refused_until_the_files_are_back(options, names):
    with with_record(options) as sim:
        kill_with_journal(sim)
        for name in names:
            sim[0].disk.rename(f"{DATA_DIR}/{name}", f"/{name}")
        before = {name: sim[0].read(name) for name in sim[0].files()}

        refusal(sim, f"is missing {' and '.join(names)}. The journal")

        assert before == {name: sim[0].read(name) for name in sim[0].files()}
        for name in names:
            sim[0].disk.rename(f"/{name}", f"{DATA_DIR}/{name}")
        assert b"last" == values(sim)[-1]


@pytest.mark.parametrize(
    ("before", "after"), [({}, {}), (CHART, {}), ({}, OPEN)], ids=["standalone", "chart", "opened"]
)
def test_a_lost_journal_can_be_given_up_as_the_error_says(before, after):
    with with_record(before) as sim:
        kill_with_journal(sim)
        for name in JOURNAL_FILES:
            sim[0].remove(name)
        sim[0].options |= after

        run_advice(sim[0], refusal(sim, "Put the journal's files back"))

        assert b"a" == values(sim)[0]
        assert sim[0].lines("journal damaged")


@pytest.mark.slow
@pytest.mark.parametrize("metadata_log", ["intact", "missing", "damaged"])
def test_a_member_of_a_cluster_gets_the_records_of_its_lost_journal_from_the_others(metadata_log):
    with with_record({}, size=3) as sim:
        kill_with_journal(sim)
        for name in JOURNAL_FILES:
            sim[0].remove(name)
        if metadata_log == "missing":
            sim[0].remove("cluster")
        elif metadata_log == "damaged":
            sim[0].flip_bit("cluster/raft.journal", 0)

        sim.start()

        sim.until(lambda: b"last" in sim[0].records("t", 0).values())


@pytest.mark.slow
def test_the_only_voter_is_not_refused_without_its_journal_if_another_broker_has_joined():
    with with_record(OPEN) as sim:
        grow(sim)
        kill_with_journal(sim)
        sim[0].remove(JOURNAL_FILES[0])

        sim.start()

        assert ((0,), True) == (sim[0].voters, bool(sim[0].lines("journal damaged")))


@pytest.mark.slow
def test_a_recovered_member_that_continues_alone_needs_its_journal():
    with with_record({}, size=3) as sim:
        kill_with_journal(sim)
        sim.stop(sim[1], sim[2])
        sim[0].recover()
        sim[0].remove(JOURNAL_FILES[0])
        sim[0].options["kbroker.cluster.voters"] = ""

        refusal(sim, "Put the journal's files back")

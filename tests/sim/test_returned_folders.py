"""A partition's folder is missing after a crash. The operator puts it back, as docs/broker-down.md describes."""

import pytest

from tests.sim.backups import accept_loss, ask, backed_up, saved, write
from tests.sim.broker import DATA_DIR
from tests.sim.checks.points import Saved
from tests.sim.tiered import numbered, tiered

FOLDER, AWAY = f"{DATA_DIR}/t-0", "/away"
RECOVERY_POINTS = "recovery-point-offset-checkpoint"
# With a journal, the newest records may be only in its entries, which the first startup puts aside.
NO_JOURNAL = {"kbroker.journal.bytes": "0"}


def plain(size):
    return backed_up(size, NO_JOURNAL, replicas=[[0]])


def unsealed(size):
    return tiered(size, NO_JOURNAL, {"internal.segment.bytes": "100000"}, replicas=[[0]])


def move(broker, source, target):
    broker.disk.rename(source, target)
    for folder in (DATA_DIR, "/"):
        broker.disk.sync_dir(folder)


def crash_and_start_without_folder(sim, *, is_checkpointed=True):
    write(sim, *numbered(10))
    saved(sim)
    if is_checkpointed:
        sim.stop(sim[0])
        sim.start(sim[0])
    write(sim, *numbered(15, 10))
    saved(sim)
    sim[0].kill()
    move(sim[0], FOLDER, AWAY)
    sim.start(sim[0])
    sim.run(5)
    assert sim[0].lines("only replicas are lost")


def assert_intact(sim):
    sim.start(sim[0])
    sim.run(5)
    assert numbered(15) == sim.wait(sim.client.values("t"))
    assert (0, []) == (ask(sim).error_code, sim[0].lines("log damaged"))
    assert numbered(15) == Saved(sim.store.objects).values("t")
    assert 15 == sim.wait(sim.client.produce("t", 0, b"next"))


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("cluster", [plain, unsealed])
def test_a_returned_folder_is_recovered_although_the_last_stop_was_clean(cluster, size):
    with cluster(size) as sim:
        crash_and_start_without_folder(sim)
        sim.stop(sim[0])

        move(sim[0], AWAY, FOLDER)

        assert_intact(sim)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_checkpointed", [True, False])
@pytest.mark.parametrize("cluster", [plain, unsealed])
@pytest.mark.parametrize("interim", [3, 20])
def test_the_manuals_steps_replace_a_new_folder_with_the_original(cluster, is_checkpointed, size, interim):
    with cluster(size) as sim:
        crash_and_start_without_folder(sim, is_checkpointed=is_checkpointed)
        accept_loss(sim)
        write(sim, *[b"in the meantime"] * interim)
        saved(sim)
        sim.stop(sim[0])

        sim[0].remove("t-0")
        move(sim[0], AWAY, FOLDER)
        sim[0].remove(RECOVERY_POINTS)

        assert_intact(sim)


def test_a_returned_folder_is_backed_up_again_without_a_new_record():
    with plain(1) as sim:
        write(sim, *numbered(15))
        sim.stop(sim[0])
        move(sim[0], FOLDER, AWAY)
        sim.start(sim[0])
        accept_loss(sim)
        assert [] == sim.wait(sim.client.values("t"))
        assert 0 == ask(sim).error_code
        sim.stop(sim[0])

        move(sim[0], AWAY, FOLDER)

        assert_intact(sim)


def test_a_returned_first_segment_is_backed_up_again():
    with backed_up(1, NO_JOURNAL, config={"internal.segment.bytes": "1024"}) as sim:
        values = [bytes([number]) * 400 for number in range(6)]
        for value in values:
            write(sim, value)
        sim.stop(sim[0])
        move(sim[0], f"{FOLDER}/{0:020}.log", AWAY)
        sim.start(sim[0])
        assert 0 == ask(sim).error_code
        assert values[2:] == Saved(sim.store.objects).values("t")
        sim.stop(sim[0])

        move(sim[0], AWAY, f"{FOLDER}/{0:020}.log")
        sim.start(sim[0])

        assert 0 == ask(sim).error_code
        assert values == Saved(sim.store.objects).values("t")

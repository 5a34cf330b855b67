"""A topic whose tiering was switched off in Kafka's two steps stays in the backup."""

import pytest

from kbroker.config.tiering import COPY_DISABLE, DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE
from tests.sim.backups import RARELY, ask, backed_up, status, write
from tests.sim.borrowing import restore
from tests.sim.tiered import numbered, offloaded, partition_of, tiered

SWITCHED_OFF = {COPY_DISABLE: "true", DELETE_ON_DISABLE: "true"}


def configure(sim, *pairs):
    for name, value in pairs:
        sim.wait(sim.client.set_config("t", name, value))


def test_a_restore_has_the_local_and_the_later_records():
    with tiered() as sim:
        offloaded(sim, *numbered(10))
        configure(
            sim, ("local.retention.bytes", "-2"), *SWITCHED_OFF.items(), (REMOTE_STORAGE_ENABLE, "false")
        )
        write(sim, *numbered(12, 10))
        assert ([], []) == (ask(sim).left_out_topics, sim[0].lines("left out"))

        restore(sim)

        assert numbered(12, 9) == sim.wait(sim.client.values("t"))


def test_a_change_that_leaves_a_topic_out_is_logged_once_and_the_topic_is_named():
    with backed_up(config=SWITCHED_OFF) as sim:
        configure(sim, (DELETE_ON_DISABLE, "false"), ("retention.ms", "100000"))

        assert 1 == len(sim[0].lines("topic left out of the backup"))
        assert (["t"], ["t"]) == (ask(sim).left_out_topics, status(sim).left_out_topics)


@pytest.mark.slow
def test_retention_by_disk_usage_spares_its_records_until_they_are_backed_up():
    options = RARELY | {"kbroker.retention.disk.percent": "50", "kbroker.retention.disk.min.age.ms": "0"}
    with backed_up(options=options, config=SWITCHED_OFF | {"internal.segment.bytes": "250000"}) as sim:
        ask(sim)
        sim[0].disk.capacity = 1 << 40
        write(sim, *[bytes(200_000)] * 5)
        sim[0].disk.capacity = 2 * (sim[0].disk.used() - 300_000)
        sim.run(8)
        assert 0 == partition_of(sim).start

        ask(sim)

        sim.until(lambda: partition_of(sim).start)

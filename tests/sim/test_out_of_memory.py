"""A broker that runs out of memory while it applies a metadata entry exits instead of skipping the entry."""

import pytest

from kbroker.cluster import commands as c
from kbroker.storage import health
from tests.sim.backups import RARELY, backed_up, write
from tests.support.out_of_memory import fail_once, out_of_memory
from tests.support.raft import ProposalOutcome, create


def fail_to_create_topic(broker):
    fail_once(broker.state, c.CreateTopics)
    broker.process.call_later(0, broker.node.cluster.propose, create("new"), ProposalOutcome())


@pytest.mark.parametrize("role", [pytest.param("single", marks=pytest.mark.quick), "controller", "follower"])
def test_the_broker_exits_without_a_restore_point_and_applies_the_entry_after_a_restart(role):
    with backed_up(1 if role == "single" else 3, RARELY) as sim:
        sim.until(lambda: sim.newest.state.backup.whole)
        write(sim, b"not backed up")
        broker = sim.others(sim.controller())[0] if role == "follower" else sim.controller()
        uploaders = []
        sim.store.on_stored.append(lambda uploader, name: uploaders.append(uploader))

        fail_to_create_topic(broker)
        sim.until(lambda: not broker.running)

        assert "ran out of memory while applying the metadata log. To fix this, make more memory" in str(
            broker.error
        )
        assert broker.name not in uploaders
        assert "new" not in broker.state.topics
        sim.start(broker)
        assert "new" in broker.state.topics
        assert [b"not backed up"] == sim.wait(sim.client.values("t"))


def test_the_broker_exits_even_if_logging_the_failure_runs_out_of_memory(sim, monkeypatch):
    monkeypatch.setattr(type(health.logger), "error", out_of_memory)
    # The simulation would treat the logged traceback as a bug.
    monkeypatch.setattr(type(health.logger), "exception", lambda *arguments, **fields: None)

    fail_to_create_topic(sim[1])
    sim.until(lambda: not sim[1].running)

    assert "ran out of memory" in str(sim[1].error)

"""Pauses before retries on a virtual clock: their lengths, changes of leaders and configs, and upgrades."""

from __future__ import annotations

import pytest

from kbroker.errors import ErrorCode as E
from tests.sim.cluster import SimCluster
from tests.sim.runs.sharers import GROUP
from tests.sim.share_scene import OPTIONS, TP, Scene
from tests.support.raw_share import ACCEPT, RELEASE, configure_request

FIRST_FAILS = dict.fromkeys(range(5), ACCEPT) | {0: RELEASE}
LOCK_S = 30


@pytest.fixture
def scene():
    """Broker 0 leads "t", and broker 1 coordinates its stored state. Anne holds five records."""
    with SimCluster(3, options=OPTIONS) as sim:
        yield Scene(sim, leader=[0, 2, 1], share_coordinator=[1, 2, 0])
        print(sim.log)


def configure(scene, **options):
    sim = scene.sim
    sim.wait(sim.client.call(configure_request(GROUP, **options), lambda response: response.responses[0]))
    sim.run(0.2)


def wait_for_records(scene, member):
    """Return the records of one long fetch, and its seconds."""
    sim, began = scene.sim, scene.sim.now
    member.client.timeout_seconds = 100
    got = sim.wait(member.fetch(TP, sim.leader_of(*TP), wait_ms=60_000), 100)
    return got, sim.now - began


def test_a_waiting_fetch_gets_a_released_record_after_pauses_that_double_up_to_the_longest(scene):
    configure(scene, retry_backoff_ms=1000, retry_backoff_max_ms=6000)
    verdicts = FIRST_FAILS
    for deliveries, least in ((2, 1), (3, 2), (4, 4), (5, 5)):
        assert E.NONE == scene.acknowledge(scene.anne, verdicts)

        got, seconds = wait_for_records(scene, scene.anne)

        assert {0: deliveries} == got
        assert least - 0.1 < seconds < 1.2 * least + 0.1
        verdicts = {0: RELEASE}


def test_a_record_whose_lock_has_ended_waits_too(scene):
    configure(scene, retry_backoff_ms=10_000)

    got, seconds = wait_for_records(scene, scene.anne)

    assert dict.fromkeys(range(5), 2) == got
    assert LOCK_S + 9 < seconds < LOCK_S + 12


@pytest.mark.parametrize("victim", [0, 1], ids=["leader", "share coordinator"])
def test_a_record_keeps_its_delivery_count_and_waits_on_after_a_power_cut(scene, victim):
    sim = scene.sim
    configure(scene, retry_backoff_ms=30_000)
    assert E.NONE == scene.acknowledge(scene.anne, FIRST_FAILS)
    released = sim.now

    sim[victim].power_cut()
    sim.run(15)
    got, _ = wait_for_records(scene, scene.member("bob"))

    assert {0: 2} == got
    assert sim.now - released > 30


def test_a_pause_that_has_ended_without_a_consumer_is_not_repeated_for_the_next(scene):
    configure(scene, retry_backoff_ms=10_000)
    assert E.NONE == scene.acknowledge(scene.anne, FIRST_FAILS)
    scene.anne.client.disconnect()
    scene.sim.run(13)

    got, seconds = wait_for_records(scene, scene.member("bob"))

    assert ({0: 2}, 0) == (got, round(seconds))


@pytest.mark.parametrize(
    ("change", "left"),
    [({"retry_backoff_ms": 0}, 0), ({"retry_backoff_ms": 1000, "retry_backoff_max_ms": 3000}, 3)],
    ids=["no pauses", "shorter ones"],
)
def test_a_new_config_shortens_the_pauses_that_have_begun(scene, change, left):
    configure(scene, retry_backoff_ms=50_000)
    assert E.NONE == scene.acknowledge(scene.anne, FIRST_FAILS)

    configure(scene, **change)

    got, seconds = wait_for_records(scene, scene.anne)
    assert ({0: 2}, left) == (got, round(seconds))

"""Real brokers keep each rule of replication: its schedule does no harm, and does harm once the rule is switched off."""

import pytest

from tests.sim.defects import planted
from tests.sim.rules.scene import new_scene
from tests.sim.rules.schedules import SCHEDULES
from tests.sim.spec.rules import RULES
from tests.sim.world.scheduler import Violation
from tests.support.long import long_except


def name_of(rule):
    return f"{rule}-{SCHEDULES[rule][0].__name__}"


def play(scene, rule):
    SCHEDULES[rule][0](scene, *scene.replicas)
    scene.heal_and_verify()


@pytest.mark.parametrize("rule", RULES, ids=name_of)
def test_the_promise_holds_when(rule):
    with new_scene() as scene:
        play(scene, rule)


# This tests the schedules and the checks, so CI takes out one rule.
@pytest.mark.parametrize("rule", long_except(RULES, "1a"), ids=name_of)
def test_without_the_rule_the_promise_breaks_when(rule):
    with new_scene() as scene, planted(rule), pytest.raises(Violation, match=SCHEDULES[rule][1]):
        play(scene, rule)


def test_followers_that_reconnect_do_not_report_unsynced_records_as_flushed():
    with new_scene() as scene:
        a, b, c = scene.replicas
        scene.fsyncs(b).work.hold()
        scene.fsyncs(c).work.hold()
        scene.send(a, b"x")

        scene.sim.break_connections(a, b)
        scene.sim.break_connections(a, c)
        scene.sim.run(2)

        assert 1 == scene.partition(a).high_watermark
        scene.heal_and_verify()


def test_logs_converge_after_two_leaders_in_a_row_wrote_unreplicated_records():
    """The follower must truncate to where the last common epoch ends in both logs (KIP-279)."""
    with new_scene() as scene:
        a, b, c = scene.replicas
        scene.cut(a, b, c)
        scene.cut(b, a, c)
        scene.send(a, b"x", acks=1)
        scene.elect(b)
        scene.send(b, b"y", acks=1)

        scene.elect(a)

        scene.heal_and_verify()

"""The controller's decisions about slow brokers, on the cluster's state alone."""

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.catch_up import STALLED_SECONDS, CatchUp
from kbroker.cluster.controller.demotions import FORGIVEN_SECONDS, Demotions
from kbroker.cluster.delays import Delays
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.voters import Voters
from kbroker.config import Settings
from kbroker.cooperative import run_now
from tests.support.states import TOPIC_ID, Scene

WELL, SLOW = Delays(), Delays(disk=20)


class Controller:
    def __init__(self, scene, options=None):
        self.scene, self.now = scene, 0
        self.demotions = Demotions(scene.state, Settings(options or {}), now=0)

    def hear(self, *reports):
        """Let a second pass with these heartbeats, and return the demoted brokers."""
        self.now += 1
        for id, delays in enumerate(reports):
            self.demotions.heard(self.scene.epoch(id), delays, self.now)
        self.demotions.tick(self.now)
        for _ in reports:
            if decision := self.demotions.decide(self.now):
                self.scene.apply(decision.command)
        return [id for id, each in self.scene.state.brokers.items() if each.demoted_for]

    def relapse(self):
        """Let broker 0 be demoted, and return the healthy seconds until that ends."""
        assert [0] == self.hear(SLOW, WELL, WELL)
        return next(seconds for seconds in range(1000) if not self.hear(WELL, WELL, WELL))


@pytest.mark.parametrize(
    ("reports", "demoted"),
    [
        pytest.param([WELL, SLOW, WELL], [1], id="a slow disk"),
        pytest.param([Delays(pauses=8), WELL, WELL], [0], id="pauses"),
        pytest.param([Delays(network=8), WELL, WELL], [0], id="a lossy link"),
        pytest.param([Delays(7, 7, 7), WELL, WELL], [], id="short delays"),
        pytest.param([SLOW, Delays(disk=6), WELL], [], id="a peer is nearly as slow"),
        pytest.param([SLOW, SLOW, SLOW], [], id="all are slow"),
        pytest.param([SLOW, Delays(pauses=9), Delays(network=9)], [], id="all are slow in different ways"),
        pytest.param([SLOW, None, WELL], [], id="a peer has not reported"),
        pytest.param([Delays(20, 0, 20, catching_up=True), WELL, WELL], [], id="it catches up"),
        pytest.param([Delays(pauses=9, catching_up=True), WELL, WELL], [0], id="it catches up and pauses"),
        pytest.param([SLOW, WELL], [], id="one of two"),
        pytest.param([SLOW, SLOW, WELL, WELL], [0], id="two of four"),
        pytest.param([SLOW, SLOW, WELL, WELL, WELL], [0, 1], id="two of five"),
        pytest.param([SLOW, SLOW, SLOW, WELL, WELL], [], id="three of five"),
    ],
)
def test_only_a_minority_that_is_much_slower_than_its_peers_is_demoted(reports, demoted):
    assert demoted == Controller(Scene((0,), brokers=len(reports))).hear(*reports)


def test_the_healthy_period_doubles_with_each_relapse_also_under_a_new_controller():
    scene = Scene((0,))

    assert [30, 60, 120] == [Controller(scene).relapse() for _ in range(3)]


def test_a_relapse_after_an_hour_counts_as_the_first():
    controller = Controller(Scene((0,)))
    controller.relapse()
    controller.now += FORGIVEN_SECONDS

    assert 30 == controller.relapse()


def test_the_option_ends_a_demotion_and_allows_no_other():
    scene = Scene((0,))
    assert [0] == Controller(scene).hear(SLOW, WELL, WELL)

    assert [] == Controller(scene, {"kbroker.demotion.enable": "false"}).hear(SLOW, WELL, WELL)


def test_a_demoted_broker_keeps_what_no_other_in_sync_replica_can_lead():
    scene = Scene((0,), (0, 1, 2), (0, 3), brokers=4)
    scene.fence(1)
    scene.unfence(1)
    scene.apply(c.SetDemotion(0, scene.epoch(0), "slow", 1))
    upkeep = Upkeep(scene.state, Settings({}), voters=Voters([0]), now=0)
    upkeep.heard(3, 0, writable=False, unreached=[])

    scene.apply(upkeep.decide(0).command)

    assert [0, 2, 0] == [each.leader for each in scene.state.topics["t"].partitions]
    assert [] == run_now(upkeep.due_elections())


def test_a_broker_catches_up_after_a_fencing_and_in_a_move_but_not_when_it_was_dropped():
    scene = Scene((0, 1, 2), (0,))
    catch_up, epoch = CatchUp(scene.state, 2), scene.epoch(2)

    def after(command):
        scene.apply(command)
        catch_up.state_changed(scene.change)
        return catch_up.is_under_way(0)

    def in_sync(*members):
        return c.AlterInSync(0, [c.InSyncChange(TOPIC_ID, 0, scene.partition.version, members, [(2, epoch)])])

    assert after(c.FenceBroker(2, epoch))
    assert after(c.UnfenceBroker(2, epoch))
    assert not after(in_sync(0, 1, 2))
    assert not after(in_sync(0, 1))
    assert after(c.Reassign([c.NewReplicas(TOPIC_ID, 1, (0, 2))]))


def test_a_catch_up_excuses_a_broker_only_while_it_finishes_partitions():
    scene = Scene((0, 1, 2), (0, 1, 2))
    scene.restart(2, clean=False)
    catch_up = CatchUp(scene.state, 2)
    assert catch_up.is_under_way(0)

    joined = c.InSyncChange(TOPIC_ID, 0, scene.partition.version, (0, 1, 2), [(2, scene.epoch(2))])
    scene.apply(c.AlterInSync(0, [joined]))
    catch_up.state_changed(scene.change)

    assert [True, False] == [catch_up.is_under_way(times * STALLED_SECONDS) for times in (1, 2)]

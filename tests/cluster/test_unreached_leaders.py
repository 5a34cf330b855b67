"""The controller's choice of a leader that its followers reach."""

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.upkeep import Upkeep
from kbroker.cluster.voters import Voters
from kbroker.config import Settings
from kbroker.errors import ErrorCode
from tests.support.states import TOPIC_ID, Scene

ALL = (0, 1, 2)


def leader_after(scene, unreached, *, full=(), silent=()):
    """Return the leader after three rounds of heartbeats. `unreached` has the brokers that each cannot fetch from."""
    upkeep = Upkeep(scene.state, Settings({}), voters=Voters(ALL), now=0)
    for now in (0, 2, 4):
        for id in Voters(ALL).without(*silent):
            upkeep.heard(id, now, writable=id not in full, unreached=unreached.get(id, []))
    if decision := upkeep.decide(4):
        scene.apply(decision.command)
    return scene.partition.leader


@pytest.mark.parametrize(
    ("unreached", "others", "leader"),
    [
        pytest.param({1: [0], 2: [0]}, {}, 1, id="no follower reaches it"),
        pytest.param({1: [0], 2: [0]}, {"full": [1]}, 2, id="the next has a full disk"),
        pytest.param({0: [1], 1: [0], 2: [0, 1]}, {}, 2, id="the next is unreached too"),
        pytest.param({1: [0, 2]}, {}, 0, id="one follower reaches it"),
        pytest.param({0: [1, 2], 1: [0, 2], 2: [0, 1]}, {}, 0, id="no broker is reached"),
        pytest.param({1: [0], 2: [0]}, {"silent": [0]}, 0, id="it is paused, and has a lease"),
    ],
)
def test_a_leader_is_replaced_only_by_a_member_that_can_serve(unreached, others, leader):
    assert leader == leader_after(Scene(ALL), unreached, **others)


@pytest.mark.parametrize(
    ("fenced", "code"), [(0, ErrorCode.FENCED_LEADER_EPOCH), (2, ErrorCode.INELIGIBLE_REPLICA)]
)
def test_a_hand_over_that_a_fencing_has_overtaken_is_refused(fenced, code):
    scene = Scene(ALL)
    scene.fence(fenced)

    [error] = scene.apply(c.HandOver([c.Successor(TOPIC_ID, 0, leader_epoch=0, broker=2)]))

    assert code == error.code
    assert 2 != scene.partition.leader

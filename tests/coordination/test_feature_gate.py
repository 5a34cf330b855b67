"""The first use of a feature checks the brokers, creates its topic and keeps older versions out."""

from __future__ import annotations

from types import SimpleNamespace
from uuid import UUID

import pytest

from kbroker.cluster import features
from kbroker.cluster.commands import RegisterBroker, SetLeaving
from kbroker.config import Settings
from kbroker.coordination.feature_gate import WAIT_SECONDS, FeatureGate
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.storage import scheduler_on

VOTERS = {"node.id": "1", "kbroker.cluster.voters": "1@127.0.0.1:9092,2@127.0.0.1:9093,3@127.0.0.1:9094"}


def register(house, broker, level):
    house.do(RegisterBroker(broker, UUID(int=broker), UUID(int=broker), [], feature_level=level))


@pytest.fixture
def house():
    house = InMemoryBroker()
    register(house, 1, features.LEVEL)
    return house


def require(gate, level):
    responses = []
    gate.require(level, responses.append)
    return responses


@pytest.mark.parametrize("level", features.FIRST_USES)
def test_the_first_use_creates_the_topic_and_the_second_proposes_nothing(house, level):
    gate, topic = house.services.gate, features.FIRST_USES[level].topic

    assert [None] == require(gate, level)

    assert (level, [topic] if topic else []) == (house.state.level_in_use, list(house.state.topics))
    entries = house.log.status.index
    assert ([None], entries) == (require(gate, level), house.log.status.index)


@pytest.mark.parametrize("level", [features.TRANSACTIONS, features.SHARE_GROUPS])
def test_an_older_broker_is_named_and_nothing_is_proposed(house, level):
    register(house, 7, level - 1)
    entries = house.log.status.index

    [error] = require(house.services.gate, level)

    assert (ErrorCode.UNSUPPORTED_VERSION, entries) == (error.code, house.log.status.index)
    assert "Upgrade or unregister broker 7" in error.message


def test_a_higher_level_in_use_does_not_allow_share_groups_next_to_an_old_registration(house):
    register(house, 7, features.SHARE_GROUPS - 1)
    gate = house.services.gate

    assert [None] == require(gate, features.STREAMS_GROUPS)

    assert [True, False] == [gate.allows(features.CONSUMER_GROUPS), gate.allows(features.SHARE_GROUPS)]


def test_an_internal_topic_gets_no_replica_on_a_broker_that_is_being_removed(house):
    register(house, 7, features.LEVEL)
    house.do(SetLeaving([7], True))

    assert [None] == require(house.services.gate, features.TRANSACTIONS)

    assert not any(7 in view.replicas for _, _, view in house.state.partitions())


def in_a_cluster(house, *, leader):
    """Return a gate whose proposals are never answered by themselves, and their callbacks."""
    pending = []
    log = SimpleNamespace(
        state=house.state,
        leader=leader,
        status=SimpleNamespace(voters=[1, 2, 3]),
        propose=lambda _, done: pending.append(done),
    )
    return FeatureGate(
        log, Settings.load(VOTERS), queue=scheduler_on(house.clock).requests, random=house.random
    ), pending


def test_no_election_is_awaited(house):
    gate, pending = in_a_cluster(house, leader=NO_BROKER)

    [error] = require(gate, features.TRANSACTIONS)

    assert (ErrorCode.COORDINATOR_NOT_AVAILABLE, []) == (error.code, pending)


def test_a_missing_majority_is_awaited_briefly_and_a_late_result_answers_nobody_twice(house):
    gate, pending = in_a_cluster(house, leader=1)
    responses = require(gate, features.CONSUMER_GROUPS)
    assert [] == responses

    house.clock.advance(int(WAIT_SECONDS * 1000))
    assert 1 == len(responses)
    pending[0](None, None)

    assert [ErrorCode.COORDINATOR_NOT_AVAILABLE] == [error.code for error in responses]

"""Find the broker to which a raw client must connect, and wait for a coordinator, as stock clients do by themselves."""

from __future__ import annotations

from dataclasses import replace

from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.support.raw_client import RawClient, address_of, error_codes
from tests.support.waiting import eventually

# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR: a client asks again.
UNDER_WAY = {14, 15, 16}


def until_coordinated(ask, *, also=()):
    """Call `ask` until its response, or the error code that it returns, has no error of UNDER_WAY or `also`."""

    def is_final(response):
        return {*UNDER_WAY, *also}.isdisjoint(
            [response] if isinstance(response, int) else error_codes(response)
        )

    return eventually(ask, "a coordinator", such_that=is_final, pause_s=0.005)


def find(client, key, *, key_type=0):
    """Wait until a group, or with `key_type=1` a transactional id, has a coordinator, and return that broker."""
    request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=[key])
    [found] = until_coordinated(lambda: client.ask(request, 4)).coordinators
    assert 0 == found.error_code, found
    return found


def leader_of(at, topic, partition=0):
    """Return the endpoint of a partition's leader; `at` while there is none."""
    asked = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False)
    told = _ask_until(at, asked, 12, lambda _: True)
    leaders = {each.partition_index: each.leader_id for each in told.topics[0].partitions}
    return next((_endpoint(at, each) for each in told.brokers if each.node_id == leaders.get(partition)), at)


def coordinator_of(at, key, *, key_type=0):
    """Return the endpoint of the coordinator that `find` waits for."""
    with RawClient(address_of(at.servers)) as client:
        return _endpoint(at, find(client, key, key_type=key_type))


def until_brokers(at, count):
    """Wait until the broker at `at` names `count` brokers."""
    _ask_until(at, MetadataRequest(topics=[]), 12, lambda told: len(told.brokers) == count)


def _endpoint(at, broker):
    return replace(at, servers=f"{broker.host}:{broker.port}")


def _ask_until(at, request, version, wanted):
    with RawClient(address_of(at.servers)) as client:
        return eventually(lambda: client.ask(request, version), such_that=wanted)

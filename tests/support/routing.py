"""Find the broker to which a raw client must connect, as stock clients do by themselves."""

from __future__ import annotations

from dataclasses import replace

from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.support.raw_client import RawClient, address_of
from tests.support.waiting import eventually


def leader_of(at, topic, partition=0):
    """Return the endpoint of a partition's leader; `at` while there is none."""
    asked = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False)
    told = _ask_until(at, asked, 12, lambda _: True)
    leaders = {each.partition_index: each.leader_id for each in told.topics[0].partitions}
    return next((_endpoint(at, each) for each in told.brokers if each.node_id == leaders.get(partition)), at)


def coordinator_of(at, key, *, key_type=0):
    """Wait until a group, or with `key_type=1` a transactional id, has a coordinator, and return its endpoint."""
    return _endpoint(
        at,
        _ask_until(
            at, FindCoordinatorRequest(key=key, key_type=key_type), 2, lambda told: not told.error_code
        ),
    )


def until_brokers(at, count):
    """Wait until the broker at `at` names `count` brokers."""
    _ask_until(at, MetadataRequest(topics=[]), 12, lambda told: len(told.brokers) == count)


def _endpoint(at, broker):
    return replace(at, servers=f"{broker.host}:{broker.port}")


def _ask_until(at, request, version, wanted):
    with RawClient(address_of(at.servers)) as client:
        return eventually(lambda: client.ask(request, version), such_that=wanted)

"""Every API in every version that kbroker serves: a small request is answered without an error, in the right shape.

The same requests go to Apache Kafka with `--peer=kafka`: what kbroker's codec writes, Kafka reads, and the reverse.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.metadata import (
    MetadataRequest,
)
from kbroker.server.apis import APIS
from tests.compat.smallest_requests import API_VERSIONS, FETCH, PRODUCE, REQUESTS, TargetTopic, batch
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of, error_codes
from tests.support.routing import until_coordinated

UNSUPPORTED_VERSION = 35
ILLEGAL_SASL_STATE = 34
SECURITY_DISABLED = 54
REFUSED = {
    64: ErrorCode.BROKER_ID_NOT_REGISTERED,
    **dict.fromkeys((80, 81), ErrorCode.INCONSISTENT_CLUSTER_ID),
    **dict.fromkeys((17, 36), ILLEGAL_SASL_STATE),  # the listener has no SASL
    **dict.fromkeys((29, 30, 31), SECURITY_DISABLED),  # no authorizer is configured
    **dict.fromkeys((69, 89), ErrorCode.GROUP_ID_NOT_FOUND),  # no member has joined
}


SERVED = [
    pytest.param(key, version, id=f"{NAMES[key][1]}-v{version}")
    for key, api in sorted(APIS.items())
    for version in range(api.served[0], api.served[1] + 1)
]


@pytest.fixture
def raw(coordinator: Endpoint) -> Iterator[RawClient]:
    with RawClient(address_of(coordinator.servers)) as client:
        yield client


@pytest.fixture
def target(raw: RawClient, topic: str, coordinator: Endpoint) -> TargetTopic:
    """A topic with one record."""
    with RawClient(address_of(coordinator.servers)) as admin:
        at = TargetTopic(topic, admin.create_led_here(topic, 1, coordinator.replicas), raw)
    assert [0] == error_codes(settled(raw, PRODUCE, 9, at))
    return at


def settled(raw: RawClient, key: int, version: int, at: TargetTopic) -> Any:
    """The answer once the broker has caught up with what it acknowledged: Kafka takes a moment after a new topic, and
    before its first producer id."""
    no_leader = ErrorCode.LEADER_NOT_AVAILABLE, ErrorCode.NOT_LEADER_OR_FOLLOWER
    return until_coordinated(lambda: raw.ask(REQUESTS[key](version, at), version), also=no_leader)


@pytest.mark.parametrize(("key", "version"), SERVED)
def test_every_version_is_answered_in_its_own_shape(
    key: int, version: int, raw: RawClient, target: TargetTopic
) -> None:
    response = settled(raw, key, version, target)

    assert set(error_codes(response)) <= {REFUSED.get(key, 0)}
    LOOK.get(key, lambda told: None)(response)


def _look_at_fetched(told: Any) -> None:
    [partition] = told.responses[0].partitions
    assert 1 == partition.high_watermark
    assert batch()[17:] == bytes(partition.records)[17:]  # all but the stamped offset and leader epoch


def _look_at_committed(told: Any) -> None:
    [topic] = told.topics or told.groups[0].topics
    [partition] = topic.partitions
    assert (1, "hi") == (partition.committed_offset, partition.metadata)


def _look_at_metadata(told: Any) -> None:
    assert told.brokers
    assert told.topics[0].partitions[0].leader_id in [broker.node_id for broker in told.brokers]


def _look_at_quorum(told: Any) -> None:
    [partition] = told.topics[0].partitions
    [voter] = [each for each in partition.current_voters if each.replica_id == partition.leader_id]
    assert 0 < partition.high_watermark <= voter.log_end_offset


# What a version's answer must hold beside "no error".
LOOK: dict[int, Callable[[Any], None]] = {
    PRODUCE: lambda told: _equal(1, told.responses[0].partition_responses[0].base_offset),
    FETCH: _look_at_fetched,
    2: lambda told: _equal(1, told.topics[0].partitions[0].offset),
    3: _look_at_metadata,
    API_VERSIONS: lambda told: _equal(True, {0, 1, 2, 3, 18} <= {api.api_key for api in told.api_keys}),
    9: _look_at_committed,
    11: lambda told: _equal(told.leader, told.member_id),
    14: lambda told: _equal(b"\0\0", told.assignment),
    15: lambda told: _equal(["Stable"], [group.group_state for group in told.groups]),
    16: lambda told: _equal(True, bool(told.groups)),
    21: lambda told: _equal(1, told.topics[0].partitions[0].low_watermark),
    32: lambda told: _equal(True, any(row.name == "retention.ms" for row in told.results[0].configs)),
    55: lambda told: _look_at_quorum(told),
    60: lambda told: _equal(True, told.controller_id in [broker.broker_id for broker in told.brokers]),
    65: lambda told: _equal(["Ongoing"], [each.transaction_state for each in told.transaction_states]),
    66: lambda told: _equal(["Ongoing"], [each.transaction_state for each in told.transaction_states]),
    75: lambda told: _equal([0], [each.partition_index for each in told.topics[0].partitions]),
}


def _equal(expected: object, found: object) -> None:
    assert expected == found


def test_each_advertised_range_is_kafkas(raw: RawClient, peer_kind: str) -> None:
    told = {
        api.api_key: (api.min_version, api.max_version)
        for api in raw.ask(REQUESTS[API_VERSIONS](3, TargetTopic("", b"", raw)), 3).api_keys
    }

    assert {key: api.advertised for key, api in APIS.items()} == {key: told[key] for key in APIS}
    if peer_kind != "kafka":
        assert set(APIS) == set(told)


def test_a_client_that_means_another_cluster_or_broker_is_told_to_bootstrap_again(raw: RawClient) -> None:
    """KIP-1242."""
    told = raw.ask(MetadataRequest(topics=[]), 12)

    def error(**meant: Any) -> int:
        request = ApiVersionsRequest(client_software_name="a", client_software_version="1", **meant)
        return int(raw.ask(request, 5).error_code)

    by_broker = sorted(error(cluster_id=told.cluster_id, node_id=each.node_id) for each in told.brokers)
    assert [0] + [129] * (len(told.brokers) - 1) == by_broker
    assert 129 == error(cluster_id=told.cluster_id, node_id=77)
    assert {129} == {error(cluster_id="another", node_id=each.node_id) for each in told.brokers}
    assert [0, 42, 42] == [error(), error(cluster_id=told.cluster_id), error(node_id=77)]


def test_an_unknown_version_of_api_versions_is_answered_in_version_0(raw: RawClient) -> None:
    """KIP-511: error 35 and our own range, so that the client can ask again."""
    raw.send_bytes(bytes.fromhex("0000000e 0012 0063 00000007 0003 726177 00".replace(" ", "")))

    frame = raw.receive_frame()

    assert (7).to_bytes(4, "big") + UNSUPPORTED_VERSION.to_bytes(2, "big") == frame[:6]
    assert (1).to_bytes(4, "big") + (18).to_bytes(2, "big") == frame[6:12]


@pytest.mark.parametrize("version", [0, 1, 2], ids="v{}".format)
def test_produce_before_version_3_closes_the_connection(version: int, raw: RawClient) -> None:
    raw.send_bytes(bytes([0, 0, 0, 10, 0, 0, 0, version, 0, 0, 0, 1, 255, 255]))

    assert raw.receive_frame() is None


def test_bytes_after_a_request_are_ignored(raw: RawClient) -> None:
    """Kafka ignores them, and librdkafka sends some: its Metadata v9+ for all topics has three too many."""
    frame = "00000018 0003 000d 00000003 0006 636f6d706174 00 00 000000 010000"
    raw.send_bytes(bytes.fromhex(frame.replace(" ", "")))

    assert (3).to_bytes(4, "big") == raw.receive_frame()[:4]

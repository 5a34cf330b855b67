"""ApiVersions, against what Kafka 4.4 answers."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from kbroker.server.call import Call
from kbroker.server.handlers.api_versions import handle_api_versions, unsupported_version

RANGES = {18: (0, 4), 3: (0, 13), 0: (0, 13)}


def ask(name: str = "librdkafka", release: str = "2.15.0", *, version: int = 4) -> ApiVersionsResponse:
    call = Call(version, SimpleNamespace())
    request = ApiVersionsRequest(client_software_name=name, client_software_version=release)
    return handle_api_versions(
        SimpleNamespace(cluster=SimpleNamespace(state=ClusterState())), call, request, RANGES
    )


def ranges_of(response: ApiVersionsResponse) -> list[tuple[int, int, int]]:
    return [(each.api_key, each.min_version, each.max_version) for each in response.api_keys]


@pytest.mark.parametrize("version", range(6))
def test_ranges_are_answered_sorted_by_key(version: int) -> None:
    response = ask(version=version)

    assert ErrorCode.NONE == response.error_code
    assert [(0, 0, 13), (3, 0, 13), (18, 0, 4)] == ranges_of(response)


def test_an_unknown_version_is_told_the_range_of_this_api() -> None:
    """librdkafka fails on an error 35 whose list is empty, franz-go loops on a smaller maximum."""
    response = unsupported_version(RANGES)

    assert ErrorCode.UNSUPPORTED_VERSION == response.error_code
    assert [(18, 0, 4)] == ranges_of(response)


def test_the_features_are_the_versions_of_metadata_transactions_groups_and_share_groups() -> None:
    response = ask()

    assert [
        ("metadata.version", 7, 33),
        ("transaction.version", 0, 2),
        ("group.version", 0, 1),
        ("streams.version", 0, 1),
        ("share.version", 0, 2),
    ] == [(each.name, each.min_version, each.max_version) for each in response.supported_features]
    assert [
        ("metadata.version", 33, 33),
        ("transaction.version", 2, 2),
        ("group.version", 1, 1),
        ("streams.version", 1, 1),
        ("share.version", 2, 2),
    ] == [(each.name, each.min_version_level, each.max_version_level) for each in response.finalized_features]
    assert response.finalized_features_epoch >= 0
    assert ["metadata.version"] == [each.name for each in ask(version=3).supported_features]  # KAFKA-17011


@pytest.mark.parametrize("name", ["a", "a.b-c", "A1", "apache-kafka-java", "a" * 500])
def test_a_client_may_name_its_software(name: str) -> None:
    assert ErrorCode.NONE == ask(name).error_code


@pytest.mark.parametrize("name", ["", "a-", "-a", ".", "a b", "é", "a\n"])
def test_software_names_of_another_form_are_refused_from_v3_on(name: str) -> None:
    for response in (ask(name), ask("a", name)):
        assert ErrorCode.INVALID_REQUEST == response.error_code
        assert [] == response.api_keys
    assert ErrorCode.NONE == ask(name, version=2).error_code

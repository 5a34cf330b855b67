"""The response to a request that is refused as a whole."""

import pytest

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.codec import decode, encode
from kbroker.protocol.error_places import ADMIN_PATHS, refusal_of
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import REQUESTS, RESPONSES, cluster, security
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.testing.faults.refusal import errors_in
from tests.support.random_messages import FIRST_WITH_ERROR, filled

DENIED = KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "no")
DENIED_AS_A_WHOLE = {NAMES[key][1]: key for key, api in (APIS | OWN_APIS).items() if api.needs.whole}


@pytest.mark.parametrize("api", DENIED_AS_A_WHOLE)
def test_a_denied_request_is_answered_with_its_error_in_every_version(api):
    request, response = REQUESTS[DENIED_AS_A_WHOLE[api]], RESPONSES[DENIED_AS_A_WHOLE[api]]
    for version in range(request.VALID[0], request.VALID[1] + 1):
        sent = b"".join(encode(run_now(refusal_of(filled(request, version), version, DENIED)), version))

        errors = list(errors_in(decode(response, version, sent)))

        has_both = api in ("ElectLeaders", "AlterPartitionReassignments") and (api, version) != (
            "ElectLeaders",
            0,
        )
        assert [DENIED.code] * (2 if has_both else version >= FIRST_WITH_ERROR.get(api, 0)) == errors, version


def test_every_administrative_path_is_of_an_api_that_can_be_denied_as_a_whole():
    assert ADMIN_PATHS.keys() <= DENIED_AS_A_WHOLE.keys()


def test_each_partition_is_named_in_its_topic_and_counted():
    asked = [cluster.TopicPartitions(topic="a", partitions=[3, 1]), cluster.TopicPartitions(topic="b")]
    request = cluster.ElectLeadersRequest(topic_partitions=asked)

    topics = run_now(refusal_of(request, 2, DENIED)).replica_election_results

    assert [("a", [3, 1]), ("b", [])] == [
        (topic.topic, [each.partition_id for each in topic.partition_result]) for topic in topics
    ]
    assert 4 == sum(refusal_of(request, 2, DENIED))


def test_a_user_with_several_changes_is_answered_once():
    request = security.AlterUserScramCredentialsRequest(
        deletions=[security.ScramCredentialDeletion(name=name) for name in "aba"],
        upsertions=[security.ScramCredentialUpsertion(name=name) for name in "cb"],
    )

    assert ["a", "b", "c"] == [each.user for each in run_now(refusal_of(request, 0, DENIED)).results]

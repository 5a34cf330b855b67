"""The changes that the audit log lists for requests on the cluster. `test_permissions.py` covers topics and groups."""

from types import SimpleNamespace as Fields

import pytest

from kbroker.config import ResourceType, Settings
from kbroker.errors import ErrorCode
from kbroker.server.apis import APIS, OWN_APIS
from kbroker.server.authorization.changes import lines_of
from tests.support.acls import allow, creating

FAILED = ErrorCode.INVALID_REQUEST
ACLS = [allow("READ", "TOPIC", name) for name in "ab"]
CREATING = creating(*ACLS)
USER = [Fields(entity_type="user", entity_name="anne")]
DELETED = [
    Fields(
        error_code=0,
        pattern_type=acl.pattern,
        **{name: getattr(each, name) for name in each.__slots__ if name != "resource_pattern_type"},
    )
    for acl, each in zip(ACLS, CREATING.creations, strict=True)
]


def result(code=0, **fields):
    return Fields(error_code=code, **fields)


OPTIONS = {
    "unknown": "[hidden]",
    "listener.name.ssl.ssl.key.password": "[hidden]",
    "log.retention.ms": "value",
}


def configs_of(kind, name):
    options = [Fields(name=option, value="value") for option in OPTIONS]
    return Fields(resource_type=kind, resource_name=name, configs=options)


CONFIGS = (
    Fields(resources=[configs_of(ResourceType.BROKER, ""), configs_of(ResourceType.TOPIC, "t")]),
    Fields(responses=[result(), result()]),
    [("BROKER", "", 0, {"set": OPTIONS}), ("TOPIC", "t", 0, {"set": dict.fromkeys(OPTIONS, "value")})],
)
VOTER = Fields(voter_id=3), result(), [("BROKER", "3", 0, None)]
# For each API key: a request, its response, and the changes.
CASES = {
    27: (
        Fields(markers=[Fields(producer_id=7, transaction_result=False)]),
        Fields(markers=[Fields(topics=[Fields(name="t", partitions=[result(partition_index=1)])])]),
        [("TOPIC", "t", 0, {"partition": 1, "producer_id": 7, "marker": "abort"})],
    ),
    30: (
        Fields(creations=CREATING.creations),
        Fields(results=[result(FAILED), result()]),
        [("ACL", "a", FAILED, None), ("ACL", "b", 0, ACLS[1].in_words())],
    ),
    31: (
        Fields(filters=[None]),
        Fields(filter_results=[result(matching_acls=DELETED)]),
        [("ACL", acl.name, 0, acl.in_words()) for acl in ACLS],
    ),
    33: CONFIGS,
    43: (
        Fields(election_type=1),
        Fields(replica_election_results=[Fields(topic="t", partition_result=[result(partition_id=1)])]),
        [("TOPIC", "t", 0, {"partition": 1, "unclean": True})],
    ),
    44: CONFIGS,
    45: (
        Fields(topics=[Fields(name="t", partitions=[Fields(partition_index=1, replicas=[2])])]),
        Fields(responses=[Fields(partitions=[result()])]),
        [("TOPIC", "t", 0, {"partition": 1, "replicas": [2]})],
    ),
    49: (
        Fields(entries=[Fields(entity=USER, ops=[Fields(key="rate", value=1.0, remove=False)])]),
        Fields(entries=[result(entity=USER)]),
        [("QUOTA", "user='anne'", 0, {"rate": "1.0"})],
    ),
    51: (
        Fields(deletions=[Fields(name="anne", mechanism=1)], upsertions=[Fields(name="bob", mechanism=2)]),
        Fields(results=[result(user="anne"), result(FAILED, user="bob")]),
        [("USER", "anne", 0, {"delete": "SCRAM-SHA-256"}), ("USER", "bob", FAILED, {"set": "SCRAM-SHA-512"})],
    ),
    57: (
        Fields(feature_updates=[Fields(feature="f", max_version_level=2)]),
        result(),
        [("FEATURE", "f", 0, {"level": 2})],
    ),
    64: (Fields(broker_id=3), result(), [("BROKER", "3", 0, None)]),
    80: VOTER,
    81: VOTER,
    27502: (
        Fields(cancel=False, balance=True, remove=[3]),
        result(),
        [("CLUSTER", None, 0, {"balance": "begin"}), ("BROKER", "3", 0, {"removal": "begin"})],
    ),
    27505: (None, result(point=5), [("CLUSTER", None, 0, {"point": 5})]),
    27521: (None, result(topics=["t"]), [("TOPIC", "t", 0, None)]),
    27532: (None, result(partitions=[Fields(topic="t", partition=1)]), [("TOPIC", "t", 0, {"partition": 1})]),
}


def test_every_audited_api_that_needs_a_permission_on_the_cluster_has_a_case():
    assert CASES.keys() == {
        key
        for key, api in (APIS | OWN_APIS).items()
        if api.needs.audited and "CLUSTER" in {resource.name for resource in api.needs.operations}
    }


@pytest.mark.parametrize("key", CASES)
def test_each_change_is_listed_with_its_own_result_and_without_secrets(key):
    request, response, expected = CASES[key]
    keyed = Fields(API_KEY=key, **vars(request or Fields()))

    assert expected == list(lines_of(Settings.load({}), keyed, response))

"""Scenes of metadata, configs, ACLs, quotas and logins."""

from __future__ import annotations

import contextlib
import hashlib

from bench.client import Address
from bench.stalls.stage import TOPIC, Connection, Stage, alteration, check, description, scenes
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import api_versions, cluster, configs, metadata, own, quotas, security
from kbroker.security.acls import ANY, Operation, Pattern, Permission, Resource
from kbroker.security.sasl.scram import SHA_512, ScramClient

SCRAM_SHA_512 = 2
ITERATIONS = 4096
CREDENTIALS_MAX = 1000  # in one request
ANY_NAME = 2  # a match type of DescribeClientQuotas


def descriptions(stage: Stage) -> None:
    wide, names = stage.wide, stage.topics
    stage.measure(
        "", api_versions.ApiVersionsRequest(client_software_name="bench", client_software_version="1")
    )
    stage.measure("", cluster.DescribeClusterRequest())
    stage.measure("", own.DescribeRefusalsRequest())
    stage.measure("", own.DescribeBackupRequest())
    stage.measure("# partitions", own.DescribeReadersRequest(topic=wide.name))
    stage.measure(
        "no bucket", own.CreateRestorePointRequest(timeout_ms=1000), expected=[ErrorCode.INVALID_CONFIG]
    )
    stage.measure("", own.DescribeHistoryRequest())
    stage.measure("none lost", own.DescribeLostPartitionsRequest())
    stage.measure("none lost", own.AcceptLossRequest())
    replaced = [own.ReplacedOffset(topic=wide.name, partition=index) for index in wide.partitions]
    stage.measure(
        "no copy",
        own.ReplaceOffsetsRequest(group_id="nobody", offsets=replaced[: own.REPLACED_OFFSETS_MAX]),
        expected=[ErrorCode.INVALID_UPDATE_VERSION, ErrorCode.NOT_COORDINATOR],
    )
    stage.measure("", own.DescribeDeadLettersRequest(group_id="nobody"))
    stage.measure("", own.DescribeRetriesRequest(group_id="nobody"))
    update = cluster.FeatureUpdateKey(feature="group.version", max_version_level=1)
    stage.measure("", cluster.UpdateFeaturesRequest(feature_updates=[update]))
    stage.measure("a topic of # partitions", description(wide.name))
    stage.measure("# topics", description(*names))
    stage.measure(
        "all topics", metadata.MetadataRequest(topics=None, include_topic_authorized_operations=True)
    )
    for what, some in (("a topic of # partitions", [wide.name]), ("# topics", names), ("all topics", [])):
        asked = [metadata.TopicRequest(name=name) for name in some]
        stage.measure(
            what, metadata.DescribeTopicPartitionsRequest(topics=asked, response_partition_limit=stage.size)
        )


def topic_configs(stage: Stage) -> None:
    wide, names = stage.wide, stage.topics
    stage.measure("# topics", configs.ListConfigResourcesRequest(resource_types=[TOPIC]))
    described = [
        configs.DescribeConfigsResource(resource_type=TOPIC, resource_name=name, configuration_keys=None)
        for name in names
    ]
    stage.measure("# topics", configs.DescribeConfigsRequest(resources=described))
    stage.measure("# topics", alteration(TOPIC, names, {"retention.bytes": "1000000"}))
    stage.measure("a topic of # partitions", alteration(TOPIC, [wide.name], {"retention.bytes": "1000000"}))
    stage.measure("a default of all topics", alteration(4, [""], {"log.retention.bytes": "1000000000"}))
    reset = [configs.AlterConfigsResource(resource_type=TOPIC, resource_name=name) for name in names]
    stage.measure("# topics", configs.AlterConfigsRequest(resources=reset))


def acls(stage: Stage) -> None:
    creations = [
        security.AclCreation(
            resource_type=Resource.TOPIC, resource_name=name, resource_pattern_type=Pattern.LITERAL,
            principal=f"User:{name}", host="*", operation=Operation.READ, permission_type=Permission.ALLOW,
        )
        for name in stage.names("guarded")
    ]  # fmt: skip
    every = {
        **dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), ANY),
        **dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter")),
    }
    stage.measure("# ACLs", security.CreateAclsRequest(creations=creations))
    check(
        "resources with ACLs",
        stage.size,
        len(stage.measure("# ACLs", security.DescribeAclsRequest(**every)).resources),
    )
    filters = [
        security.DeleteAclsFilter(**every | {"principal_filter": each.principal}) for each in creations[::100]
    ]
    stage.measure(f"{len(filters)} filters, # ACLs", security.DeleteAclsRequest(filters=filters))
    stage.measure("all others", security.DeleteAclsRequest(filters=[security.DeleteAclsFilter(**every)]))


def client_quotas(stage: Stage) -> None:
    for remove in (False, True):
        change = [quotas.OpData(key="producer_byte_rate", value=1e6, remove=remove)]
        entries = [
            quotas.AlterClientQuotasEntryData(
                entity=[quotas.EntityData(entity_type="user", entity_name=name)], ops=change
            )
            for name in stage.names("user")
        ]
        stage.measure(
            f"{'remove' if remove else 'set'} for # users", quotas.AlterClientQuotasRequest(entries=entries)
        )
        if not remove:
            users = quotas.ComponentData(entity_type="user", match_type=ANY_NAME, match=None)
            stage.measure("# users", quotas.DescribeClientQuotasRequest(components=[users]))


def clients(stage: Stage) -> None:
    hello = api_versions.ApiVersionsRequest(client_software_name="bench", client_software_version="1")
    with contextlib.ExitStack() as stack:
        for name in stage.names("client"):
            stack.enter_context(contextlib.closing(Connection(stage.broker.plain, name))).ask(hello)
        listed = stage.measure(
            "# connections, each with its own id", own.DescribeClientsRequest(interval_ms=500)
        )
    check("all clients are counted", True, len(listed.clients) + listed.left_out >= stage.size)


def logins(stage: Stage) -> None:
    names, salted = (
        stage.names("user")[:CREDENTIALS_MAX],
        hashlib.pbkdf2_hmac("sha512", b"secret", b"salt", ITERATIONS),
    )
    upsertions = [
        security.ScramCredentialUpsertion(
            name=name, mechanism=SCRAM_SHA_512, iterations=ITERATIONS, salt=b"salt", salted_password=salted
        )
        for name in names
    ]
    stage.measure(f"{len(names):,} users", security.AlterUserScramCredentialsRequest(upsertions=upsertions))
    stage.measure(f"{len(names):,} users", security.DescribeUserScramCredentialsRequest(users=None))
    connection, login = stage.connect(Address(stage.login_port)), ScramClient(SHA_512, names[0], "nonce")
    stage.measure("", security.SaslHandshakeRequest(mechanism=SHA_512.name), on=connection)
    first = stage.measure(
        "the user's name", security.SaslAuthenticateRequest(auth_bytes=login.first()), on=connection
    )
    proof = login.final(first.auth_bytes, lambda salt, iterations: salted)
    stage.measure("the proof", security.SaslAuthenticateRequest(auth_bytes=proof), on=connection)


SCENES = scenes(descriptions, topic_configs, acls, client_quotas, clients, logins)

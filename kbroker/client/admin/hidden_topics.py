"""Finds the topics that ACLs hide from the user.

Metadata for all topics omits hidden topics. Metadata for a specific name returns an authorization error if the user may
not describe that name, whether or not the topic exists. This distinguishes a hidden topic from a deleted topic, and
shows whether any name is hidden at all.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from kbroker.client.admin import acls
from kbroker.client.admin.topics_and_configs import NAMES_PER_REQUEST
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import portions
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import AclFilter, Resource

# A placeholder name, to test the topics that only a wildcard ACL covers.
UNLISTED_NAME = "kbroker-any-other-topic"


async def undescribable(cluster: Cluster, names: Sequence[str]) -> list[str]:
    """Return the names of topics that this login may not describe, whether they exist or not."""
    return [
        topic.name or ""
        for some in portions(names, NAMES_PER_REQUEST)
        for topic in (await cluster.metadata(list(some))).topics
        if topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    ]


async def can_hide_topics(cluster: Cluster, *, may_list_acls: bool = True) -> bool:
    """Return whether the ACLs keep this user from describing some topic name.

    The names that the ACLs mention are checked only if the user has DESCRIBE on the cluster. Pass
    `may_list_acls=False` if the user is known not to have it, because the refused request would be audited.
    """
    try:
        found = await acls.describe(cluster, [AclFilter(resource=Resource.TOPIC)]) if may_list_acls else []
    except KafkaError:  # usually because the cluster has no authorizer
        found = []
    names = {each.name for each in found if re.fullmatch(r"[A-Za-z0-9._-]+", each.name)}
    return bool(await undescribable(cluster, [UNLISTED_NAME, *sorted(names)]))

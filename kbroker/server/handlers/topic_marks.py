"""The right to change a topic's state of restore or mirroring, for all APIs that set configs of topics."""

from __future__ import annotations

from collections.abc import Collection

from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config.topic_state import MARKS
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import CLUSTER_NAME, Operation, Resource
from kbroker.server.call import Call


def check_marks(call: Call, topic: str, *, setting: Collection[str], deleting: Collection[str] = ()) -> None:
    """Refuse a mark among these configs on an internal topic, and from a client that may not restore."""
    for mark in MARKS:
        if mark in setting and topic in INTERNAL_TOPICS:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"{mark} would close the internal topic {topic}.")
        if (mark in setting or mark in deleting) and not call.holds(
            Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME, report=True
        ):
            why = f"{mark} belongs to restores and mirrors: {call.principal} needs ALTER on the cluster to change it."
            raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, why)

"""The records of Apache Kafka's metadata log that a takeover reads. They belong to no API."""

from __future__ import annotations

from kbroker.protocol.wire import Message, int8, string, uuid


class TopicRecord(Message, valid="0", flexible=0):
    """A created topic."""

    name: str = string()
    topic_id: bytes = uuid()


class AccessControlEntryRecord(Message, valid="0", flexible=0):
    """A created ACL."""

    id: bytes = uuid()
    resource_type: int = int8()
    resource_name: str = string()
    pattern_type: int = int8()
    principal: str = string()
    host: str = string()
    operation: int = int8()
    permission_type: int = int8()


class RemoveAccessControlEntryRecord(Message, valid="0", flexible=0):
    """A deleted ACL."""

    id: bytes = uuid()

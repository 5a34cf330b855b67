"""The error for the deletion of a protected internal topic, which the broker and the deletion preview both report.

An internal topic is protected only while an ordinary topic exists, because otherwise no offset is left to lose.
"""

from __future__ import annotations

from kbroker.errors import ErrorCode, KafkaError

PROTECTION_OPTION = "kbroker.internal.topics.protected"


def protected_error(topic: str, code: ErrorCode = ErrorCode.TOPIC_DELETION_DISABLED) -> KafkaError:
    """Return the error for deleting the internal topic `topic` while an ordinary topic remains."""
    return KafkaError(
        code,
        f"The internal topic {topic} cannot be deleted while ordinary topics exist, because it stores their group "
        f"offsets or transactions. Delete those topics first, or set the broker config {PROTECTION_OPTION}=false.",
    )

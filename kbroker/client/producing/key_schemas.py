"""Checks that a subject's latest schema is the schema of a compacted topic's keys.

A key's schema id is part of its bytes. After a subject has gained a version, its latest schema therefore encodes every
key as a new key, which neither replaces nor deletes the stored one. A user who specifies a version or an id has made a
choice, so only a bare subject is checked.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from kbroker.client.admin.topics_and_configs import configs_if_permitted
from kbroker.client.cluster import Cluster
from kbroker.client.decoding.frames import FRAME_BYTES, frame_of
from kbroker.client.producing.newest_keys import Sample

if TYPE_CHECKING:
    from kbroker.client.schemas.encoding import Latest


class Mismatch(NamedTuple):
    """A sign that keys with a subject's latest schema would not match a topic's keys."""

    reason: str  # a clause, followed by a sentence with the fix
    is_compacted: bool  # False if the user may not read the topic's cleanup.policy

    def forbids(self, *, is_tombstone: bool) -> bool:
        """Return whether a record must not be sent. A tombstone suggests that the topic is compacted."""
        return self.is_compacted or is_tombstone


async def mismatch_of(cluster: Cluster, sample: Sample, schema: Latest) -> Mismatch | None:
    """Compare a schema with the sampled keys. Return None if they match, or if the topic is known not to be compacted."""
    if not (reason := _reason(sample, schema)):
        return None
    configs = await configs_if_permitted(cluster, sample.topic)
    if configs is None:
        return Mismatch(reason, is_compacted=False)
    is_compacted = any(each.name == "cleanup.policy" and "compact" in (each.value or "") for each in configs)
    return Mismatch(reason, is_compacted=True) if is_compacted else None


def _reason(sample: Sample, schema: Latest) -> str:
    keys, evidence = sample.keys(), sample.evidence()
    pinned = f"{schema.subject}@{schema.version}"
    if not keys:
        if schema.version == 1 or not (evidence.is_denied or evidence.is_late):
            return ""
        return (
            f"{schema.subject} has several versions, and {evidence.in_words(sample.topic)}. Specify the "
            f"version that the topic's keys have, such as {pinned}"
        )
    if sample.has_key_with(frame_of(schema.id)):
        return ""
    ids = Counter(int.from_bytes(key[1:FRAME_BYTES]) for key in keys if key[0] == 0 and key[FRAME_BYTES:])
    del ids[0]  # Java's serializer writes a small long with five leading zero bytes
    fix = "Encode the keys as the topic's producers do"
    if ids:
        fix = f"To match those keys, specify their schema id, {ids.most_common(1)[0][0]}, as the key schema"
    return (
        f"the latest version of {schema.subject} has the schema id {schema.id}, which none of the newest keys of "
        f"{sample.topic} has. {fix}. To write new keys, specify {pinned}"
    )

"""Decides whether a group has lost records that were deleted before it read them. Does no I/O.

A committed offset below its partition's log start offset is the only evidence of such a loss. The deleted offsets can no
longer be read, so the rules here excuse the cases in which that *gap* is known to be harmless, or may well be.
Compaction never causes a gap, because it does not raise the log start offset.

The command line and the console apply these rules in `client/progress/gaps.py`. For the alert `KbrokerUnreadDeleted`,
the broker exports `is_harmless` as a metric, and Prometheus computes the gap, because a group's coordinator does not know
the log start offsets of other brokers' partitions.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.config.topic_state import is_mirror_group, state_of
from kbroker.model import is_repartition_topic

# A gap of up to this many offsets proves no loss. Many consumers never commit past the marker that ends a transaction,
# so retention leaves such a gap in every idle transactional topic. The alert's expression has the same number.
MARKER_OFFSETS_MAX = 1
# The same limit for a running consumer of a partition that is now empty. It has probably read everything, and has not
# committed only the markers of several producers, or a last transaction that was aborted.
IDLE_OFFSETS_MAX = 100


def is_harmless(group: str, topic: str, topic_configs: Mapping[str, str], *, has_members: bool) -> bool:
    """Return whether a gap in a topic is no loss for a group, however large it is.

    A Kafka Streams application deletes the records of its repartition topics once it has processed them. The names of these
    topics begin with its group id.
    """
    is_own_repartition = is_repartition_topic(topic) and topic.startswith(f"{group}-")
    return is_own_repartition or is_written_by_mirror(group, topic_configs, has_members=has_members)


def is_written_by_mirror(group: str, topic_configs: Mapping[str, str], *, has_members: bool) -> bool:
    """Return whether a mirror, and not a consumer of this cluster, writes a group's offsets in a topic.

    - A mirror's own groups store its state as offsets, and read nothing.
    - In a mirror topic, the offsets of a group without members are copies. Its consumers read the source cluster.
    """
    return is_mirror_group(group) or (not has_members and state_of(topic_configs).is_mirrored)

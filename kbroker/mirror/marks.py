"""Changes the marks and configs of the target's topics."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kbroker.client import admin
from kbroker.client.cluster import Cluster
from kbroker.client.topic_writer import TopicWriter, id_of
from kbroker.config.topic_state import MIRROR_SOURCE, MirrorMark, TopicState, closing_mark
from kbroker.mirror.side import TOPICS_PER_REQUEST, Side
from kbroker.mirror.topics import Topic


def writer_of(copy: Topic) -> TopicWriter:
    """Return the writer for a topic of the target in its present state."""
    return TopicWriter(copy.name, copy.id, copy.partitions, closing_mark(copy.configs))


async def set_marks(target: Side, marks: Mapping[str, MirrorMark]) -> None:
    """Set the marks of these topics. The cluster refuses one that would take a topic back."""
    names = list(marks)
    for at in range(0, len(names), TOPICS_PER_REQUEST):
        changes = {name: {MIRROR_SOURCE: str(marks[name])} for name in names[at : at + TOPICS_PER_REQUEST]}
        await target.call(Cluster.retry, partial(admin.alter_topics, target.cluster, changes))


async def stop(target: Side, copy: Topic, reason: str) -> None:
    """Stop a copy for good, unless a new copy has its name by now."""
    if await target.call(id_of, copy.name) == copy.id:
        await set_marks(target, {copy.name: copy.mark.advanced(TopicState.STOPPED, reason)})

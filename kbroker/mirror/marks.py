"""Changes the marks and configs of the target's topics."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kbroker.client import admin
from kbroker.client.cluster import Cluster
from kbroker.client.topic_writer import TopicWriter, id_of
from kbroker.config.topic_state import MIRROR_GROUPS, MIRROR_SOURCE, MirrorMark, TopicState, closing_mark
from kbroker.errors import ErrorCode
from kbroker.mirror.promotion_record import Record
from kbroker.mirror.side import TOPICS_PER_REQUEST, Side, SideError
from kbroker.mirror.topics import Topic
from kbroker.observe import logs

logger = logs.get_logger("mirror")

# A request ends after so many bytes of configs. It becomes one entry of the metadata log.
BYTES_PER_REQUEST = 128 << 10
_KEEPS_NO_RECORDS = (ErrorCode.INVALID_CONFIG, ErrorCode.UNSUPPORTED_VERSION)


def writer_of(copy: Topic) -> TopicWriter:
    """Return the writer for a topic of the target in its present state."""
    return TopicWriter(copy.name, copy.id, copy.partitions, closing_mark(copy.configs))


async def set_marks(target: Side, marks: Mapping[str, MirrorMark]) -> None:
    """Set the marks of these topics. The cluster refuses one that would take a topic back."""
    await _alter(target, {name: {MIRROR_SOURCE: str(each)} for name, each in marks.items()})


async def set_promoted(target: Side, marks: Mapping[str, MirrorMark], records: Mapping[str, Record]) -> None:
    """Store the records of promotions, each in one change with its topic's mark, if it gets one.

    A cluster with a broker before 0.19.0 takes only the marks.
    """
    changes = {name: {MIRROR_GROUPS: str(each)} for name, each in records.items()}
    for name, each in marks.items():
        changes[name][MIRROR_SOURCE] = str(each)
    try:
        await _alter(target, changes)
    except SideError as error:
        if error.code not in _KEEPS_NO_RECORDS:
            raise
        await set_marks(target, marks)
        logger.warning(
            "the target keeps no record of this promotion, so a later one cannot check its groups",
            cure="upgrade all target brokers to 0.19.0",
        )


async def set_other_records(target: Side, records: Mapping[str, Record]) -> None:
    """Store the records of topics that a promotion is not about. They may be another team's, so a failure only warns."""
    errors = []
    for portion in _portions({name: {MIRROR_GROUPS: str(each)} for name, each in records.items()}):
        try:
            await _alter(target, portion)
        except SideError as error:
            if error.code not in _KEEPS_NO_RECORDS:  # `set_promoted` says that
                errors.append(error)
            if error.code is None:  # no response: each further request would wait as long
                break
    if errors:
        logger.warning(
            "not all promoted topics have a record of this promotion, so a second one may go unnoticed",
            error=str(errors[0]),
        )


async def stop(target: Side, copy: Topic, reason: str) -> None:
    """Stop a copy for good, unless a new copy has its name by now."""
    if await target.call(id_of, copy.name) == copy.id:
        await set_marks(target, {copy.name: copy.mark.advanced(TopicState.STOPPED, reason)})


async def _alter(target: Side, changes: Mapping[str, Mapping[str, str]]) -> None:
    for each in _portions(changes):
        await target.call(Cluster.retry, partial(admin.alter_topics, target.cluster, each))


def _portions(changes: Mapping[str, Mapping[str, str]]) -> list[dict[str, Mapping[str, str]]]:
    portions: list[dict[str, Mapping[str, str]]] = []
    size = 0
    for name, configs in changes.items():
        if not portions or len(portions[-1]) == TOPICS_PER_REQUEST or size >= BYTES_PER_REQUEST:
            portions.append({})
            size = 0
        portions[-1][name] = configs
        size += sum(map(len, configs.values()))
    return portions

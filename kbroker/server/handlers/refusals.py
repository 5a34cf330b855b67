"""DescribeRefusals: the partitions that this broker cannot serve, for causes that Metadata does not show."""

from __future__ import annotations

from contextlib import suppress

from kbroker.cluster.loss_reports import LOST_ADVICE
from kbroker.cluster.state import PartitionState
from kbroker.cluster.unclean import end_of_wait, wait_for_records
from kbroker.cooperative import Work
from kbroker.errors import KafkaError
from kbroker.model import NO_BROKER
from kbroker.protocol.messages.own import (
    Demotion,
    DescribeRefusalsRequest,
    DescribeRefusalsResponse,
    Refusal,
    Saturation,
)
from kbroker.server.call import Call
from kbroker.server.services import Services

# The disk is reported as saturated only after this time, so that short bursts are ignored.
SATURATED_SECONDS_MIN = 5.0


def handle_describe_refusals(
    services: Services, call: Call, request: DescribeRefusalsRequest
) -> Work[DescribeRefusalsResponse]:
    """DescribeRefusals: v0.

    Reports logs that cannot be opened or are waiting for the bucket, a disk that rejects writes, and followers that lag
    although they are in the in-sync set. A partition may have no leader because its running replicas are empty. The
    first running replica then reports which brokers the partition is waiting for. The broker of a lost partition reports
    how to bring it back online.

    Also reports the brokers that were demoted from leading partitions because they are slow. For this broker's disk, it
    reports the available space, why usage stays above the limit, and which writers are waiting because the disk is
    saturated. The request opens no partition.
    """
    demoted = [each for each in services.cluster.state.brokers.values() if each.demoted_for]
    response = DescribeRefusalsResponse(
        demotions=[Demotion(broker_id=each.id, reason=each.demoted_for) for each in demoted],
        above_share=services.disk_retention.obstacle,
        saturation=_saturation(services),
        is_stopping=services.partitions.is_leaving,
    )
    with suppress(OSError):
        response.room_bytes = yield from services.disk_retention.survey.room_bytes()
    unopened, disk_fault = services.partitions.failed_to_open, _disk_fault(services)
    for topic in list(services.cluster.state.topics.values()):
        for index, view in enumerate(topic.partitions):
            if view.leader == services.node_id:
                is_unopened = (topic.name, index) in unopened
                closed = _UNOPENED if is_unopened else _wait_for_bucket(services, topic.name, index)
                reason = closed or disk_fault or _shortage(services, topic.name, index)
                if reason:
                    response.refusals.append(
                        Refusal(topic=topic.name, partition=index, refuses_reads=bool(closed), reason=reason)
                    )
            elif view.leader == NO_BROKER and (reason := _wait(services, view)):
                response.refusals.append(
                    Refusal(topic=topic.name, partition=index, refuses_reads=True, reason=reason)
                )
            yield 1
    return response


def _saturation(services: Services) -> Saturation | None:
    admission, replicator = services.directory.admission, services.partitions.replicator
    if admission.saturated_seconds < SATURATED_SECONDS_MIN:
        return None
    return Saturation(
        seconds=int(admission.saturated_seconds),
        bytes_per_second=int(admission.bytes_per_second),
        producers=len(admission.producers.recent_waiters()),
        leaders=sorted(each for each in admission.leaders.recent_waiters() if isinstance(each, int)),
        slowed_for=[] if replicator is None else replicator.slowed_for(),
    )


def _wait(services: Services, view: PartitionState) -> str | None:
    state = services.cluster.state
    if view.is_lost:
        return LOST_ADVICE if services.node_id in view.replicas else None
    if services.node_id != next(filter(state.unfenced.__contains__, view.replicas), None):
        return None
    awaited = wait_for_records(state, view)
    return f"the running replicas are empty: {end_of_wait(awaited)}" if awaited else None


def _wait_for_bucket(services: Services, topic: str, index: int) -> str:
    partition = services.partitions.if_open(topic, index)
    return "" if partition is None or partition.tier is None else partition.tier.waits_for


def _disk_fault(services: Services) -> str | None:
    try:
        services.directory.health.check_writable()
    except KafkaError:
        return (
            f"broker {services.node_id} cannot write to its disk. Free some space, or check the broker's log"
        )
    return None


def _shortage(services: Services, topic: str, index: int) -> str | None:
    partition = services.partitions.if_open(topic, index)
    if partition is None or partition.leading is None or partition.leading.shortage is None:
        return None
    return "too few followers are keeping up with the leader. Check their logs"


_UNOPENED = "the leader cannot open the log. Check that broker's log messages"

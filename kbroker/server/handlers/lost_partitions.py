"""DescribeLostPartitions, AcceptLoss: list partitions whose only replica restarted empty, and accept that loss."""

from __future__ import annotations

from kbroker.cluster.commands import AcceptLoss
from kbroker.cluster.loss_reports import reports_of
from kbroker.cooperative import Steps
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import (
    AcceptLossRequest,
    AcceptLossResponse,
    DescribeLostPartitionsRequest,
    DescribeLostPartitionsResponse,
    TopicLoss,
)
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import catch_up, outcome_of
from kbroker.server.handlers.shared import reason
from kbroker.server.services import Services


def handle_describe_lost_partitions(
    services: Services, call: Call, request: DescribeLostPartitionsRequest
) -> DescribeLostPartitionsResponse:
    """DescribeLostPartitions: v0.

    Every broker reports the lost partitions of the whole cluster.
    """
    state = services.cluster.state
    reports = reports_of(state.lost_partitions(), state)
    return DescribeLostPartitionsResponse(losses=[TopicLoss(**each._asdict()) for each in reports])


def handle_accept_loss(
    services: Services, call: Call, request: AcceptLossRequest
) -> Steps[AcceptLossResponse]:
    """AcceptLoss: v0.

    A topic without lost partitions is not an error, so the request can be retried.
    """
    state, named = services.cluster.state, set(request.topics)
    try:
        if error := (yield from catch_up(services)):
            raise error
        if unknown := named - state.topics.keys():
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic {min(unknown)}.")
        lost = {each.topic_id: state.topics_by_id[each.topic_id].name for each in state.lost_partitions()}
        accepted = {id: name for id, name in lost.items() if name in named or not named}
        if accepted and (error := (yield from outcome_of(services, call, AcceptLoss(list(accepted))))):
            raise error
    except KafkaError as error:
        return AcceptLossResponse(error_code=error.code, error_message=reason(error))
    return AcceptLossResponse(topics=sorted(accepted.values()))

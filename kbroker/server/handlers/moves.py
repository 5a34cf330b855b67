"""DescribeMoves, AlterMoves: balances and removals of brokers. Only the controller answers; others say NOT_CONTROLLER."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.moves.layout import Aims, Usage
from kbroker.cluster.moves.outlook import Outlook, outlook_of
from kbroker.cluster.moves.planner import Plan, plan
from kbroker.cluster.unregistering import voter_refusal
from kbroker.cluster.weak_topics import NAMES_MAX, some
from kbroker.cooperative import Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import (
    AlterMovesRequest,
    AlterMovesResponse,
    BrokerLoad,
    DescribeMovesRequest,
    DescribeMovesResponse,
    Move,
    Obstacle,
)
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import catch_up, outcome_of
from kbroker.server.handlers.shared import reason
from kbroker.server.large_requests import Awaited
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.cluster.moves.mover import Mover

REASONS_MAX = 5  # in the message of a refusal
BROKERS_MAX = 1000  # that one request may name


def handle_describe_moves(
    services: Services, call: Call, request: DescribeMovesRequest
) -> Work[DescribeMovesResponse]:
    """DescribeMoves: v0.

    Plans anew for each request, and changes nothing. Removals that AlterMoves would refuse are refused alike.
    """
    try:
        mover = yield from _mover(services)
        intents = services.cluster.state.intents
        planned = yield from _plan(services, mover, balance=request.balance, remove=request.remove)
    except KafkaError as error:
        return DescribeMovesResponse(error_code=error.code, error_message=reason(error))
    policy = None if mover is None else mover.policy
    outlook = yield from outlook_of(planned, () if policy is None else policy.stalls.names)
    obstacles = outlook.obstacles if policy is None else policy.obstacles(outlook, services.clock.monotonic())
    return DescribeMovesResponse(
        balancing=intents.balancing,
        leaving=list(intents.leaving),
        partitions_left=len(outlook.left),
        bytes_left=sum(each.bytes_left for each in outlook.left),
        brokers=[_load(outlook, id) for id in sorted({*services.cluster.state.brokers, *outlook.replicas})],
        moves=(yield from _moves(outlook)) if request.include_moves else [],
        obstacles=[
            Obstacle(reason=why, partition_count=len(names), partitions=names[:NAMES_MAX])
            for why, names in obstacles.items()
        ],
    )


def _load(outlook: Outlook, broker: int) -> BrokerLoad:
    return BrokerLoad(
        broker_id=broker,
        replicas=outlook.replicas[broker],
        replicas_after=outlook.replicas_after[broker],
        preferred_leaders=outlook.leaders[broker],
        preferred_leaders_after=outlook.leaders_after[broker],
    )


def _moves(outlook: Outlook) -> Work[list[Move]]:
    moves = []
    for placed, replicas, bytes_left in outlook.left:
        moves.append(
            Move(
                topic=placed.topic.name,
                partition=placed.index,
                replicas=list(replicas),
                target=list(placed.planned),
                bytes_left=bytes_left,
            )
        )
        yield 1
    return moves


def handle_alter_moves(
    services: Services, call: Call, request: AlterMovesRequest
) -> Work[AlterMovesResponse]:
    """AlterMoves: v0.

    Answers when the intent is in the cluster's state; a repetition does no harm. INVALID_REQUEST for the removal of a
    voter or of a broker whose replicas have nowhere to go, BROKER_ID_NOT_REGISTERED for an unknown one.
    """
    try:
        mover = yield from _mover(services)
        if request.cancel:
            _check_registered(services, request.remove)
        elif request.remove:
            yield from _plan(services, mover, balance=False, remove=request.remove)
        for command in _commands(services, request) if mover is not None else ():
            if error := (yield from outcome_of(services, command)):
                raise error
    except KafkaError as error:
        return AlterMovesResponse(error_code=error.code, error_message=reason(error))
    return AlterMovesResponse()


def _commands(services: Services, request: AlterMovesRequest) -> list[c.Command]:
    commands: list[c.Command] = []
    if request.remove:
        commands.append(c.SetLeaving(sorted(set(request.remove)), leaving=not request.cancel))
    if request.balance:
        begun = services.cluster.state.intents.balances_begun
        commands.append(c.EndBalance(begun) if request.cancel else c.BeginBalance())
    return commands


def _mover(services: Services) -> Work[Mover | None]:
    """Catch up, and return the controller's mover; None on a single broker. KafkaError on any other broker."""
    if services.seat is None:
        return None
    if services.seat.active is not None and (behind := (yield from catch_up(services))):
        raise behind
    if services.seat.active is None:
        raise KafkaError(ErrorCode.NOT_CONTROLLER)
    features.check(c.BeginBalance(), services.cluster.state.brokers.values())
    return services.seat.active.mover


def _plan(services: Services, mover: Mover | None, *, balance: bool, remove: Sequence[int]) -> Work[Plan]:
    """Plan with these further aims. KafkaError if one of the removals could not end."""
    state, now = services.cluster.state, services.clock.monotonic()
    _check_registered(services, remove)
    if mover is None:
        if remove:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Broker {remove[0]} runs alone, and is the whole cluster."
            )
        return (yield from plan(state, Aims(), {}))
    for voter in services.cluster.status.voters:
        if voter.id in remove:
            raise voter_refusal(voter.id)
    aims = mover.policy.aims(now, balance=balance, leaving=remove)
    usage: dict[int, Usage] = {}
    if aims.balance or aims.leaving or mover.policy.has_work(now):
        collected: Awaited[dict[int, Usage]] = Awaited()
        mover.collect_usage(collected)
        usage = yield from collected
    planned = yield from plan(state, aims, usage)
    _check_can_leave(planned, set(remove).difference(state.intents.leaving))
    return planned


def _check_registered(services: Services, brokers: Sequence[int]) -> None:
    if len(brokers) > BROKERS_MAX:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"A request may name {BROKERS_MAX} brokers.")
    known = services.cluster.state.brokers
    for broker in brokers:
        if broker not in known:
            choices = ", ".join(map(str, known))
            raise KafkaError(
                ErrorCode.BROKER_ID_NOT_REGISTERED, f"There is no broker {broker}: the cluster has {choices}."
            )


def _check_can_leave(planned: Plan, brokers: set[int]) -> None:
    """Raise KafkaError if a replica of these brokers has nowhere to go. A user's move ends by itself."""
    by_reason: dict[str, dict[str, None]] = defaultdict(dict)
    for each in planned.blocked:
        if each.broker in brokers and not each.placed.is_manual:
            by_reason[each.reason][each.placed.name] = None
    if by_reason:
        reasons = [f"{some(list(names))}: {why}." for why, names in list(by_reason.items())[:REASONS_MAX]]
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Nothing is removed, since replicas cannot move. {' '.join(reasons)}"
        )

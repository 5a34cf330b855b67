"""Faults that make the controller change the voters, and brokers that leave the cluster or are new to it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import AlterMovesRequest
from kbroker.protocol.messages.voters import AddRaftVoterRequest
from tests.sim.broker import PORT, SimBroker, host_of
from tests.sim.client import SimClient
from tests.sim.faults import losses
from tests.sim.faults.strike import Strike
from tests.sim.world.scheduler import require

COUNT = "kbroker.cluster.voter.count"
WAIT_SECONDS = 6.0  # for a change that other faults may hold up
UNDO_SECONDS_MAX = 80.0


def give_only_a_seed(broker: SimBroker, seed: SimBroker) -> None:
    broker.options |= {"kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{host_of(seed.id)}:{PORT}"}


async def new_broker(strike: Strike) -> bool:
    """Replace a machine by one that has its id, an empty disk, and the address of one member."""
    sim, victim = strike.sim, strike.victim

    def replace() -> None:
        victim.wipe()
        give_only_a_seed(victim, strike.random.choice(sim.others(victim)))

    return await losses.lose(strike, replace)


async def stay_away(strike: Strike) -> bool:
    """Keep a voter down until another broker has its vote."""
    if not _votes(strike) or len(strike.sim.brokers) == len(strike.stage.states.voters):
        return False
    await strike.stop_or_kill()
    replaced = await strike.until(lambda: not _votes(strike), WAIT_SECONDS)
    await strike.start_later()
    return replaced


async def remove(strike: Strike) -> bool:
    """Remove a broker, which comes back with its old directory or as a new one. Cancel a removal that takes long."""
    states, victim = strike.stage.states, strike.victim

    def held() -> list[tuple[int, ...]]:
        return [view.replicas for _, _, view in states.state.partitions() if victim.id in view.replicas]

    # An only replica that loses its disk while it moves needs an unclean election.
    if len(strike.sim.brokers) < 4 or (victim.id,) in held():
        return False
    client = _client(strike)
    asked = await _succeeds(client.ask_controller(AlterMovesRequest(remove=[victim.id])))
    if not (asked and await strike.until(lambda: not held() and not _votes(strike), WAIT_SECONDS)):
        await _succeeds(client.ask_controller(AlterMovesRequest(remove=[victim.id], cancel=True)))
        return False
    await strike.stop()
    removed = await strike.until(lambda: victim.id not in states.state.brokers, WAIT_SECONDS)
    if strike.random.random() < 0.5 or not await new_broker(strike):
        await strike.start_later()
    return removed


async def prefer(strike: Strike) -> bool:
    """Ask for a broker's vote, as `kafka-metadata-quorum add-controller` does."""
    states = strike.stage.states
    candidates = [each for each in states.state.unfenced.values() if each.id not in states.voters]
    if not candidates:
        return False
    known = strike.random.choice(candidates)
    request = AddRaftVoterRequest(
        cluster_id=None, timeout_ms=1000, voter_id=known.id, voter_directory_id=known.directory.bytes
    )
    await _succeeds(_client(strike).ask_controller(request))
    return await strike.until(lambda: known.id in states.voters, WAIT_SECONDS / 2)


async def change_count(strike: Strike) -> bool:
    """Set another number of voters. Below three it is set back, and no disk is lost meanwhile."""
    sim, states, repairs = strike.sim, strike.stage.states, strike.stage.repairs
    count = strike.random.choice(
        [each for each in (1, *range(3, len(sim.brokers) + 1)) if each != len(states.voters)]
    )
    if not strike.victim.serving or (count == 1 and repairs.unfinished()):
        return False
    if count > 1:
        return await _set_count(strike, count, WAIT_SECONDS)
    with repairs.reserved_for(strike.victim):
        shrunk = await _set_count(strike, 1, WAIT_SECONDS)
        await strike.last()
        end = sim.now + UNDO_SECONDS_MAX
        while not await _ask_for_count(strike, 3) or not await strike.until(
            lambda: len(states.voters) >= 3, 1
        ):
            require(sim.now < end, f"no progress: the voters stay {states.voters}")
            await asyncio.sleep(0.1)
    return shrunk


async def _set_count(strike: Strike, count: int, seconds: float) -> bool:
    states = strike.stage.states
    return await _ask_for_count(strike, count) and await strike.until(
        lambda: len(states.voters) == count, seconds
    )


async def _ask_for_count(strike: Strike, count: int) -> bool:
    """Ask through the victim, which no other fault ends: so a late request does not overtake the next."""
    client = _client(strike)
    return await _succeeds(
        client.set_config("", COUNT, str(count), kind=ResourceType.BROKER, at=strike.victim)
    )


def _votes(strike: Strike) -> bool:
    return strike.victim.id in strike.stage.states.voters


def _client(strike: Strike) -> SimClient:
    client = strike.sim.new_client("operator")
    client.timeout_seconds = client.retry_seconds = 2.0
    return client


async def _succeeds(call: Awaitable[object]) -> bool:
    refusals = (
        ErrorCode.INVALID_REQUEST,
        ErrorCode.BROKER_ID_NOT_REGISTERED,
        ErrorCode.DUPLICATE_VOTER,
        ErrorCode.INVALID_VOTER_KEY,
    )
    try:
        await call
    except KafkaError as error:
        require(error.code.retriable or error.code in refusals, f"operator refused: {error}")
        return False
    return True
